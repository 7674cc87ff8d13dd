from decimal import Decimal

from shop import checkout

handle = checkout.submit(price=Decimal("19.99"), quantity=3)  # connects to ports 8101-8103 by default
print(repr(handle.result(timeout=30)))

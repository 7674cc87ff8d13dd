from decimal import Decimal

from shop import total

import quorate

with quorate.Client() as client:  # connects to ports 8101-8103 by default
    handle = client.submit(total, price=Decimal("19.99"), quantity=3)
    print(repr(handle.result(timeout=30)))

from decimal import Decimal

import pytest
import shop

from quorate.testing import Cluster


@pytest.mark.quorate(crash_everywhere=True)
def test_approved_order_survives_any_crash(cluster: Cluster) -> None:
    cluster.register(shop)
    handle = shop.checkout.submit(price=Decimal(500), quantity=3)
    cluster.run(2 * 24 * 3600)  # two virtual days
    handle.signal(shop.approval, True)
    assert handle.result() == 1500

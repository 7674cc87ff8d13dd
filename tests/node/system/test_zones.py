"""Loading of time zones."""

from datetime import datetime, timedelta

import pytest

from quorate.node.system.zones import load_zone


def test_zone_returns_utc_offset() -> None:
    berlin = load_zone("Europe/Berlin")
    assert berlin is not None
    assert datetime(2026, 1, 1, tzinfo=berlin).utcoffset() == timedelta(seconds=3_600)
    assert datetime(2026, 7, 1, tzinfo=berlin).utcoffset() == timedelta(seconds=7_200)


@pytest.mark.parametrize(
    "name", ["", "Mars/Olympus", "../../etc/passwd", "/etc/localtime", "Europe", "Europe/", "a\x00b", "zone.tab", "É"]
)
def test_invalid_zone_name_returns_none(name: str) -> None:
    assert load_zone(name) is None

"""The order of a handler's versions."""

import pytest

from quorate.scheduling.model.rollout import oldest_version


@pytest.mark.parametrize(("older", "newer"), [("9", "10"), ("9", "9.1"), ("1.0", "1.0.1"), ("v2", "v10"), ("ab", "b")])
def test_oldest_version_follows_the_natural_order(older: str, newer: str) -> None:
    assert oldest_version([older, newer]) == oldest_version([newer, older]) == older

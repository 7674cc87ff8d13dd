"""Run the example of typed arguments on an embedded peer."""

from datetime import date
from decimal import Decimal
from fractions import Fraction
from pathlib import Path

import quorate
from examples.guide import typed
from tests.live.processes import LiveCluster


def test_example_returns_typed_results(tmp_path: Path) -> None:
    with quorate.Peer(LiveCluster(tmp_path, "a").file, "a", typed.HANDLERS) as peer, quorate.Client(peer.url) as client:
        assert typed.run(client) == [typed.Invoice(Decimal("59.97"), date(2030, 1, 15)), Fraction(1, 6)]

"""What a peer's session says of it."""

from types import SimpleNamespace
from typing import Any

from quorate.consensus.execution.load import LoadMeter
from quorate.consensus.execution.proctor import Proctor
from quorate.consensus.protocol.commands import Command, Done, OpenSession, PeerDescriptor, RenewSession
from quorate.consensus.protocol.failpoints import NO_FAILPOINTS
from quorate.consensus.replica.proposer import Reply
from quorate.consensus.replica.settings import PeerSettings
from quorate.consensus.replica.ticker import Ticker


def test_what_was_said_in_older_words_is_said_again_though_its_answer_comes_later() -> None:
    """The feature level may rise while the opening of a session is on its way."""
    offered: list[tuple[Command, Reply]] = []
    peer: Any = SimpleNamespace(
        agenda=Ticker(),
        settings=PeerSettings(me="a", voters=("a",), cluster="shop"),
        ports=SimpleNamespace(points=NO_FAILPOINTS),
        proposer=SimpleNamespace(
            incarnation=1, offer_reserved=lambda command, _deadline, reply: offered.append((command, reply))
        ),
        meter=LoadMeter(0.0),
    )
    proctor = Proctor(peer)
    proctor.describe(PeerDescriptor("", 4, ("h",), versions={"h": ("2",)}))
    proctor.step(0.0)
    proctor.resend_descriptor()
    offered[0][1](Done(), 1)
    proctor.step(0.1)
    offered[1][1](Done(), 2)
    proctor.step(2.0)
    assert [type(command) for command, _ in offered] == [OpenSession, OpenSession, RenewSession]

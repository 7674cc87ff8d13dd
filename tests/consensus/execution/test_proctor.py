"""Tests for opening and renewing a peer's session."""

from types import SimpleNamespace
from typing import Any

from quorate.consensus.execution.proctor import Proctor
from quorate.consensus.protocol.commands import Command, Done, OpenSession, PeerDescriptor
from quorate.consensus.protocol.failpoints import NO_FAILPOINTS
from quorate.consensus.protocol.lineage import Lineage
from quorate.consensus.replica.proposer import Reply
from quorate.consensus.replica.settings import PeerSettings
from quorate.consensus.replica.ticker import Ticker


def test_peer_resends_its_metadata_if_feature_level_rises_while_its_session_is_opening() -> None:
    proposed: list[tuple[Command, Reply]] = []
    keepalives: list[object] = []
    replica: Any = SimpleNamespace(
        ticker=Ticker(),
        now=lambda: 0.0,
        settings=PeerSettings(me="a", voters=("a",), cluster="shop"),
        ports=SimpleNamespace(failpoints=NO_FAILPOINTS, id_key=b""),
        machine=SimpleNamespace(id_key=b"", sessions={}),
        keepalives=SimpleNamespace(send=lambda *arguments: keepalives.append(arguments)),
        own_session=lambda: None,
        proposer=SimpleNamespace(incarnation=1),
        raft=SimpleNamespace(lineage=Lineage(), is_replaying=False, current_at=0.0),
        propose_reserved=lambda command, _deadline, reply: proposed.append((command, reply)),
    )
    proctor = Proctor(replica)
    proctor.describe(PeerDescriptor("", 4, ("h",), versions={"h": ("2",)}))
    proctor.step(0.0)
    proctor.resend_descriptor()
    proposed[0][1](Done(), 1)
    proctor.step(0.1)
    proposed[1][1](Done(), 2)
    proctor.step(2.0)
    assert [type(command) for command, _ in proposed] == [OpenSession, OpenSession]
    assert len(keepalives) == 1

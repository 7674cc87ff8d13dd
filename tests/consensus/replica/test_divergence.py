"""Tests for quarantining peers whose state hashes differ."""

from types import SimpleNamespace
from typing import Any

import pytest

from quorate.consensus.fsm import StateMachine
from quorate.consensus.fsm.snapshot import schema_hash
from quorate.consensus.protocol.failpoints import NO_FAILPOINTS
from quorate.consensus.protocol.members import RaftMember
from quorate.consensus.replica.divergence import DivergenceDetector
from quorate.consensus.replica.proposer import ignore

OURS, OTHER = schema_hash(), b"else"
VOTERS = {"a": "1", "b": "2", "c": "3"}


def quarantine_reason(*hashes: bytes) -> str:
    """Return the reason why leader `a` quarantines itself, given the state hashes of peers `a`, `b` and `c`.

    The result is empty if the leader does not quarantine itself.
    """
    raft: Any = SimpleNamespace(
        config=SimpleNamespace(voters=VOTERS, members={peer: RaftMember(disk) for peer, disk in VOTERS.items()}),
        stand_down=lambda: None,
    )
    ports = SimpleNamespace(failpoints=NO_FAILPOINTS)
    replica: Any = SimpleNamespace(settings=SimpleNamespace(me="a"), raft=raft, send=ignore, ports=ports)
    divergence = DivergenceDetector(replica)
    divergence.on_applied(999, 1_000, StateMachine())
    divergence.latest = (1_000, hashes[0])
    divergence.compare(1_000, dict(zip(VOTERS, hashes, strict=False)))
    return divergence.quarantined


def test_peer_is_quarantined_unless_its_state_hash_matches_a_majority() -> None:
    assert not quarantine_reason(OURS + b"1", OURS + b"1", OURS + b"2")
    assert "majority's" in quarantine_reason(OURS + b"2", OURS + b"1", OURS + b"1")
    assert "no majority" in quarantine_reason(OURS + b"1", OURS + b"2", OURS + b"3")


@pytest.mark.parametrize(
    "hashes",
    [
        (OURS + b"1", OTHER + b"2", OTHER + b"2"),
        (OURS + b"1", OURS + b"1", OTHER + b"2"),
        (OURS + b"1", OTHER + b"2"),
    ],
)
def test_different_record_schemas_do_not_cause_quarantine(hashes: tuple[bytes, ...]) -> None:
    assert not quarantine_reason(*hashes)

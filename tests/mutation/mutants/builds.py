"""Deliberate bugs in the defenses against a faulty build of Quorate."""

from contextlib import suppress
from typing import Any

from quorate.consensus.admin.undecodable import UndecodableFilter
from quorate.consensus.admin.validation import MessageValidator
from quorate.consensus.compatibility import startup
from quorate.consensus.peer import Peer
from quorate.consensus.protocol.codec import UndecodableError
from quorate.consensus.replica import proposer
from quorate.consensus.replica.digests import DigestRecorder
from tests.mutation.patch import Patcher


def skip_undecodable_entry(patch: Patcher) -> None:
    """Continue after a committed entry that cannot be decoded."""
    apply: Any = Peer.apply

    def mutated(self: Peer, *entry: Any) -> None:
        with suppress(UndecodableError):
            apply(self, *entry)

    patch.setattr(Peer, "apply", mutated)


def store_undecodable_entry(patch: Patcher) -> None:
    """Store and acknowledge the leader's entries without decoding them."""
    patch.setattr(MessageValidator, "_check_append", MessageValidator._check_raft)


def keep_following_faulty_leader(patch: Patcher) -> None:
    """Keep answering the heartbeats of a leader whose entries cannot be decoded."""
    patch.setattr(UndecodableFilter, "ignores", lambda _self, _message: False)


def propose_undecodable_command(patch: Patcher) -> None:
    """Propose a command without checking that it can be decoded."""
    patch.setattr(proposer, "decode_command", lambda _data: None)


def append_undecodable_forward(patch: Patcher) -> None:
    """Append forwarded commands without decoding them."""
    patch.setattr(MessageValidator, "_check_forward", lambda _self, _sender, _message: None)


def reject_undecodable_tail_at_startup(patch: Patcher) -> None:
    """Refuse to start with an undecodable entry that was never committed, which prevents a rollback."""
    patch.setattr(startup, "_replay", lambda _machine, contents, _levels: startup._check_tail(contents))


def store_no_state_digests(patch: Patcher) -> None:
    """Write commit records without the digests with which a restart verifies its replay."""
    patch.setattr(DigestRecorder, "take_if_advanced", lambda _self, _machine: None)

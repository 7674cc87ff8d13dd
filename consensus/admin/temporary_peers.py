"""Admit temporary peers, restrict what they may send, and remove them when they are gone.

A temporary peer, which users call a worker, is a nonvoter without a persistent disk. All of them share one credential,
and they run the application's code, so the permanent peers trust them only to execute tasks.

Invariants:

- Nothing that a temporary peer sends can change a term, a vote, another member or a setting of the cluster.
- A temporary peer is a member only once. After its removal it must start again with another ID and an empty directory.
- Only a peer that has confirmed its view with a quorum tells a temporary peer that it was removed.
- The leader removes a temporary peer only if it has no session, so a removal interrupts no attempt.
"""

from collections.abc import Callable, Sequence
from math import inf

from quorate.consensus.protocol import commands, messages
from quorate.consensus.protocol.codec import MalformedMessageError
from quorate.consensus.protocol.commands import Command, Done, ForgetPeer, Outcome, Refused
from quorate.consensus.protocol.members import ConfChange, is_temporary
from quorate.consensus.protocol.messages import Hello
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.replica.proposer import Reply
from quorate.consensus.replica.replica import Replica

ALLOWED_MESSAGES = frozenset(
    {
        messages.AppendEntriesReply,
        messages.SnapshotReply,
        messages.BootstrapStatus,
        messages.ReadIndexRequest,
        messages.Forward,
        messages.Keepalive,
        messages.LookupRequest,
        messages.BlobRequest,
        messages.BlobChunk,
        messages.StatusReport,
        messages.StateHashReport,
        messages.Ping,
        messages.ConfChangeRequest,
        messages.TaskLogReply,
        messages.TaskLogCopy,
        messages.ProgressReply,
    }
)
_OWN_COMMANDS = (
    commands.OpenSession,
    commands.UpdateSession,
    commands.CloseSession,
    commands.AddBlobs,
    commands.ReportBlobs,
    commands.ReportErasure,
)
"""The commands in which a temporary peer may name only itself."""
_ATTEMPT_COMMANDS = (
    commands.Claim,
    commands.WithdrawClaim,
    commands.Finish,
    commands.StageBatch,
    commands.ReportStop,
    commands.AppendJournal,
    commands.RestoreArchive,
    commands.SaveCheckpoint,
    commands.RejectCheckpoint,
    commands.Acquire,
    commands.Release,
    commands.Withdraw,
)


MAX_TTL_FACTOR = 10
"""A temporary peer's session TTL may be this many times the recipient's, which may have changed since it joined."""


def check_message(sender: PeerId, message: messages.Message | Hello) -> None:
    """Raise `MalformedMessageError` if a temporary peer may not send the message."""
    if isinstance(message, Hello):
        # The recipient would dial the address, and give up its vote if a mark showed that its disk was reverted.
        is_allowed = not (message.address or message.marks)
    elif isinstance(message, messages.ConfChangeRequest):
        is_allowed = message.change == ConfChange(sender, None)
    elif isinstance(message, messages.Keepalive):
        is_allowed = not message.clients
    else:
        is_allowed = type(message) in ALLOWED_MESSAGES
    if not is_allowed:
        raise MalformedMessageError("sender: a worker may not send this message")


def check_commands(sender: PeerId, forwarded: Sequence[Command], session_ttl_s: float) -> None:
    """Raise `MalformedMessageError` if a temporary peer may not propose one of the commands."""
    for command in forwarded:
        is_allowed = isinstance(command, _ATTEMPT_COMMANDS) or (
            isinstance(command, _OWN_COMMANDS) and command.peer == sender
        )
        if isinstance(command, commands.OpenSession):
            # Clients would discover an address and send their credentials to it, and an endless session would keep its
            # tasks and its place after the token was revoked.
            is_short = command.ttl_ms <= MAX_TTL_FACTOR * session_ttl_s * 1000
            is_allowed &= is_short and not command.info.http and command.shard is None
        if not is_allowed:
            raise MalformedMessageError(f"ops: a worker may not propose this {type(command).__name__}")


ABSENT_TTLS = 2
"""The number of session TTLs without a connection to the leader after which a temporary peer is removed."""
FORGET_TIMEOUT_S = 10.0

REMOVED = Refused("removed", "this worker is no longer a member of the cluster")
_NO_QUORUM = Refused("no_quorum", "no quorum before the timeout")


class TemporaryPeers:
    """Decides whether a temporary peer may connect and, on the leader, removes the absent ones.

    Args:
        replica: The local replica.
        change: Requests a membership change. See `MembershipManager.change`.
        check_build: Returns why the sender of a handshake runs an incompatible build, or None.
    """

    def __init__(
        self,
        replica: Replica,
        change: Callable[[ConfChange, float, Reply], None],
        check_build: Callable[[Hello], str | None],
    ) -> None:
        self._replica = replica
        self._change = change
        self._check_build = check_build
        self._absent_since: dict[PeerId, float] = {}
        self._forgetting: set[PeerId] = set()
        self._check_at = -inf

    def admit(self, hello: Hello, deadline: float, reply: Reply) -> None:
        """Reply with `Done` once the sender of a handshake is a member. The caller has checked its credential.

        A new peer is added. The rejections `removed` and `incompatible` are final, and all others may pass.
        """
        replica = self._replica
        raft = replica.raft

        def is_member() -> bool:
            return hello.peer in raft.config.members and hello.bootstrap_id in ("", raft.bootstrap_id)

        def on_read(index: int | None) -> None:
            reply(Done() if is_member() else _NO_QUORUM if index is None else REMOVED, 0)

        def on_added(outcome: Outcome, index: int) -> None:
            if isinstance(outcome, Done):
                replica.read(deadline, on_read)  # A follower can have the leader's reply before the entry.
            else:
                reply(outcome, index)

        if hello.bootstrap_id and not is_member():
            # This comes first, because the sender may report a feature level that a restore or a rollback has undone.
            replica.read(deadline, on_read)
        elif reason := self._check_build(hello):
            reply(Refused("incompatible", reason), 0)
        elif is_member():
            reply(Done(), 0)
        else:
            self._change(ConfChange(hello.peer, "nonvoter"), deadline, on_added)

    def step(self, now: float) -> None:
        """Remove and forget the peers that are gone. Status reports cause a tick every second."""
        replica = self._replica
        raft = replica.raft
        if not raft.ready_to_serve:
            self._absent_since.clear()
            return
        if now < self._check_at:
            return
        self._check_at = now + replica.settings.heartbeat_s
        machine = replica.machine
        members = raft.config.members
        absent = [peer for peer in members if is_temporary(peer) and not raft.is_reachable(peer)]
        self._absent_since = {peer: self._absent_since.get(peer, now) for peer in absent}
        for peer, since in self._absent_since.items():
            if now - since >= ABSENT_TTLS * replica.settings.session_ttl_s and peer not in machine.sessions:
                # The leader makes one change at a time, so it comes back soon for the next peer.
                raft.change(ConfChange(peer, None))
                replica.ticker.request_tick()
                return
        if raft.applied_index >= raft.config.index:  # An uncommitted removal can still be reverted.
            for peer in sorted(machine.proposers):
                if is_temporary(peer) and peer not in members and peer not in machine.sessions:
                    self._forget(peer, now)

    def _forget(self, peer: PeerId, now: float) -> None:
        if peer not in self._forgetting:
            self._forgetting.add(peer)
            deadline = now + FORGET_TIMEOUT_S
            self._replica.propose(ForgetPeer(peer), deadline, lambda _outcome, _index: self._forgetting.discard(peer))

    def wake_at(self) -> float:
        return self._check_at if self._absent_since else inf

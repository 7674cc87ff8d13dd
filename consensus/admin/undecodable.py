"""Keep what this peer cannot decode out of its log, so that a faulty release cannot stop the other peers.

Invariants:

- A forwarded operation that this peer cannot decode is rejected. The other operations of its message are not.
- A follower neither stores nor acknowledges an entry that it cannot decode. An entry therefore commits only if a
  majority can apply it.
- The follower then ignores that leader, and every candidate that has the entry, for long enough to elect another peer.
  To Raft, this is indistinguishable from a loss of messages.
"""

from collections.abc import Callable
from itertools import chain, repeat

import msgspec
from msgspec.structs import replace

from quorate.consensus.fsm.codec import decode_entry, read_command
from quorate.consensus.protocol import codec
from quorate.consensus.protocol.messages import AppendEntries, Forward, ForwardRejected, Message, PreVote, RequestVote
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.raft.core.log import CONFIG, REGULAR, check_entry_type, decode_config
from quorate.consensus.replica.replica import Replica

IGNORED_TIMEOUTS = 3
"""The number of maximum election timeouts after which a follower lets the same leader try again."""


def find_decoding_error(entry: bytes) -> str:
    """Return why this build cannot decode a Raft entry of any type, or "" if it can."""
    try:
        check_entry_type(entry)
        if entry[:1] == REGULAR:
            decode_entry(entry[1:])
        elif entry[:1] == CONFIG:
            decode_config(entry, 0)
    except codec.DECODE_ERRORS as error:
        return str(error)[: codec.MAX_REASON_LENGTH]
    return ""


class RefusedEntry(msgspec.Struct, frozen=True):
    index: int
    term: int
    leader_term: int
    ignored_until: float


class UndecodableFilter:
    """Handles the messages with undecodable contents, and passes what is usable to `deliver` as a new frame."""

    def __init__(self, replica: Replica, deliver: Callable[[PeerId, bytes], None]) -> None:
        self._replica = replica
        self._deliver = deliver
        self.refused: RefusedEntry | None = None
        """The entry at which this follower's log is stuck."""

    def on_undecodable(self, sender: PeerId, message: Message) -> None:
        if isinstance(message, Forward):
            self._filter_forward(sender, message)
        elif isinstance(message, AppendEntries):
            self._filter_append(sender, message)

    def _filter_forward(self, sender: PeerId, message: Forward) -> None:
        ops = []
        work = []
        rejected = []
        for raw, cost in zip(message.ops, chain(message.work, repeat(1)), strict=False):
            op = codec.decode_op(raw)
            if read_command(op.command) is None:
                rejected.append(op.number)
            else:
                ops.append(raw)
                work.append(cost)
        self._replica.send(sender, ForwardRejected(rejected, "undecodable"))
        self._deliver(sender, codec.encode_message(Forward(ops, message.reserved, tuple(work))))

    def _filter_append(self, sender: PeerId, message: AppendEntries) -> None:
        replica = self._replica
        raft = self._replica.raft
        errors = (find_decoding_error(entry) for entry, _, _ in message.entries)
        position, error = next((position, error) for position, error in enumerate(errors) if error)
        # The message counts only as a heartbeat, from which Raft decides whether its sender is the leader.
        self._deliver(sender, codec.encode_message(replace(message, entries=[])))
        if (raft.leader, raft.term) != (sender, message.term):
            return
        _, index, term = message.entries[position]
        until = replica.now() + IGNORED_TIMEOUTS * replica.settings.election_max_s
        self.refused = RefusedEntry(index, term, message.term, until)
        replica.report_undecodable(index, error)

    def ignores(self, message: Message) -> bool:
        """Return whether to drop a message because of the refused entry. Forget that entry once it is replaced."""
        refused = self.refused
        replica = self._replica
        if refused is None:
            return False
        overdue_s = replica.now() - refused.ignored_until
        # A leader that still has the entry sends it again within a few heartbeats.
        if replica.raft.log.last_term > refused.leader_term or overdue_s > replica.settings.election_max_s:
            self.refused = None
            if not replica.raft.applier.is_halted:
                replica.undecodable = ""
            return False
        if isinstance(message, PreVote | RequestVote):
            return message.last_index >= refused.index and refused.term <= message.last_term <= refused.leader_term
        return isinstance(message, AppendEntries) and message.term == refused.leader_term and overdue_s < 0

"""Check a decoded Raft message before any handler sees it.

Invariants:

- No term above `term_ceiling` is adopted, voted for or stored, whether it is in a message, an entry or a snapshot.
- The entries of an append are consecutive, and each can be stored and read back at startup.
- The checks do not read the Raft state, so they never reject a message because either side is out of date.
"""

from quorate.consensus.protocol.bounds import counter_ceiling, term_ceiling
from quorate.consensus.protocol.codec import DECODE_ERRORS, MalformedMessageError
from quorate.consensus.protocol.messages import (
    AppendEntries,
    BootstrapStatus,
    PreVoteReply,
    RaftMessage,
    ReadIndexReply,
    ReadIndexRequest,
    SnapshotChunk,
    TimeoutNow,
)
from quorate.consensus.raft.core.log import CONFIG, NO_OP, REGULAR, decode_config

_WITHOUT_TERM = (ReadIndexRequest, ReadIndexReply, BootstrapStatus)


def check_raft_message(message: RaftMessage, wall_ms: int) -> None:
    """Raise `MalformedMessageError` if no correct peer could have sent the message at Unix time `wall_ms`."""
    if isinstance(message, _WITHOUT_TERM):
        return
    term = message.term
    if type(message) is AppendEntries:
        _check_entries(message)
    elif type(message) is SnapshotChunk:
        _check_chunk(message, wall_ms)
    elif type(message) is PreVoteReply:
        term = max(term, message.proposed_term)
    elif type(message) is TimeoutNow:
        term += 1  # The recipient campaigns in the next term without asking the other voters.
    if term > term_ceiling(wall_ms):
        raise MalformedMessageError(f"term: {term} is implausible; expected at most {term_ceiling(wall_ms)}")


def _check_entries(message: AppendEntries) -> None:
    previous, previous_term = message.prev_index, message.prev_term
    for command, index, term in message.entries:
        if index != previous + 1:
            raise MalformedMessageError(f"entries: index {index} follows index {previous}")
        if not previous_term <= term <= message.term:
            raise MalformedMessageError(
                f"entries: entry {index} has term {term}; expected {previous_term} to {message.term}"
            )
        kind = command[:1]
        if kind == CONFIG:
            _check_config(command, index)
        elif kind not in (REGULAR, NO_OP):
            raise MalformedMessageError(f"entries: entry {index} has the unknown type {kind.hex()}")
        previous, previous_term = index, term


def _check_config(command: bytes, index: int) -> None:
    try:
        config = decode_config(command, index)
    except DECODE_ERRORS as error:
        raise MalformedMessageError(f"entries: the configuration in entry {index} is invalid: {error}") from None
    if not config.voters:
        raise MalformedMessageError(f"entries: the configuration in entry {index} has no voter")


def _check_chunk(message: SnapshotChunk, wall_ms: int) -> None:
    if message.index_term > message.term:
        raise MalformedMessageError(f"index_term: {message.index_term} is after the leader's term {message.term}")
    if message.index > counter_ceiling(wall_ms):
        raise MalformedMessageError(f"index: {message.index} is implausible")
    if message.offset + len(message.data) > message.total:
        raise MalformedMessageError(f"data: the chunk at offset {message.offset} ends after {message.total} bytes")

"""Peers of an older version of Quorate, in the same world as newer ones.

Law: an older peer is the real one, kept to the feature level that its version knows: it says nothing newer, and what it
does not know it takes for nonsense, as its own program would.
"""

import msgspec

from quorate.consensus.fsm.codec import read_command, read_entry
from quorate.consensus.peer import Peer
from quorate.consensus.protocol import levels
from quorate.consensus.protocol.commands import LogEntry
from quorate.consensus.protocol.ports import Ports
from quorate.consensus.replica.settings import PeerSettings

UNDECODABLE = msgspec.msgpack.encode(None)

_encode = msgspec.msgpack.Encoder().encode
_plain = msgspec.msgpack.Decoder().decode


def create_peer(settings: PeerSettings, ports: Ports, *, bootstrap: bool) -> Peer:
    """Of the version that knows the settings' feature levels."""
    kind = Peer if settings.levels[1] >= levels.NEWEST else OlderPeer
    return kind(settings, ports, bootstrap=bootstrap)


class OlderPeer(Peer):
    def apply(self, index: int, term: int, entry: bytes) -> None:
        super().apply(index, term, downgrade_entry(entry, self.settings.levels[1]))


def downgrade_entry(entry: bytes, newest: int) -> bytes:
    """What a version that knows levels up to `newest` makes of an entry."""
    read = read_entry(entry)
    if read is None:
        return entry
    told = [
        op if _is_known(op.command, newest) else msgspec.structs.replace(op, command=UNDECODABLE) for op in read.ops
    ]
    return _encode(LogEntry(read.elapsed, read.stamp, read.fresh, [msgspec.Raw(_encode(op)) for op in told]))


def _is_known(data: bytes, newest: int) -> bool:
    command = read_command(data)
    if command is None:
        return False
    try:
        return bool(_plain(levels.encode(command, newest)) == _plain(data))
    except levels.FeatureLevelError:
        return False

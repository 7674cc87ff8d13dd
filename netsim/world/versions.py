"""Simulate older releases in a mixed-version cluster.

An older peer is the current `Peer` restricted to a lower feature level (protocol version). It sends no newer commands
and treats newer commands as undecodable, as the real older release would.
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
_decode = msgspec.msgpack.Decoder().decode


def create_peer(settings: PeerSettings, ports: Ports, *, bootstrap: bool) -> Peer:
    """Create a peer that supports only the feature levels (protocol versions) in `settings`."""
    kind = Peer if settings.levels[1] >= levels.NEWEST else OlderPeer
    return kind(settings, ports, bootstrap=bootstrap)


class OlderPeer(Peer):
    def apply(self, index: int, term: int, entry: bytes) -> None:
        super().apply(index, term, downgrade_entry(entry, self.settings.levels[1]))


def downgrade_entry(entry: bytes, newest: int) -> bytes:
    """Make a log entry look as it would to an older release whose highest protocol version is `newest`.

    Each command that needs a later version is replaced with bytes that cannot be decoded.
    """
    decoded = read_entry(entry)
    if decoded is None:
        return entry
    ops = [
        op if _is_known(op.command, newest) else msgspec.structs.replace(op, command=UNDECODABLE) for op in decoded.ops
    ]
    return _encode(
        LogEntry(
            decoded.elapsed,
            decoded.stamp,
            decoded.first_of_term,
            [msgspec.Raw(_encode(op)) for op in ops],
            decoded.expiry,
            decoded.adjustments,
        )
    )


def _is_known(data: bytes, newest: int) -> bool:
    command = read_command(data)
    if command is None:
        return False
    try:
        return bool(_decode(levels.encode(command, newest)) == _decode(data))
    except levels.FeatureLevelError:
        return False

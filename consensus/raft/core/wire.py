"""Send Raft messages to connected peers."""

from collections.abc import Callable

from quorate.consensus.protocol.messages import RaftMessage
from quorate.consensus.protocol.ports import PeerId


class RaftWire:
    """Drops messages for disconnected peers. Raft retries whatever it still needs."""

    def __init__(self, send: Callable[[PeerId, RaftMessage], object]) -> None:
        self.connected: set[PeerId] = set()
        self._send = send

    def send(self, to: PeerId, message: RaftMessage) -> None:
        if to in self.connected:
            self._send(to, message)

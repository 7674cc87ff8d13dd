"""How a Raft message gets to another peer."""

from collections.abc import Callable

from quorate.consensus.protocol.messages import RaftMessage
from quorate.consensus.protocol.ports import PeerId


class RaftWire:
    """Messages to peers we are not connected to are dropped: every one of them is repeated by whoever needs it."""

    def __init__(self, send: Callable[[PeerId, RaftMessage], object]) -> None:
        self.connected: set[PeerId] = set()
        self._send = send

    def send(self, to: PeerId, message: RaftMessage) -> None:
        if to in self.connected:
            self._send(to, message)

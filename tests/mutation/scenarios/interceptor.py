"""Intercept simulated messages to inspect, hold, modify, delay or duplicate them.

Scenarios must stay realistic. They may deliver a message late, as an old connection can, or change it into one that the
sender could have sent a moment earlier.
"""

from collections.abc import Callable
from typing import NamedTuple

from quorate.consensus.protocol.codec import decode_message, encode_message
from quorate.consensus.protocol.messages import Message
from quorate.consensus.protocol.ports import PeerId
from quorate.netsim.world.world import World


class HeldMessage(NamedTuple):
    source: PeerId
    target: PeerId
    message: Message


InterceptRule = Callable[[PeerId, PeerId, Message], Message | None]


def pass_through(_source: PeerId, _target: PeerId, message: Message) -> Message | None:
    return message


class MessageInterceptor:
    """Passes every message through `rule`, which returns the message to send, or None to hold it."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._send = world.network.send
        self.rule: InterceptRule = pass_through
        self.held: list[HeldMessage] = []
        world.network.send = self._intercept  # type: ignore[method-assign]

    def _intercept(self, source: PeerId, target: PeerId, frame: bytes) -> bool:
        message = decode_message(frame)
        replacement = self.rule(source, target, message)
        if replacement is None:
            self.held.append(HeldMessage(source, target, message))
            return True
        return self._send(source, target, frame if replacement is message else encode_message(replacement))

    def deliver(self, held: HeldMessage) -> None:
        """Deliver a held message immediately."""
        peer = self._world.running(held.target)
        assert peer is not None, f"peer {held.target} is not running"
        peer.on_frame(held.source, encode_message(held.message))
        self._world.wake(held.target)

    def take(self, kind: type, source: PeerId = "", target: PeerId = "") -> list[HeldMessage]:
        """Remove and return the held messages that match the type, source and target."""
        found = [
            item
            for item in self.held
            if isinstance(item.message, kind) and source in ("", item.source) and target in ("", item.target)
        ]
        self.held = [item for item in self.held if item not in found]
        return found

"""Tell the clients of a process about its handlers and embedded peers, without making them import the server."""

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

if TYPE_CHECKING:
    from asyncio import AbstractEventLoop


class EmbeddedPeer(NamedTuple):
    """A running `quorate.Peer` or, without a loop, the peer of this worker. `endpoints` starts with its own URL."""

    loop: "AbstractEventLoop | None"
    endpoints: tuple[str, ...]
    ca: str | None


class ModeScopeProtocol(Protocol):
    @property
    def mode(self) -> str: ...

    def get_cluster(self) -> Any:
        """Return the simulated cluster, which the first call creates, or None if the mode is "off"."""


EMBEDDED_PEERS: list[EmbeddedPeer] = []
RETURN_HOOKS: list[Callable[[], None]] = []
"""These run before a client's blocking call or a handler's `print` returns, so a worker can interrupt the handler."""
TASK_FINDERS: list[Callable[[], str]] = []
"""Each worker in this process adds a function that returns the ID of the calling task, or an empty string."""
HANDLER_LISTENERS: list[Callable[[Any], None]] = []
"""These receive each handler for which a task request is built, so that a test mode needs no registration."""
FAILURE_LISTENERS: list[Callable[[str], None]] = []
"""These receive the ID of each failed task whose error a caller gets, so that a test mode can report the others."""
TRANSACTION_CHECKS: list[Callable[[], bool]] = []
"""Django adds a fast function that returns False if the caller is certainly not in a database transaction."""


def find_calling_task() -> str:
    """Return the ID of the task whose handler is running the calling code, or an empty string."""
    for find in TASK_FINDERS:
        if task := find():
            return task
    return ""


TEST_MODES: list[ModeScopeProtocol] = []
"""The scopes of the enclosing test modes, innermost last. All threads share them, as a live server has its own."""


def is_test_mode_active() -> bool:
    return bool(TEST_MODES) and TEST_MODES[-1].mode != "off"

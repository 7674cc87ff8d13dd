"""`client.barrier`, `client.latch`: for programs without an event loop.

Law: a thread is a party, unless it is given a name.
"""

import secrets
import threading
from collections.abc import Callable, Coroutine
from types import TracebackType
from typing import Any, Literal

from quorate.client.coordination import arrivals
from quorate.client.coordination.arrivals import BarrierSpec, GatheringInfo, Participation, RoundInfo
from quorate.client.coordination.specs import thread_owner
from quorate.client.core import ClientCore

Talk = Callable[[Callable[[ClientCore], Coroutine[Any, Any, Any]]], Any]


class BarrierBase:
    """What barriers and latches have in common."""

    def __init__(self, talk: Talk, gate: BarrierSpec) -> None:
        self._talk = talk
        self._gate = gate

    def info(self) -> GatheringInfo:
        """Who is there now."""
        told: GatheringInfo = self._talk(lambda talk: arrivals.look(talk.transport, self._gate))
        return told

    def release(self, outcome: Literal["passed", "broken"] = "passed", reason: str = "") -> None:
        """End the waiting, as an operator: those who are there pass without the others, or none does. Raises NotFound
        if nobody waits."""
        self._talk(lambda talk: arrivals.release(talk.transport, self._gate, outcome, reason))

    def __repr__(self) -> str:
        return f"<{self._gate.kind} {self._gate.name!r}>"


class Barrier(BarrierBase):
    """May be used by many threads, and again and again."""

    def __init__(self, talk: Talk, gate: BarrierSpec, party: str, timeout: float) -> None:
        super().__init__(talk, gate)
        self._party = party
        self._timeout_s = timeout
        self._of = secrets.token_hex(4)
        """Sets its threads apart from those of other programs."""
        self._inside = threading.local()

    def wait(self, timeout: float | None = None) -> RoundInfo:
        """Blocks until all parties are there; then all of them go on. timeout: seconds, as it was made with if it is
        not said; the shortest of all parties counts.

        Raises Conflict if none passes: `kind` is "timed_out", or "broken" because a party has died; Lost if this one
        counted as dead itself; another QuorateError if no peer can say.
        """
        told, attendance = self._arrive(timeout)
        attendance.go()
        return told

    def leave(self, timeout: float | None = None) -> RoundInfo:
        """Of a barrier with two doors: blocks until all who entered together are ready to leave. Raises as `wait`."""
        party, patience_s = self._name(), self._patience(timeout)
        left: RoundInfo = self._talk(lambda talk: arrivals.leave(talk.transport, self._gate, party, patience_s))
        return left

    def __enter__(self) -> RoundInfo:
        """Enter together, and leave together at the end of the block."""
        told, self._inside.attendance = self._arrive(None)
        return told

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        """The others do not wait for one that has failed."""
        try:
            if error is None:
                self.leave()
            else:
                party = self._name()
                self._talk(lambda talk: arrivals.go_without_waiting(talk.transport, self._gate, party))
        finally:
            self._inside.attendance.go()

    def _arrive(self, timeout: float | None) -> tuple[RoundInfo, Participation]:
        party, patience_s = self._name(), self._patience(timeout)
        found: tuple[RoundInfo, Participation] = self._talk(
            lambda talk: arrivals.arrive(talk, self._gate, party, patience_s)
        )
        return found

    def _name(self) -> str:
        return self._party or f"{thread_owner()} {self._of}"

    def _patience(self, timeout: float | None) -> float:
        return self._timeout_s if timeout is None else timeout


class Latch(BarrierBase):
    """Opens when it has been counted down, and stays open."""

    def count_down(self, party: str = "") -> RoundInfo:
        """One less to wait for. A `party` counts once, however often it says so."""
        told: RoundInfo = self._talk(lambda talk: arrivals.count_down(talk.transport, self._gate, party))
        return told

    def wait(self, timeout: float | None = None) -> bool:
        """Whether it has opened within `timeout` seconds; None: as long as it takes. Raises Conflict if it was given
        up."""
        opened: bool = self._talk(lambda talk: arrivals.wait_for_latch(talk.transport, self._gate, timeout))
        return opened

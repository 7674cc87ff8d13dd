"""Barriers and countdown latches for `Client`.

Each thread counts as a separate participant (a "party"), unless the caller supplies a party name.
"""

from collections.abc import Callable
from types import TracebackType
from typing import Literal, TypeVar

from quorate.api.barriers import BarrierInfo, GenerationInfo
from quorate.client.coordination.aio_barriers import AsyncBarrier, AsyncBarrierBase, AsyncLatch
from quorate.client.core import ClientCore
from quorate.client.runner import BlockingRunner, BlockingWrapper
from quorate.client.sessions.specs import BarrierSpec, party_name
from quorate.conversion.durations import Duration, to_seconds

B = TypeVar("B", bound=AsyncBarrierBase)


class BarrierBase(BlockingWrapper[B]):
    """The operations shared by barriers and latches."""

    def __init__(self, runner: BlockingRunner, spec: BarrierSpec, bind: Callable[[ClientCore], B]) -> None:
        super().__init__(runner, bind)
        self._spec = spec

    def info(self) -> BarrierInfo:
        """Return the current state and the parties that have arrived."""
        return self._call(lambda barrier: barrier.info())

    def release(self, outcome: Literal["passed", "broken"] = "passed", reason: str = "") -> None:
        """Unblock the waiters before all participants have arrived. This requires the `operate` permission.

        Args:
            outcome: "passed" lets the waiting parties continue, and "broken" fails them.
            reason: Explanation to record for operators.

        Raises:
            NotFoundError: No party is waiting.
        """
        self._call(lambda barrier: barrier.release(outcome, reason))

    def __repr__(self) -> str:
        return f"<{self._spec.kind} {self._spec.name!r}>"


class Barrier(BarrierBase[AsyncBarrier]):
    """A barrier, created by `client.barrier`. It is reusable, and several threads may share it.

    With `style="double"`, use it as a context manager: the participants wait for each other both when they enter the
    block and when they leave it. If the block raises an error, this participant leaves without waiting for the others.
    """

    def __init__(self, runner: BlockingRunner, spec: BarrierSpec, party: str, timeout: float) -> None:
        backend = runner.core.backend
        suffix = backend.random_token(4)
        super().__init__(
            runner,
            spec,
            lambda core: AsyncBarrier(
                core, spec, party or party_name(runner.thread_owner(), backend.process_id(), suffix), timeout
            ),
        )
        self._entered: dict[str, AsyncBarrier] = {}

    def wait(self, timeout: Duration | None = None) -> GenerationInfo:
        """Arrive at the barrier and wait for all other parties.

        Args:
            timeout: Seconds to wait. Defaults to the barrier's timeout. As soon as one party times out, the wait fails
                for all of them.

        Returns:
            The details of the round of the barrier that has just completed.

        Raises:
            ConflictError: The barrier timed out (`kind` is "timed_out") or lost a party (`kind` is "broken").
            LeaseLostError: This party's session expired.
        """
        return self._call(lambda barrier: barrier.wait(to_seconds(timeout)))

    def leave(self, timeout: Duration | None = None) -> GenerationInfo:
        """Signal that this participant has finished its work, and wait until all the others have finished too.

        This applies to a barrier with `style="double"`, which synchronizes both the start and the end of the work.

        Args:
            timeout: Seconds to wait. Defaults to the barrier's timeout. As soon as one party times out, the wait fails
                for all of them.

        Returns:
            The details of the round of the barrier that has just completed.

        Raises:
            ConflictError: The barrier timed out (`kind` is "timed_out") or lost a party (`kind` is "broken").
        """
        return self._call(lambda barrier: barrier.leave(to_seconds(timeout)))

    def __enter__(self) -> GenerationInfo:
        async def enter(barrier: AsyncBarrier) -> tuple[GenerationInfo, AsyncBarrier]:
            return await barrier.__aenter__(), barrier

        generation, self._entered[self._runner.thread_owner()] = self._call(enter)
        return generation

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        barrier = self._entered.pop(self._runner.thread_owner())
        self._runner.run(lambda _: barrier.__aexit__(kind, error, traceback))


class Latch(BarrierBase[AsyncLatch]):
    """A countdown latch, created by `client.latch`. It opens when its count reaches zero, and stays open."""

    def __init__(self, runner: BlockingRunner, spec: BarrierSpec) -> None:
        super().__init__(runner, spec, lambda core: AsyncLatch(core, spec))

    def count_down(self, party: str = "") -> GenerationInfo:
        """Decrement the count.

        Args:
            party: Name of the caller. Repeated calls with the same name count once. Without a name, every call counts.

        Returns:
            The state of the latch.
        """
        return self._call(lambda latch: latch.count_down(party))

    def wait(self, timeout: Duration | None = None) -> bool:
        """Wait for the latch to open.

        Args:
            timeout: Seconds to wait, or None to wait indefinitely.

        Returns:
            Whether the latch opened in time.

        Raises:
            ConflictError: The latch expired or was broken by an operator.
        """
        return self._call(lambda latch: latch.wait(to_seconds(timeout)))

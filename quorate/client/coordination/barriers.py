"""Barriers for `Client`.

Each thread counts as a separate participant (a "party"), unless the caller supplies a party name.
"""

from types import TracebackType
from typing import Literal

from quorate.api.barriers import BarrierInfo, GenerationInfo
from quorate.client.coordination.aio_barriers import AsyncBarrier
from quorate.client.runner import BlockingWrapper
from quorate.conversion.durations import Duration


class Barrier(BlockingWrapper[AsyncBarrier]):
    """A barrier, created by `client.barrier`. It is reusable, and several threads may share it.

    With `style="double"`, use it as a context manager: the participants wait for each other both when they enter the
    block and when they leave it. If the block raises an error, this participant leaves without waiting for the others.
    """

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
        return self._call(lambda barrier: barrier.wait(timeout))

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
        return self._call(lambda barrier: barrier.leave(timeout))

    def __enter__(self) -> GenerationInfo:
        return self._call(lambda barrier: barrier.__aenter__())

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._call(lambda barrier: barrier.__aexit__(kind, error, traceback))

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
        return repr(self._target)

"""What a handler's context needs from the worker that runs the handler."""

from collections.abc import Callable, Mapping
from random import Random
from typing import Any, Literal, Protocol

from quorate.consensus.protocol.telemetry import LineLevel, Progress
from quorate.conversion.durations import Duration
from quorate.scheduling.model.task import AttemptOutcome
from quorate.scheduling.workflows.replay import Replay


class AttemptRecorder(Protocol):
    """Keeps the log and the progress of one attempt."""

    def is_attributable(self) -> bool:
        """Return whether the calling thread or asyncio task certainly works for the attempt's namespace."""

    def record_text(self, at_ms: int, level: LineLevel, source: str, text: str) -> None: ...

    def record_progress(self, progress: Progress) -> None: ...


class WorkflowBody(Protocol):
    """The running function of a workflow, whose operations are recorded in its journal."""

    replay: Replay
    is_in_body: bool
    """Whether the application's code is running, and not the driver."""

    @property
    def is_replaying(self) -> bool: ...

    @property
    def validated(self) -> set[bytes]:
        """Identifies the recorded values that the application's validators have already accepted."""

    @property
    def attempt_outcome(self) -> AttemptOutcome | None:
        """The outcome of the latest attempt that has ended."""

    def find_generator(self, kind: Literal["random", "uuid"]) -> Random: ...

    def load(self, stored: bytes) -> Any: ...

    def report_progress(self, done: float, total: float | None, message: str) -> None: ...

    def sleep(self, duration: Duration) -> None: ...

    def prepare(self, request: Mapping[str, Any], *, is_detached: bool = False) -> Callable[[], Any]: ...

    def open_handle(self, task: str) -> Any: ...

    def on_unawaited(self, coroutine: Any, *, is_statement: bool) -> None: ...

"""Replay a journal without running or writing anything, to check new code before a deploy."""

from collections.abc import Iterable, Mapping

import msgspec

from quorate.conversion.blobs import BlobId
from quorate.node.handlers.context import Context
from quorate.node.handlers.effects import DEFAULT_STAGING
from quorate.node.handlers.values import DetachedFiles
from quorate.node.workers.workflows.body import Body
from quorate.node.workers.workflows.driver import Driver
from quorate.node.workers.workflows.run import run_attempt
from quorate.scheduling.model.handler import Handler
from quorate.scheduling.model.journal import JournalEntry, Suspend
from quorate.scheduling.model.task import Attempt, Returned
from quorate.scheduling.workflows.replay import Replay


class _DryDriver(Driver):
    def open(self) -> None:
        self.page = msgspec.structs.replace(self.page, seen=len(self._replay.entries) + 1)

    def work(self) -> None:
        self.unwind(Returned(""))

    def finish(self, _records: object = ()) -> None:
        self.work()


def check_replay(
    handler: Handler, attempt: Attempt, entries: Iterable[JournalEntry], blobs: Mapping[BlobId, bytes] | None = None
) -> str:
    """Replay a journal without running or writing anything. Return how the code diverges, or "" if it does not."""
    context = Context(attempt, DEFAULT_STAGING)
    context.blob_files = DetachedFiles(blobs or {})
    replay = Replay(attempt.task)
    replay.load(entries)
    if not replay.seed:
        return ""
    outcome = run_attempt(Body(handler, replay, _DryDriver(replay, context, None)), context)
    return outcome.reason if isinstance(outcome, Suspend) else ""

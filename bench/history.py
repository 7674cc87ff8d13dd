"""Write a synthetic task history with the peer's own writer, which is much faster than running the tasks.

All tasks finished in the last half hour, so the overview counts every failure as recent. The rare handler and the small
tenant have about `RARE_ROWS` tasks at any size: enough to fill a page, and spread over the whole history.
"""

import time
from contextlib import closing
from pathlib import Path

import msgspec

from quorate.node.history.database import FILE_NAME, open_for_writing
from quorate.node.history.writer import HistoryBatch, HistoryWriter
from quorate.scheduling.model import ulid
from quorate.scheduling.model.task import State, Task, TaskError, TaskId, TimelineEvent

BATCH_ROWS = 20_000
PERIOD_MS = 30 * 60 * 1000
RARE_ROWS = 30
FAILURE_EVERY = 33
HANDLERS = ("shop.pay", "shop.reserve", "shop.ship", "shop.notify")
RARE_HANDLER = "shop.audit"
TENANT = "acme"
ERROR = TaskError("GatewayDown", "the gateway returned 503", traceback="Traceback (most recent call last):\n" * 8)
_ID_TIME_MS = 1_700_000_000_000


def task_id(seq: int) -> TaskId:
    return ulid.make(_ID_TIME_MS + seq, seq)


def order_number(seq: int) -> str:
    return f"order-{seq:08d}"


def last_rare_handler(rows: int) -> int:
    """Return the sequence number of the newest task of `RARE_HANDLER`."""
    return rows - 1


def last_of_tenant(rows: int) -> int:
    """Return the sequence number of the newest task in the namespace `TENANT`."""
    return rows - 2


def write_history(directory: Path, rows: int) -> None:
    """Fill the empty history in the data directory of a stopped peer."""
    start_ms = time.time_ns() // 1_000_000 - PERIOD_MS
    with closing(HistoryWriter(open_for_writing(directory / FILE_NAME))) as writer:
        for first in range(1, rows + 1, BATCH_ROWS):
            last = min(rows, first + BATCH_ROWS - 1)
            tasks = [_build_task(seq, rows, start_ms + PERIOD_MS * seq // rows) for seq in range(first, last + 1)]
            writer.execute(HistoryBatch(list(tasks), [(first, last)], 0))


def _build_task(seq: int, rows: int, at_ms: int) -> Task:
    rare_every, order, stamp = rows // RARE_ROWS, order_number(seq), at_ms << 16
    state = State.SUCCEEDED if seq % FAILURE_EVERY else State.FAILED
    events = [
        TimelineEvent("submitted", stamp),
        TimelineEvent("running", stamp, 1, "a"),
        TimelineEvent(state.value, stamp, 1, "a"),
    ]
    return Task(
        id=task_id(seq),
        seq=seq,
        handler=HANDLERS[seq % len(HANDLERS)] if (last_rare_handler(rows) - seq) % rare_every else RARE_HANDLER,
        args=msgspec.json.encode({"order": order, "cents": seq % 10_000}),
        namespace="default" if (last_of_tenant(rows) - seq) % rare_every else TENANT,
        queue="default",
        priority=0,
        key="",
        digest=b"",
        not_before_ms=0,
        deadline_ms=0,
        timeout_ms=0,
        after=(),
        run_after_failure=False,
        retry=None,
        labels={"shop": "main", "order": order},
        principal="anonymous",
        trace="",
        submitted_stamp=stamp,
        state=state,
        attempt=1,
        peer="a",
        started_stamp=stamp,
        ended_stamp=stamp,
        ended_age=stamp >> 16,
        result=b'{"receipt":true}' if state is State.SUCCEEDED else None,
        error=ERROR if state is State.FAILED else None,
        end_seq=seq,
        timeline=b"".join(map(msgspec.msgpack.encode, events)),
        event_count=len(events),
    )

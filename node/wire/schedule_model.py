"""What may be asked of recurring tasks."""

from typing import Annotated

import msgspec
from msgspec import Meta

from quorate.node.wire.model import MAX_TIMEOUT_S, TaskRequest
from quorate.scheduling.cron.schedule import MAX_WINDOW_MS, CatchUp, Overlap

MAX_JITTER_S = 86_400
MAX_WINDOW_S = MAX_WINDOW_MS // 1000


class ScheduleRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """A recurring task."""

    rule: Annotated[
        str,
        Meta(
            min_length=1,
            max_length=200,
            description="five cron fields (`30 2 * * mon-fri`), a name (`@daily`), or `every 15m [from <RFC 3339>]`",
        ),
    ]
    zone: Annotated[str, Meta(min_length=1, max_length=64, description="IANA time zone, such as Europe/Berlin")] = "UTC"
    task: TaskRequest
    """What every occasion creates. Its namespace is that of the schedule; key, ref, after, not_before and deadline are
    not for it."""
    jitter: Annotated[
        float, Meta(ge=0, le=MAX_JITTER_S, description=f"start each up to so many seconds late, at most {MAX_JITTER_S}")
    ] = 0.0
    overlap: Annotated[Overlap, Meta(description="when a task of an earlier occasion is still live")] = "skip"
    catch_up: Annotated[CatchUp, Meta(description="of occasions missed by more than a minute, which fire late")] = (
        "last"
    )
    catch_up_window: Annotated[
        float, Meta(ge=0, le=MAX_WINDOW_S, description=f"older ones never do; seconds, at most {MAX_WINDOW_S}")
    ] = 3_600.0
    deadline_after: Annotated[
        float, Meta(ge=0, le=MAX_TIMEOUT_S, description="deadline of each task, seconds after its occasion; 0: none")
    ] = 0.0


class TriggerRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    force: Annotated[bool, Meta(description="whatever the overlap rule says")] = False

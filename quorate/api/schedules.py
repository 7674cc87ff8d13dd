"""Schemas and endpoints for schedules, which create tasks from a cron expression or an interval."""

from datetime import datetime
from typing import Annotated, Any, Final

import msgspec
from msgspec import Meta

from quorate.api.endpoint import (
    IDEMPOTENT,
    JSON,
    KEY_HEADERS,
    Resource,
    ResponseVariant,
    read,
)
from quorate.api.parameters import NamespaceQuery, NamespaceReadQuery, PageSize, ReadQuery
from quorate.api.shards import MergedListInfo
from quorate.api.tasks import TaskRequest
from quorate.api.types import MAX_TIMEOUT_S, EmptyRequest, Identifier
from quorate.scheduling.model.schedules import MAX_JITTER_S, MAX_WINDOW_S, CatchUp, Overlap

FORBIDDEN_TEMPLATE_FIELDS: Final = (
    "traceparent",
    "key",
    "unique_key",
    "signal",
    "update",
    "debounce",
    "debounce_max",
    "ref",
    "after",
    "not_before",
    "delay",
    "deadline",
)


class ScheduleRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True, kw_only=True):
    """The definition of a schedule.

    Attributes:
        rule: A cron expression (`30 2 * * mon-fri`, `@daily`) or an interval (`every 15m [from <RFC 3339>]`).
        zone: Time zone in which the rule is evaluated.
        task: Template of the task that each occurrence creates, in the schedule's namespace. It must not set `key`,
            `unique_key`, `signal`, `update`, `debounce`, `ref`, `after`, `not_before`, `delay`, `deadline` or
            `traceparent`, and its `expires` must be a duration.
        jitter: Maximum random delay of each task, in seconds.
        overlap: What to do when the task of an earlier occurrence has not finished.
        catch_up: Which occurrences still run after being missed by more than a minute.
        catch_up_window: Maximum age in seconds of a missed occurrence that still runs. By default, there is no limit.
        deadline_after: Deadline of each task, in seconds after its scheduled time.
    """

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
    jitter: Annotated[float, Meta(ge=0, le=MAX_JITTER_S, description=f"seconds, at most {MAX_JITTER_S}")] = 0.0
    overlap: Overlap = "skip"
    catch_up: CatchUp = "last"
    catch_up_window: (
        Annotated[float, Meta(ge=0, le=MAX_WINDOW_S, description=f"seconds, at most {MAX_WINDOW_S}")] | None
    ) = None
    deadline_after: Annotated[float, Meta(ge=0, le=MAX_TIMEOUT_S, description="seconds; 0 for no deadline")] = 0.0


class TriggerRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """Options for running a schedule manually.

    Attributes:
        force: Whether to ignore the overlap policy.
    """

    force: bool = False


class OccurrenceInfo(msgspec.Struct):
    """An upcoming occurrence of a schedule.

    Attributes:
        at: Scheduled time in UTC.
        local: Scheduled time in the schedule's time zone.
        note: How a daylight-saving change affects the occurrence, if it does.
    """

    at: datetime
    local: datetime
    note: str | None


class ScheduleInfo(msgspec.Struct):
    """A schedule, with counts of the runs that it has started, skipped and missed since it was created.

    Attributes:
        rule: A cron expression (`30 2 * * mon-fri`, `@daily`) or an interval (`every 15m [from <RFC 3339>]`).
        zone: Time zone in which the rule is evaluated.
        args: Arguments of the handler.
        jitter: Maximum random delay of each task, in seconds.
        overlap: What to do when the task of an earlier occurrence has not finished.
        catch_up: Which occurrences still run after being missed by more than a minute.
        catch_up_window: Maximum age in seconds of a missed occurrence that still runs, or null for no limit.
        deadline_after: Deadline of each task, in seconds after its scheduled time. 0 means no deadline.
        paused: Whether the schedule is paused.
        next: Time of the next occurrence. Null if the schedule is paused or has no further occurrence.
        last: Scheduled time of the latest occurrence that was processed.
        last_task: ID of the latest task.
        live: IDs of the schedule's unfinished tasks.
        waiting: Number of occurrences queued behind those tasks.
        fired: Number of occurrences that created a task.
        skipped: Number of occurrences that the overlap policy skipped.
        missed: Number of missed occurrences that were not caught up.
        triggered: Number of manual runs.
        problem: Why the schedule cannot fire, if it cannot.
        changed_at: Time of the last change.
        declared_by: IDs of the peers, and modules of the workers, whose code last declared the schedule. Empty if a
            client created it.
        occurrences: The upcoming occurrences that the `n` parameter asks for, earliest first.
    """

    namespace: str
    name: str
    rule: str
    zone: str
    handler: str
    args: Any
    queue: str
    jitter: float
    overlap: str
    catch_up: str
    catch_up_window: float | None
    deadline_after: float
    paused: bool
    next: datetime | None
    last: datetime | None
    last_task: str | None
    live: list[str]
    waiting: int
    fired: int
    skipped: int
    missed: int
    triggered: int
    problem: str | None
    changed_at: datetime
    declared_by: list[str] = []
    occurrences: list[OccurrenceInfo] = []


class ScheduleListInfo(MergedListInfo):
    """Schedules, sorted by namespace and name.

    Attributes:
        cursor: Cursor of the next page. Null on the last page.
    """

    schedules: list[ScheduleInfo]
    cursor: str | None = None


class TriggerInfo(msgspec.Struct):
    """The result of running a schedule manually.

    Attributes:
        task: ID of the new task. Null if the run is queued behind an earlier one.
    """

    task: str | None


class ScheduleListQuery(ReadQuery, kw_only=True):
    """Selects a page of schedules.

    Attributes:
        namespace: Namespace name. By default, all namespaces are included.
        limit: Maximum number of schedules per page. By default, all schedules are returned.
        cursor: Cursor returned with the previous page.
    """

    namespace: Identifier | None = None
    limit: PageSize | None = None
    cursor: str | None = None


class OccurrenceQuery(NamespaceReadQuery, kw_only=True):
    """Reads a schedule and its upcoming runs.

    Attributes:
        n: Number of upcoming run times of the schedule to return.
    """

    n: Annotated[int, Meta(ge=0, le=1_000)] = 0


_SCHEDULE: Final = Resource("/v1/schedules/{name}", "schedule_", NamespaceQuery)

LIST: Final = read("/v1/schedules", "schedules", "List schedules", ScheduleListInfo, ScheduleListQuery)
GET: Final = _SCHEDULE.get("schedule", "Get a schedule", ScheduleInfo, OccurrenceQuery)
PUT: Final = _SCHEDULE.put(
    "schedule_set",
    "Create (201) or replace (200) a schedule",
    "submit",
    ScheduleRequest,
    ScheduleInfo,
    variants=(ResponseVariant(201, JSON, "The schedule was created", (ScheduleInfo,)),),
)
DELETE: Final = _SCHEDULE.delete(
    "schedule_delete", "Delete a schedule; its unfinished tasks continue", "submit", retry=IDEMPOTENT
)
PAUSE: Final = _SCHEDULE.action("pause", "Pause a schedule", "operate", EmptyRequest, ScheduleInfo, retry=IDEMPOTENT)
RESUME: Final = _SCHEDULE.action(
    "resume", "Resume a schedule from its next occurrence", "operate", EmptyRequest, ScheduleInfo, retry=IDEMPOTENT
)
TRIGGER: Final = _SCHEDULE.action(
    "trigger",
    "Run a schedule once, in addition to its regular occurrences",
    "submit",
    TriggerRequest,
    TriggerInfo,
    status=201,
    headers=KEY_HEADERS,
)

"""Turn the schedules that handlers declare into complete schedule definitions."""

import msgspec

from quorate.scheduling.cron.schedule import ScheduleSpec
from quorate.scheduling.model.declaration import ClusterDefaults, Declaration
from quorate.scheduling.model.islands import EMPTY_PARTITION_RULE, resolve_partition_options
from quorate.scheduling.model.schedules import DECLARED_SCHEDULE_PRINCIPAL, NamePart
from quorate.scheduling.model.task import NewTask, TaskId, TaskOptions


class DeclaredSchedule(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """A schedule as one peer's code defines it."""

    namespace: NamePart
    name: NamePart
    spec: ScheduleSpec


def define_schedules(declaration: Declaration, defaults: ClusterDefaults) -> list[DeclaredSchedule]:
    """Build the definitions of a handler's schedules, with the defaults that a submission of the handler would get."""
    return [
        DeclaredSchedule(
            schedule.namespace,
            schedule.name,
            ScheduleSpec(
                schedule.rule,
                schedule.zone,
                _build_template(declaration, schedule.namespace, schedule.args, defaults),
                schedule.jitter_ms,
                schedule.overlap,
                schedule.catch_up,
                schedule.window_ms,
                schedule.deadline_after_ms,
                inherits_retry=declaration.retry is None,
            ),
        )
        for schedule in declaration.schedules
    ]


def _build_template(declaration: Declaration, namespace: str, args: bytes, defaults: ClusterDefaults) -> NewTask:
    queue = declaration.queue or "default"
    rules = (declaration.partition, defaults.queues.get(queue, EMPTY_PARTITION_RULE))
    partition = resolve_partition_options(EMPTY_PARTITION_RULE, rules, None, idempotent=declaration.idempotent)
    return NewTask(
        TaskId(""),
        declaration.name,
        args,
        namespace,
        queue,
        declaration.priority or 0,
        timeout_ms=defaults.timeout_ms if declaration.timeout_ms is None else declaration.timeout_ms,
        retry=declaration.retry or defaults.retry,
        principal=DECLARED_SCHEDULE_PRINCIPAL,
        options=None if partition is None else TaskOptions(partition=partition),
    )

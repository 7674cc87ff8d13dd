"""Named task configs.

Invariant: a task that references a config is accepted only if the config is active and the referenced version
is current.
"""

from collections.abc import Callable, Iterable
from typing import Any

from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol.commands import Applied, Done, Refused, reject
from quorate.consensus.protocol.commands.resources import DeleteConfig, PutConfig
from quorate.scheduling.model.configs import CONFIGS_MAX, NAME_CHARS_MAX, TaskConfigRecord
from quorate.scheduling.model.task import NewTask


def put(store: Store, command: PutConfig) -> Applied:
    known = store.configs.records.get(command.name)
    version = known.version if known is not None else 0
    if command.expect is not None and command.expect != version:
        return reject(
            "version_mismatch.config", field="expect", name=command.name, actual=version, expected=command.expect
        )
    if not 0 < len(command.name) <= NAME_CHARS_MAX:
        return reject("malformed.config_name", field="name", limit=NAME_CHARS_MAX)
    if known is None and len(store.configs.records) >= CONFIGS_MAX:
        return reject("too_many_configs", field="name", limit=CONFIGS_MAX)
    if known is not None and known.config == command.config:
        return Done([str(version)])  # An unchanged config keeps its version.
    now = store.now
    record = TaskConfigRecord(command.name, max(now.index, version + 1), command.config, now.stamp, command.principal)
    store.configs.put(command.name, record)
    return Done([str(record.version)])


def drop(store: Store, command: DeleteConfig) -> Applied:
    if command.name not in store.configs.records:
        return reject("not_found.config", name=command.name)
    store.configs.drop(command.name)
    return Done()


def validate_task_configs(store: Store, tasks: Iterable[NewTask]) -> Refused | None:
    """Reject the tasks if any of them references a missing, outdated or inactive config."""
    for task in tasks:
        if task.options is not None and task.options.config:
            rejection = validate_config_reference(store, task.options.config)
            if rejection is not None:
                return rejection
    return None


def validate_config_reference(store: Store, reference: str) -> Refused | None:
    name, _, version = reference.rpartition("@")
    known = store.configs.records.get(name)
    if known is None:
        return reject("unknown_config", field="config", name=name)
    if str(known.version) != version:
        return reject("stale_config", field="config", name=name)
    if not known.config.active:
        return reject("inactive_config", field="config", name=name)
    return None


APPLY: dict[type, Callable[[Store, Any], Applied]] = {PutConfig: put, DeleteConfig: drop}

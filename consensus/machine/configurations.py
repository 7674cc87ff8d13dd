"""Named configurations in the state.

Law: what names a configuration is accepted only with its current version, and only while it is active.
"""

from collections.abc import Callable, Iterable
from typing import Any

from quorate.consensus.commands import Applied, Done, Refused
from quorate.consensus.commands.configurations import DropConfiguration, PutConfiguration
from quorate.consensus.machine.quoting import quoted
from quorate.consensus.machine.store import Store
from quorate.scheduling.configuration import CONFIGURATIONS_MAX, NAME_CHARS_MAX, Configured
from quorate.scheduling.task import NewTask


def put(store: Store, command: PutConfiguration) -> Applied:
    known = store.configurations.records.get(command.name)
    version = known.version if known is not None else 0
    if command.expect is not None and command.expect != version:
        return Refused("version_mismatch", f"configuration {quoted(command.name)} has version {version}", "expect")
    if not 0 < len(command.name) <= NAME_CHARS_MAX:
        return Refused("malformed", f"the name of a configuration has 1 to {NAME_CHARS_MAX} characters", "name")
    if known is None and len(store.configurations.records) >= CONFIGURATIONS_MAX:
        return Refused("too_many_configurations", f"there are {CONFIGURATIONS_MAX:,} already; delete some", "name")
    if known is not None and known.says == command.says:
        return Done([str(version)])  # asked again: nothing changes
    now = store.now
    record = Configured(command.name, max(now.index, version + 1), command.says, now.stamp, command.principal)
    store.configurations.put(command.name, record)
    return Done([str(record.version)])


def drop(store: Store, command: DropConfiguration) -> Applied:
    if command.name not in store.configurations.records:
        return Refused("not_found", f"there is no configuration {quoted(command.name)}")
    store.configurations.drop(command.name)
    return Done()


def refusal(store: Store, tasks: Iterable[NewTask]) -> Refused | None:
    """Whether each that names a configuration was made with what it says now."""
    for task in tasks:
        if task.terms is not None and task.terms.config:
            refused = refusal_of(store, task.terms.config)
            if refused is not None:
                return refused
    return None


def refusal_of(store: Store, reference: str) -> Refused | None:
    name, _, version = reference.rpartition("@")
    known = store.configurations.records.get(name)
    if known is None:
        return Refused("unknown_config", f"there is no configuration {quoted(name)}", "config")
    if str(known.version) != version:
        return Refused("stale_config", f"configuration {quoted(name)} has changed meanwhile; ask again", "config")
    if not known.says.active:
        return Refused("inactive_config", f"configuration {quoted(name)} is not active", "config")
    return None


APPLY: dict[type, Callable[[Store, Any], Applied]] = {PutConfiguration: put, DropConfiguration: drop}

"""Named task configs.

Invariant: a task that references a config is accepted only if the config is active and the referenced version
is current.
"""

from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol.commands import Done, Rejection
from quorate.consensus.protocol.commands.resources import DeleteConfig, PutConfig
from quorate.scheduling.model.configs import CONFIGS_MAX, NAME_CHARS_MAX, TaskConfigRecord


def put(store: Store, command: PutConfig) -> Done:
    """Create or replace a config, and return its version."""
    known = store.configs.records.get(command.name)
    version = known.version if known is not None else 0
    if command.expect is not None and command.expect != version:
        raise Rejection(
            "version_mismatch.config", field="expect", name=command.name, actual=version, expected=command.expect
        )
    if not 0 < len(command.name) <= NAME_CHARS_MAX:
        raise Rejection("malformed.config_name", field="name", limit=NAME_CHARS_MAX)
    if known is None and len(store.configs.records) >= CONFIGS_MAX:
        raise Rejection("too_many_configs", field="name", limit=CONFIGS_MAX)
    if known is not None and known.config == command.config:
        return Done([str(version)])  # An unchanged config keeps its version.
    now = store.now
    # The log index keeps a config that is deleted and created again from repeating a version.
    record = TaskConfigRecord(command.name, max(now.index, version + 1), command.config, now.stamp, command.principal)
    store.configs.put(record)
    return Done([str(record.version)])


def drop(store: Store, command: DeleteConfig) -> None:
    if command.name not in store.configs.records:
        raise Rejection("not_found.config", name=command.name)
    store.configs.drop(command.name)


def validate_config_reference(store: Store, reference: str) -> None:
    """Reject a task that references a missing, outdated or inactive config."""
    name, _, version = reference.rpartition("@")
    known = store.configs.records.get(name)
    if known is None:
        raise Rejection("unknown_config", field="config", name=name)
    if str(known.version) != version:
        raise Rejection("stale_config", field="config", name=name)
    if not known.config.active:
        raise Rejection("inactive_config", field="config", name=name)

"""Tests for named task configs."""

import msgspec

from quorate.consensus.protocol.commands import DeleteConfig, PutConfig, Submit
from quorate.scheduling.model.configs import CONFIGS_MAX, TaskConfig
from quorate.scheduling.model.task import NewTask, TaskOptions
from tests.consensus.fsm.harness import LogHarness, check_invariants, new


def named(number: int, reference: str) -> NewTask:
    return msgspec.structs.replace(new(number), options=TaskOptions(config=reference))


def put(log: LogHarness, name: str, **fields: object) -> int:
    (version,) = log.done(PutConfig(name, TaskConfig(**fields)))  # type: ignore[arg-type]
    return int(version)


def test_submit_rejects_outdated_config_version() -> None:
    log = LogHarness()
    first = put(log, "c", retries=1)
    log.submit(named(1, f"c@{first}"))
    second = put(log, "c", retries=2)
    assert second > first
    log.rejected(Submit((named(2, f"c@{first}"),)), "stale_config", "config")
    log.submit(named(2, f"c@{second}"))
    check_invariants(log.machine)


def test_saving_config_with_identical_contents_keeps_its_version() -> None:
    log = LogHarness()
    assert put(log, "c", retries=1) == put(log, "c", retries=1)


def test_recreated_config_gets_higher_version() -> None:
    log = LogHarness()
    first = put(log, "c")
    log.done(DeleteConfig("c"))
    log.rejected(DeleteConfig("c"), "not_found")
    log.rejected(Submit((named(1, f"c@{first}"),)), "unknown_config", "config")
    assert put(log, "c") > first


def test_submitting_task_that_uses_inactive_config_is_rejected() -> None:
    log = LogHarness()
    version = put(log, "c", active=False)
    log.rejected(Submit((named(1, f"c@{version}"),)), "inactive_config", "config")


def test_put_rejects_version_mismatch() -> None:
    log = LogHarness()
    version = put(log, "c")
    log.rejected(PutConfig("c", TaskConfig(retries=1), expect=0), "version_mismatch", "expect")
    log.done(PutConfig("c", TaskConfig(retries=1), expect=version))


def test_config_count_and_name_are_validated() -> None:
    log = LogHarness()
    for n in range(CONFIGS_MAX):
        put(log, f"c{n}")
    log.rejected(PutConfig("one.more", TaskConfig()), "too_many_configs", "name")
    log.rejected(PutConfig("", TaskConfig()), "malformed", "name")

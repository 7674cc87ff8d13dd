"""A shard writes only to the namespaces that it owns, and gives away only empty ones."""

import msgspec
import pytest

from quorate.consensus.protocol import commands as c
from quorate.consensus.protocol.bounds import TOKEN_CEILING
from quorate.consensus.protocol.commands.cluster import MAX_EPOCH
from quorate.consensus.protocol.commands.coordination import Voter
from quorate.scheduling.cron.schedule import DeclaredSchedule, ScheduleSpec
from quorate.scheduling.model.effects import PutValue, StagedArrival
from quorate.scheduling.model.task import NewTask, TaskId
from quorate.scheduling.model.types import MAX_TOKEN
from tests.consensus.fsm.harness import START_MS, TTL_MS, LogHarness, copy_of, id_of, new

SPEC = ScheduleSpec("every 1s", "UTC", NewTask(TaskId(""), "h", b"{}", "shop"))
PUT = PutValue("shop", "k", b"1")
WRITES: dict[str, c.Command] = {
    "tasks": c.Submit((new(1, namespace="shop"),)),
    "keys": c.ChangeValue(PUT),
    "keys/idempotent": c.IdempotentCommand("k", msgspec.msgpack.encode(c.ChangeValue(PUT))),
    "settings": c.SetNamespace("shop", weight=2),
    "schedules": c.SetSchedule("shop", "report", SPEC, START_MS),
    "locks": c.Acquire("lock", "shop", ("till",), "session", "me", "k"),
    "barriers": c.Arrive("shop", "start", "me", "k", "", 2, 60_000),
    "votes": c.OpenVote("shop", "plan", b"1", (Voter("me"),), "majority", 0, 60_000),
    "pauses": c.Pause("namespace", "shop"),
    "pauses/queue": c.Pause("queue", "shop/slow"),
}


def start(name: str, log: LogHarness | None = None, schedules: tuple[DeclaredSchedule, ...] = ()) -> LogHarness:
    log = log or LogHarness()
    info = c.PeerDescriptor("", 10, ("h",), schedules=schedules)
    log.done(c.OpenSession("a", 1, TTL_MS, info, shard=c.ShardIdentity(name, "office", "first")), "a")
    log.done(c.OpenClientSession("session", 60_000))
    return log


def office() -> LogHarness:
    log = start("office")
    log.done(c.ActivateShard())
    return log


def transfer(log: LogHarness, to: str = "north") -> c.TransferNamespace:
    return c.TransferNamespace("shop", to, log.machine.index)


def copy_owners(source: LogHarness, target: LogHarness) -> None:
    target.done(c.RecordOwners(tuple(source.machine.shards.owners.values())))


@pytest.mark.parametrize("kind", WRITES)
def test_write_is_accepted_only_by_the_owner(kind: str) -> None:
    old, north = office(), start("north")
    old.done(transfer(old))
    for log in (old, north):  # The recipient has not learned of the transfer yet.
        detail = log.rejected(WRITES[kind], "cross_shard", "namespace").detail
        assert "shard 'office'" in detail
        assert "shard 'north'" in detail
    copy_owners(old, north)
    north.done(WRITES[kind])


@pytest.mark.parametrize("kind", WRITES)
def test_namespace_with_data_is_not_transferred(kind: str) -> None:
    log = office()
    log.done(WRITES[kind])
    assert kind.partition("/")[0] in log.rejected(transfer(log), "namespace_not_empty", "namespace").detail


@pytest.mark.parametrize(
    "effect",
    [
        PUT,
        c.StageTasks((new(2, namespace="shop"),), 0),
        StagedArrival("shop", "l", "me", 1, 60_000, "break", "once", 60_000),
    ],
)
def test_staged_effect_in_another_shard_fails_the_attempt(effect: c.FinishOp) -> None:
    log = office()
    log.done(transfer(log))
    log.submit(new(1))
    log.do(c.Finish(id_of(1), log.claim(1), (effect, c.SetResult(b"1"))))
    assert (log.state(1), log.machine.shards.find_data("shop")) == ("failed", "")


def test_finished_task_prevents_a_transfer_until_it_is_in_the_history_that_was_searched() -> None:
    log = office()
    searched_before = transfer(log)
    log.submit(new(1, namespace="shop"))
    log.run(1)
    log.rejected(searched_before, "namespace_not_empty", "namespace")
    log.wait(3_600_000)
    log.wait(1)
    log.rejected(searched_before, "stale_lookup")


def test_only_the_owner_transfers_and_an_old_record_changes_nothing() -> None:
    old, north = office(), start("north")
    north.rejected(transfer(north, "south"), "cross_shard", "namespace")
    old.done(transfer(old))
    copy_owners(old, north)
    north.done(transfer(north, "south"))
    copy_owners(old, north)
    assert copy_of(north.machine).shards.owners["shop"].owner == "south"


def test_tokens_and_versions_continue_in_the_new_shard() -> None:
    old, north = office(), start("north")
    old.submit(new(1))
    fence, (version,) = old.claim(1), old.done(c.ChangeValue(PutValue("default", "k", b"1")))
    old.done(transfer(old))
    copy_owners(old, north)
    north.done(WRITES["tasks"])
    assert north.claim(1) > fence
    assert int(north.done(WRITES["keys"])[0]) > int(version)


def test_replaced_group_starts_and_accepts_no_tasks() -> None:
    log = office()
    log.submit(new(1))
    log.done(c.RecordOwners((), (c.ShardGroup("office", "recovered", 1),)))
    assert log.done(c.Claim("a", 1, ((id_of(1), 0),)), "a") == [""]
    log.rejected(c.Submit((new(2),)), "wrong_shard")


def test_extreme_record_leaves_the_state_restorable() -> None:
    log = start("north")
    log.done(c.RecordOwners((c.OwnerRecord("shop", "north", MAX_EPOCH, 0, MAX_TOKEN, MAX_TOKEN),)))
    log.rejected(transfer(log, "south"), "too_many_namespaces")
    log.done(WRITES["tasks"])
    assert log.claim(1) < TOKEN_CEILING
    assert copy_of(log.machine).state_hash == log.machine.state_hash


def test_new_default_shard_waits_but_a_formerly_unsharded_cluster_does_not() -> None:
    start("office").rejected(WRITES["tasks"], "wrong_shard")
    unsharded = LogHarness()
    unsharded.open()
    unsharded.rejected(transfer(unsharded), "not_sharded")
    start("office", unsharded).done(WRITES["tasks"])


def test_declared_schedule_is_created_when_its_namespace_arrives() -> None:
    old, north = office(), start("north", schedules=(DeclaredSchedule("shop", "report", SPEC),))
    assert not north.machine.schedules.records
    old.done(transfer(old))
    copy_owners(old, north)
    assert list(north.machine.schedules.records) == [("shop", "report")]

"""Tests for the replicated state of schedules that peers declare in code."""

from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from quorate.consensus.fsm.records.schedules import ScheduleRecord
from quorate.consensus.fsm.tasks import schedules
from quorate.consensus.protocol.commands import (
    CloseSession,
    DeleteSchedule,
    ExpireDeclarations,
    FireSchedule,
    OpenSession,
    PauseSchedule,
    PeerDescriptor,
    SetNamespace,
    SetSchedule,
    TriggerSchedule,
)
from quorate.scheduling.cron.schedule import DeclaredSchedule, define_schedules
from quorate.scheduling.model.declaration import ClusterDefaults, Declaration
from quorate.scheduling.model.islands import PartitionRule
from quorate.scheduling.model.schedules import ScheduleDeclaration
from quorate.scheduling.model.task import Retry
from tests.consensus.fsm.harness import START_MS, TTL_MS, LogHarness, check_invariants, id_of

NEXT_MS = START_MS + 3_600_000


def definition(version: int, rule: str = "@daily") -> DeclaredSchedule:
    handler = Declaration("h", schedules=(ScheduleDeclaration("report", rule, args=b"[%d]" % version),))
    return define_schedules(handler, ClusterDefaults())[0]


class Deploys(LogHarness):
    def __init__(self) -> None:
        super().__init__()
        self.incarnations: dict[str, int] = {}

    def start(self, peers: str, *schedules: DeclaredSchedule, **fields: Any) -> None:
        info = replace(PeerDescriptor("", 1, ("h",), schedules=schedules), **fields)
        for peer in peers:
            incarnation = self.incarnations[peer] = self.incarnations.get(peer, 0) + 1
            self.done(OpenSession(peer, incarnation, TTL_MS, info), peer, incarnation)
        check_invariants(self.machine)

    def stop(self, peers: str) -> None:
        """Stop peers together, and let the leader notice their absence."""
        for peer in peers:
            self.done(CloseSession(peer, self.incarnations[peer]))
        self.done(ExpireDeclarations())

    def compute_next(self) -> None:
        self.done(FireSchedule("default", "report", self.schedule.generation, 0, 0, NEXT_MS, id_of(99)))

    @property
    def schedule(self) -> ScheduleRecord:
        return self.machine.schedules.records["default", "report"]

    @property
    def version(self) -> int | None:
        return int(self.schedule.spec.task.args[1:-1]) if self.machine.schedules.records else None


@pytest.fixture
def log() -> Deploys:
    deploys = Deploys()
    deploys.start("abc", definition(1))
    deploys.compute_next()
    return deploys


def test_restarts_and_new_peers_leave_the_schedule_unchanged(log: Deploys) -> None:
    before = (log.schedule.generation, log.schedule.next_ms, log.schedule.set_stamp)
    log.wait(2 * TTL_MS)
    log.start("abcd", definition(1))
    assert (log.schedule.generation, log.schedule.next_ms, log.schedule.set_stamp) == before


def test_old_code_cannot_undo_a_rolling_deploy_but_a_rollback_can(log: Deploys) -> None:
    log.start("a", definition(2))
    generation = log.schedule.generation
    log.start("bd", definition(1))
    log.start("b", definition(2))
    assert (log.version, log.schedule.generation) == (2, generation)
    log.start("a", definition(1))
    assert log.version == 2
    log.start("b", definition(1))
    assert log.version == 1


def test_peer_that_catches_up_with_an_earlier_deploy_does_not_undo_a_later_one(log: Deploys) -> None:
    log.start("ab", definition(2))
    log.start("a", definition(3))
    log.start("c", definition(2))
    assert log.version == 3


def test_next_run_moves_only_if_the_timing_changes(log: Deploys) -> None:
    log.start("a", definition(2))
    assert log.schedule.next_ms == NEXT_MS
    log.start("a", definition(2, "@hourly"))
    assert (log.schedule.next_ms, log.schedule.starts_ms) == (0, log.wall_ms)
    assert list(log.machine.schedules.uncomputed) == [("default", "report")]


def test_pause_survives_restarts_and_changes(log: Deploys) -> None:
    log.done(PauseSchedule("default", "report"))
    log.start("abc", definition(2, "@hourly"))
    assert log.schedule.paused
    assert not log.machine.schedules.uncomputed


def test_schedule_is_deleted_when_the_last_peer_stops_declaring_it(log: Deploys) -> None:
    log.start("ab")
    assert log.version == 1
    log.start("c")
    assert not log.machine.schedules.records
    assert log.machine.live_bytes == 0


def test_offline_peer_keeps_its_schedule_unless_it_missed_the_removal(log: Deploys) -> None:
    log.stop("abc")
    assert (log.version, log.schedule.declared_by) == (1, ["a", "b", "c"])
    log.start("a")
    assert log.version is None


def test_peers_without_the_application_withdraw_nothing(log: Deploys) -> None:
    log.start("abcd", has_application=False)
    assert log.version == 1


def test_newer_code_with_the_handler_withdraws_the_schedule_of_absent_peers(log: Deploys) -> None:
    log.start("w", handlers=("other",), application="reports")
    log.stop("abc")
    assert log.version == 1
    log.start("x", application="shop")
    assert log.version is None


def test_schedule_can_be_deleted_once_no_live_peer_declares_it(log: Deploys) -> None:
    log.stop("abc")
    log.rejected(SetSchedule("default", "report", definition(5).spec, NEXT_MS), "declared_in_code", "name")
    log.done(DeleteSchedule("default", "report"))
    assert log.version is None


def test_clients_cannot_replace_or_delete_a_declared_schedule(log: Deploys) -> None:
    log.rejected(SetSchedule("default", "report", definition(5).spec, NEXT_MS), "declared_in_code", "name")
    log.rejected(DeleteSchedule("default", "report"), "declared_in_code", "name")


def test_declaration_takes_over_a_schedule_that_a_client_created() -> None:
    log = Deploys()
    log.done(SetSchedule("default", "report", definition(5).spec, NEXT_MS))
    log.done(TriggerSchedule("default", "report", id_of(1)))
    log.done(PauseSchedule("default", "report"))
    log.start("a")
    assert log.version == 5
    log.start("a", definition(1))
    assert (log.version, log.schedule.paused, log.schedule.fired, log.schedule.next_ms) == (1, True, 1, NEXT_MS)


def test_only_declared_schedules_count_towards_the_limit_of_a_session(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(schedules, "MAX_SCHEDULES", 1)
    log = Deploys()
    log.done(SetSchedule("default", "other", definition(5).spec, NEXT_MS))
    log.start("ab", definition(1))
    info = PeerDescriptor("", 1, ("h",), schedules=(DeclaredSchedule("default", "more", definition(1).spec),))
    log.rejected(OpenSession("c", 1, TTL_MS, info), "too_many_schedules")


@pytest.mark.parametrize(("handler", "namespace", "expected"), [(1, 2, 1), (0, 2, 2), (0, 0, 3)])
def test_retry_policy_comes_from_the_handler_then_the_namespace_then_the_cluster(
    handler: int, namespace: int, expected: int
) -> None:
    schedules = (ScheduleDeclaration("report", "@daily"),)
    declaration = Declaration("h", retry=Retry(max=handler) if handler else None, queue="q", schedules=schedules)
    defaults = ClusterDefaults(7_000, Retry(max=3), {"q": PartitionRule(on_partition="finish")})
    log = Deploys()
    log.start("a", *define_schedules(declaration, defaults))
    log.done(SetNamespace("default", retry=msgspec.msgpack.encode(Retry(max=namespace)) if namespace else b""))
    log.done(TriggerSchedule("default", "report", id_of(1)))
    task = log.task(1)
    assert (task.retry, task.queue, task.timeout_ms) == (Retry(max=expected), "q", 7_000)
    assert task.options is not None
    assert task.options.partition is not None
    assert task.options.partition.on_partition == "finish"


def test_paused_schedule_is_kept_for_an_offline_peer_with_the_old_code() -> None:
    log = Deploys()
    log.start("abc", definition(1))
    log.done(PauseSchedule("default", "report"))
    log.stop("c")
    log.start("ab")
    log.start("c", definition(1))
    assert log.schedule.paused
    log.start("c")
    assert not log.machine.schedules.records

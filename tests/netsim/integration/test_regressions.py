"""Regression tests for bugs that the simulator found."""

from collections.abc import Mapping
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

from quorate.consensus.execution.attempts import AttemptManager
from quorate.consensus.execution.placement import LoadMeter
from quorate.consensus.execution.plugins import TaskAnnotator
from quorate.consensus.execution.proctor import Proctor
from quorate.consensus.fsm import StateMachine
from quorate.consensus.fsm.history.retention import purge_target
from quorate.consensus.protocol.commands import Done, Outcome, PeerDescriptor, PurgeTasks
from quorate.consensus.protocol.events import Event, TaskEvent
from quorate.consensus.protocol.levels import NEWEST
from quorate.consensus.protocol.lineage import Lineage
from quorate.consensus.protocol.ports import Ports
from quorate.consensus.replica.blobs import BlobStore
from quorate.consensus.replica.lookup import find_finished
from quorate.consensus.replica.proposer import Proposer
from quorate.consensus.replica.reads import ReadReply
from quorate.consensus.replica.replica import Replica
from quorate.consensus.replica.settings import PeerSettings
from quorate.consensus.replica.ticker import Ticker
from quorate.netsim.runner.loader import parse_scenario
from quorate.netsim.runner.play import play, run_until_tombstones_deleted
from quorate.netsim.world.blobs import SimBlobs
from quorate.netsim.world.network import NetworkPort
from quorate.netsim.world.world import World
from quorate.scheduling.model.task import Attempt, AttemptOutcome, NewTask, Succeeded, Task, TaskId
from tests.consensus.fsm.harness import LogHarness, id_of, new
from tests.netsim.cluster import (
    ReplyRecorder,
    cluster,
    ended_everywhere,
    leader_id,
    others,
    running,
    submit,
    wait_for_reply,
    workers_of,
)


def test_wiped_peer_does_not_get_cached_results_of_proposals_from_before_the_wipe() -> None:
    world = cluster(seed=20)
    wiped = others(world, leader_id(world))[0]
    earlier = running(world, wiped).replica.proposer.incarnation
    before = [submit(world, wiped, held=True) for _ in range(30)]
    assert world.run_until(lambda: all(reply.answered for reply in before), 10.0)
    world.wipe(wiped)
    peer = world.start(wiped)
    assert peer.replica.proposer.incarnation > earlier
    after = [submit(world, wiped, held=True) for _ in range(30)]
    assert world.run_until(lambda: all(reply.answered for reply in after), 10.0)
    assert not {reply.task for reply in before} & {reply.task for reply in after}


def test_restart_from_snapshot_reports_no_false_divergence() -> None:
    """Replicas compare state hashes at some log indexes.

    A peer that skipped such an index by loading a snapshot must not report a hash for it.
    """
    world = World(21)
    world.settings_of = lambda peer: PeerSettings(me=peer, voters=world.ids, cluster="sim", snapshot_entries=15)
    for peer in world.ids:
        world.start(peer)
    for n in range(6):
        world.run(3.0)
        for _ in range(1 if n else 20):
            assert wait_for_reply(world, submit(world, leader_id(world)))
        world.kill(world.ids[n % 3])
        world.run(1.5)
        world.start(world.ids[n % 3])
    world.run(10.0)
    assert all(running(world, peer).replica.divergence.exchange.own.last_index >= 40 for peer in world.ids), (
        "no state hash was compared"
    )
    assert [running(world, peer).replica.divergence.quarantined for peer in world.ids] == ["", "", ""]


def test_idle_cluster_assigns_task_in_the_same_commit_as_its_submission() -> None:
    """Committing the submission and the assignment together lets a task finish in two Raft commits, not three."""
    world = cluster(seed=22)
    for peer_id in world.ids:
        reply = submit(world, peer_id)
        assert world.run_until(reply.is_answered, 5.0)
        assert running(world, peer_id).machine.tasks[reply.task].attempt == 1, f"{peer_id} replied before the claim"
        world.run(2.0)


def test_reply_to_duplicate_submission_reports_at_least_the_log_index_of_the_original() -> None:
    """After a restart, the on-disk task history can contain a task whose log entry has not been replayed yet."""
    world = cluster(seed=24, peers=1)
    first = submit(world, "a", key="k", digest=b"d" * 16)
    assert wait_for_reply(world, first)
    assert world.run_until(ended_everywhere(world, first.task), 10.0)
    world.run(1.0)
    world.kill("a")
    world.start("a")
    assert running(world, "a").find(first.task) is not None, "the task must be available from history"
    again = submit(world, "a", key="k", digest=b"d" * 16)
    assert wait_for_reply(world, again)
    assert again.task == first.task
    assert again.index >= first.index > 0


class RecordingWorkers:
    """A fake worker pool that only records which tasks were started."""

    def __init__(self) -> None:
        self.tasks: list[TaskId] = []

    def start(self, attempt: Attempt) -> None:
        self.tasks.append(attempt.task)

    def cancel(self, task: TaskId, fence: int) -> None:
        raise AssertionError(f"unexpected cancellation of task {task} with fence {fence}")

    def deliver(self, task: TaskId, fence: int, page: object) -> None: ...

    def evict(self, task: TaskId) -> None: ...

    def slots_for(self, _handler: str) -> int:
        raise AssertionError("unexpected request for slots")

    def short_slots_for(self, _handler: str) -> int:
        return 0

    def notify_lease_lost(self) -> None:
        raise AssertionError("unexpected session loss")


class NoIsland:
    def tasks(self) -> tuple[TaskId, ...]:
        return ()

    def on_lease_lost(self, _held: Mapping[TaskId, int]) -> None:
        raise AssertionError("unexpected session loss")

    def is_continued(self, _task: TaskId, _fence: int) -> bool:
        return False

    def on_work_done(self, _task: TaskId, _fence: int, _outcome: AttemptOutcome) -> bool:
        return False


class FakePeer:
    """A fake of the parts of a peer that `AttemptManager` uses. It acts as peer `a` with a valid session."""

    serving = True
    history_complete = True
    raft = SimpleNamespace(lineage=Lineage(), is_replaying=False, current_at=1.0)

    def __init__(self, machine: StateMachine, settings: PeerSettings, ports: Ports) -> None:
        self.ticker = Ticker()
        self.machine = machine
        self.settings = settings
        self.ports = ports
        self.proposer = Proposer("a", 1, 100, lambda: NEWEST)
        self.meter = LoadMeter(0.0)
        self.peer_loads: dict[str, object] = {}
        self.propose_reserved = self.proposer.propose_reserved
        self.proctor = Proctor(cast(Replica, self))
        self.proctor.describe(PeerDescriptor("", 10, ("h",)))
        self.proctor.step(self.now())
        self.proposer.on_applied(1, Done(), 1)

    def now(self) -> float:
        return 1.0

    def find(self, task: TaskId) -> Task | None:
        return self.machine.tasks.get(task)

    def read(self, _deadline: float, _reply: ReadReply) -> None:
        raise AssertionError("unexpected read")


def attempts_of_a(log: LogHarness, work: RecordingWorkers) -> tuple[AttemptManager, FakePeer]:
    world = World(23)
    settings = PeerSettings(me="a", voters=world.ids, cluster="sim")
    ports = Ports(
        clock=world.hosts["a"].clock,
        entropy=world.stream("a"),
        network=NetworkPort(world.network, "a"),
        disk=world.hosts["a"].disk,
        work=work,
        history=world.hosts["a"].history,
        blobs=SimBlobs(world.hosts["a"].blobs, lambda _call: None),
    )
    peer = FakePeer(log.machine, settings, ports)
    replica = cast(Replica, peer)
    attempts = AttemptManager(replica, peer.proctor, peer.meter, TaskAnnotator(replica))
    attempts.island = NoIsland()
    attempts.on_events([event for change in log.changes for event in change.events if _starts(event, id_of(1))])
    return attempts, peer


def test_peer_starts_task_found_in_snapshot_without_waiting_for_prior_result_to_commit() -> None:
    log = LogHarness()
    log.open()
    log.submit(new(1), new(2))
    fence = log.claim(1)
    log.claim(2)
    work = RecordingWorkers()
    attempts, _ = attempts_of_a(log, work)
    attempts.on_work_done(id_of(1), fence, Succeeded(b"1"))
    attempts.resync(log.machine)
    assert work.tasks == [id_of(1), id_of(2)]


def test_peer_resends_task_result_when_its_raft_proposal_times_out() -> None:
    """If the result were dropped during a long outage, a task without a timeout would appear to run forever."""
    log = LogHarness()
    log.open()
    log.submit(new(1))
    fence = log.claim(1)
    attempts, peer = attempts_of_a(log, RecordingWorkers())
    attempts.on_work_done(id_of(1), fence, Succeeded(b"1"))
    attempts.step(peer.now())
    peer.proposer.expire(float("inf"))
    assert len(peer.proposer.pending) == 0
    attempts.step(peer.now())
    assert len(peer.proposer.pending) == 1


def _starts(event: Event, task: TaskId) -> bool:
    return isinstance(event, TaskEvent) and (event.kind, event.task) == ("running", task)


def test_lagging_peer_does_not_deduplicate_against_purged_task() -> None:
    world = cluster(seed=24)
    leader = leader_id(world)
    first = submit(world, leader, key="k", digest=b"1")
    assert wait_for_reply(world, first)
    assert world.run_until(ended_everywhere(world, first.task), 30.0)
    run_until_tombstones_deleted(world)
    lagging = others(world, leader)[0]
    for other in others(world, lagging):
        world.network.block(lagging, other)
        world.network.block(other, lagging)
    world.run(0.5)
    leader = next(peer for peer in others(world, lagging) if running(world, peer).raft.role == "leader")
    peer, purged = running(world, leader), ReplyRecorder()
    found = peer.find(first.task)
    assert found is not None
    peer.propose(PurgeTasks((purge_target(found),), peer.machine.index), peer.now() + 10.0, purged)
    world.wake(leader)
    assert wait_for_reply(world, purged)
    assert purged.outcome == Done([""])
    again = submit(world, lagging, key="k", digest=b"1", deadline_s=20.0)
    world.run(1.0)
    assert not again.answered, again.outcome
    for other in others(world, lagging):
        world.network.unblock(lagging, other)
        world.network.unblock(other, lagging)
    assert wait_for_reply(world, again, 20.0)
    assert again.task != first.task


def test_lagging_peer_lets_child_task_reuse_idempotency_key_of_purged_task() -> None:
    world = cluster(seed=25)
    leader = leader_id(world)
    first = submit(world, leader, key="k", digest=b"1")
    assert wait_for_reply(world, first)
    assert world.run_until(ended_everywhere(world, first.task), 30.0)
    run_until_tombstones_deleted(world)
    lagging = others(world, leader)[0]
    for peer_id in world.ids:
        workers_of(world, peer_id).run_s = (60.0, 60.0)
        running(world, peer_id).attempts.slots = 8 if peer_id == lagging else 0
    parent = submit(world, lagging)
    assert wait_for_reply(world, parent)
    peer = running(world, lagging)
    assert world.run_until(lambda: peer.attempts.held == 1, 5.0)
    for other in others(world, lagging):
        world.network.block(other, lagging)
    leader_peer, purged = running(world, leader), ReplyRecorder()
    found = leader_peer.find(first.task)
    assert found is not None
    leader_peer.propose(PurgeTasks((purge_target(found),), leader_peer.machine.index), leader_peer.now() + 2.0, purged)
    world.wake(leader)
    assert wait_for_reply(world, purged, 2.0)
    staged = NewTask(id=peer.new_id(), handler="sim.work", args=b"{}", key="k", digest=b"1")
    peer.on_work_done(parent.task, peer.machine.tasks[parent.task].fence, Succeeded(b"1", (staged,)))
    world.wake(lagging)
    world.run(0.2)
    for other in others(world, lagging):
        world.network.unblock(other, lagging)
    assert world.run_until(ended_everywhere(world, parent.task), 20.0)
    assert leader_peer.find(staged.id) is not None


def test_lagging_peer_detects_duplicate_submission_of_task_that_leader_has_archived() -> None:
    """A finished task stays in the replicated state only for a short time, and the leader has already dropped it.

    The leader's state machine therefore no longer knows the task's idempotency key. The lagging peer still has the
    task, and must detect the duplicate submission itself.
    """
    world = cluster(seed=26)
    leader = leader_id(world)
    first = submit(world, leader, key="k", digest=b"1")
    assert wait_for_reply(world, first)
    assert world.run_until(ended_everywhere(world, first.task), 30.0)
    lagging = others(world, leader)[0]
    with world.fault("partition", lagging):
        run_until_tombstones_deleted(world)
        assert first.task in running(world, lagging).machine.tombstones
        assert first.task not in running(world, leader).machine.tombstones
        again = submit(world, lagging, key="k", digest=b"1", deadline_s=20.0)
        world.run(0.1)
        offline_task = NewTask(TaskId("z" * 26), "sim.work", b"{}", key="k", digest=b"1")
        found = find_finished(running(world, lagging).replica, offline_task.id, offline_task)
        assert found is not None, "an offline result with this key must map to the existing task"
        assert found.id == first.task
    assert wait_for_reply(world, again, 20.0)
    assert again.task == first.task


def test_new_leader_does_not_consider_itself_isolated() -> None:
    world = cluster(peers=5)
    world.kill(leader_id(world))
    isolated_s: list[float] = []
    world.watchers.append(
        lambda host: (
            isolated_s.append(host.peer.isolated_s) if host.peer is not None and host.peer.raft.leading else None
        )
    )
    world.run(4.0)
    assert 0.0 < max(isolated_s) < 1.0


def test_keepalive_that_times_out_does_not_abort_other_keepalives_in_its_batch() -> None:
    world = cluster(seed=23)
    peer = running(world, others(world, leader_id(world))[0])
    for host in world.hosts.values():
        host.disk.flush_s = (0.45, 0.45)
    answered_at: list[int] = []
    for number in range(25):
        peer.client_keepalives.renew(f"hasty{number}", peer.now() + 0.4, lambda _outcome, _index: None)
        world.wake(peer.id)
        world.run(0.1)
        peer.client_keepalives.renew(
            f"patient{number}", peer.now() + 3.0, lambda _outcome, index: answered_at.append(index)
        )
        world.wake(peer.id)
        world.run(0.1)
    world.run(3.0)
    assert len(answered_at) == 25
    assert all(answered_at), "every keepalive with a long deadline must commit"


def test_only_voter_does_not_lead_in_a_term_that_a_power_loss_can_erase() -> None:
    """Peer a demotes b and is deposed. If it elected itself before its flush, b could later win the same term."""
    scenario = parse_scenario(
        """
        seed: 279
        seconds: 3.24
        conditions: {peers: 2, step_delay_s: 0.02504, heartbeat_s: 0.3, election_s: [0.95, 1.35], raft_only: true}
        faults:
          - {at: 2.9, do: disk_slow, on: [leader], for_s: 0.1, amount: 0.1, when: member.change}
          - {at: 2.9, do: campaign, on: [all], when: member.change}
          - {at: 2.95, do: member, on: [follower], amount: nonvoter}
          - {at: 3.0, do: power, on: [trigger], for_s: 0.0, when: wal.append}
        """
    )
    assert play(scenario).violation is None


def test_peers_of_an_island_that_has_just_split_are_not_checked_as_one_island() -> None:
    """Each of b and d still lists the other, but they cannot communicate, so both may run the same key."""
    scenario = parse_scenario(
        """
        seed: 7024
        seconds: 14.0
        conditions: {peers: 4}
        faults:
          - {at: 8.0, do: partition, on: [b, d], for_s: 7.0}
          - {at: 12.0, do: partition, on: [d], for_s: 6.0}
        operations:
          - {at: 13.0, do: submit_outbox, via: d, key: twin}
          - {at: 13.0, do: submit_outbox, via: b, key: twin}
        """
    )
    assert play(scenario).violation is None


@pytest.mark.parametrize("is_erased", [True, False])
def test_blob_is_registered_again_if_disks_are_replaced_while_it_is_being_copied(
    monkeypatch: pytest.MonkeyPatch, is_erased: bool
) -> None:
    if not is_erased:
        monkeypatch.setattr("quorate.consensus.fsm.resources.blobs.ERASURE_UPLOAD_MS", 600_000)
    answer, waits_s = BlobStore._answer, list[float]()

    def record_wait(store: BlobStore, request: Any, outcome: Outcome) -> None:
        waits_s.append(store._replica.now() - request.since)
        answer(store, request, outcome)

    monkeypatch.setattr(BlobStore, "_answer", record_wait)
    scenario = parse_scenario(Path(__file__).with_name("blob_deleted_while_copied.yaml").read_text())
    assert play(scenario).violation is None
    assert max(waits_s) < 4.0


def test_snapshot_that_becomes_durable_after_a_newer_one_is_deleted() -> None:
    scenario = parse_scenario(Path(__file__).with_name("snapshot_overtaken_by_install.yaml").read_text())
    assert play(scenario).violation is None


def test_task_may_use_the_other_version_of_a_rollout_while_its_own_rejects_the_arguments() -> None:
    scenario = parse_scenario(
        """
        name: only the outdated peer has the old version when the first task arrives
        seed: 697
        seconds: 0.844
        conditions:
          peers: 4
          step_delay_s: 0.00193
          snapshot_entries: 400
          versions: {b: ['1', '2'], c: ['2'], d: ['1', '2']}
          outdated: [a]
        operations:
          - {at: 0.0, do: submit, via: a, key: k4}
          - {at: 0.8, do: roll_out, via: c, key: sim.work}
        """
    )
    assert play(scenario).violation is None

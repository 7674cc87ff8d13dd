"""The admission, the limited rights and the departure of workers (temporary peers)."""

import gc
from collections import deque
from collections.abc import Iterator
from types import FunctionType, ModuleType
from typing import Any, get_args

import msgspec
import pytest
from msgspec.structs import replace

from quorate.consensus.admin.temporary_peers import check_commands, check_message
from quorate.consensus.peer import Peer
from quorate.consensus.protocol import codec, commands, messages
from quorate.consensus.protocol.codec import MalformedMessageError
from quorate.consensus.protocol.commands import Done, Outcome, Pause, PeerDescriptor, Refused, StartErasure
from quorate.consensus.protocol.members import MAX_TEMPORARY, ConfChange
from quorate.consensus.protocol.messages import DiskMark, Hello
from quorate.consensus.replica.reactor import IndexedEvent
from quorate.netsim.world.blobs import attach_blob
from quorate.netsim.world.workers import HANDLER, HandlerBehavior
from quorate.netsim.world.world import World
from quorate.scheduling.model.options import PartitionOptions
from quorate.scheduling.model.task import NewTask, State, Task, TaskOptions
from tests.netsim.cluster import (
    ReplyRecorder,
    commit,
    others,
    propose,
    running,
    start_peers,
    submit,
    submit_tasks,
    wait_for_reply,
)
from tests.netsim.temporary import (
    QUICK,
    build_world,
    get_leader,
    is_forgotten,
    join,
    start_with_worker,
    submit_task,
    wait_for_state,
)

NEW_ID = "new.00000001"
TTL_S = 2.0
ENDLESS = HandlerBehavior(1_000.0, 0)


def get_follower(world: World) -> Peer:
    return running(world, others(world, get_leader(world).id)[0])


def admit(world: World, peer: Peer, hello: Hello) -> Outcome | None:
    reply = ReplyRecorder()
    peer.temporary_peers.admit(hello, peer.now() + 2.0, reply)
    world.wake(peer.id)
    assert wait_for_reply(world, reply)
    return reply.outcome


def get_reason(outcome: Outcome | None) -> str:
    assert isinstance(outcome, Refused), outcome
    return outcome.reason


def build_first_hello(worker: Peer, name: str = NEW_ID) -> Hello:
    return replace(worker.hello(), peer=name, bootstrap_id="")


# --- Admission


def test_follower_admits_a_new_worker_once_it_is_a_member() -> None:
    world, worker = start_with_worker()
    follower = get_follower(world)
    assert isinstance(admit(world, follower, build_first_hello(worker)), Done)
    assert follower.raft.config.members[NEW_ID].role == "nonvoter"


def test_only_a_known_worker_is_admitted_without_a_quorum() -> None:
    world, worker = start_with_worker()
    follower = get_follower(world)
    world.fault("partition", follower.id)
    world.run(3.0)
    assert isinstance(admit(world, follower, worker.hello()), Done)
    assert get_reason(admit(world, follower, build_first_hello(worker))) == "no_quorum"
    # The follower may merely have missed this worker's admission, so it must not call it removed.
    assert get_reason(admit(world, follower, replace(worker.hello(), peer=NEW_ID))) == "no_quorum"


def test_former_member_and_member_of_another_cluster_are_told_that_they_were_removed() -> None:
    world, worker = start_with_worker()
    hello = worker.hello()
    assert get_reason(admit(world, get_follower(world), replace(hello, bootstrap_id="other"))) == "removed"
    world.workers["w1"].stop()
    assert world.run_until(lambda: is_forgotten(world, worker), 2.0)
    assert get_reason(admit(world, get_follower(world), hello)) == "removed"
    assert is_forgotten(world, worker)


def test_incompatible_worker_takes_no_place() -> None:
    world, worker = start_with_worker()
    leader = get_leader(world)
    hello = replace(build_first_hello(worker), levels=(900, 901))
    assert get_reason(admit(world, leader, hello)) == "incompatible"
    assert NEW_ID not in leader.raft.config.members


def test_worker_beyond_the_limit_is_admitted_only_after_another_has_left() -> None:
    world, worker = start_with_worker(peers=1, session_ttl_s=TTL_S)
    leader = get_leader(world)
    for n in range(MAX_TEMPORARY - 1):
        assert isinstance(admit(world, leader, build_first_hello(worker, f"other.{n:08d}")), Done)
    assert get_reason(admit(world, leader, build_first_hello(worker))) == "too_many"
    assert world.run_until(lambda: len(leader.raft.config.members) == 2, 15.0), "those that never connect are removed"
    assert isinstance(admit(world, leader, build_first_hello(worker)), Done)


# --- Departure


def test_stopped_worker_finishes_short_tasks_hands_back_the_others_and_leaves() -> None:
    world, worker = start_with_worker()
    short = submit_task(world, HandlerBehavior(0.3, 0))
    long = submit_task(world, ENDLESS)
    wait_for_state(world, long, State.RUNNING)
    world.workers["w1"].stop(shutdown_s=0.5)
    assert world.run_until(lambda: is_forgotten(world, worker), 3.0)
    assert wait_for_state(world, short).attempt == 1
    assert wait_for_state(world, long, State.READY).failures == 0
    assert not get_leader(world).machine.failures


def test_killed_worker_is_removed_even_if_the_leader_changes() -> None:
    world, worker = start_with_worker(session_ttl_s=TTL_S)
    task = submit_task(world, ENDLESS)
    wait_for_state(world, task, State.RUNNING)
    world.workers["w1"].kill()
    world.run(1.5 * TTL_S)
    assert worker.id in get_leader(world).raft.config.members
    world.kill(get_leader(world).id)
    assert world.run_until(lambda: is_forgotten(world, worker), 4 * TTL_S)
    replacement = join(world)
    assert wait_for_state(world, task, State.RUNNING).peer == replacement.id


def test_partitioned_worker_is_removed_and_joins_again_under_a_new_id() -> None:
    world, worker = start_with_worker(session_ttl_s=TTL_S)
    with world.fault("partition", "w1"):
        assert world.run_until(lambda: is_forgotten(world, worker), 4 * TTL_S)
    assert join(world).id != worker.id
    assert wait_for_state(world, submit_task(world)).state is State.SUCCEEDED


def test_absent_worker_is_not_removed_while_it_has_a_session() -> None:
    world = start_peers(build_world(session_ttl_s=TTL_S))
    settings_of = world.settings_of
    world.settings_of = lambda peer: replace(settings_of(peer), session_ttl_s=3 * TTL_S)
    worker = join(world)
    leader = get_leader(world)
    world.workers["w1"].kill()
    assert world.run_until(lambda: worker.id not in leader.raft.config.members, 5 * TTL_S)
    assert worker.id not in leader.machine.sessions


def test_connected_worker_without_a_session_is_not_removed() -> None:
    world, worker = start_with_worker(session_ttl_s=TTL_S)
    with world.fault("freeze", "w1"):
        world.run(3 * TTL_S)
        assert worker.id not in get_leader(world).machine.sessions
    assert join(world) is worker


@pytest.mark.parametrize("procedure", ["restore", "recover"])
def test_new_cluster_has_no_workers_and_they_join_it_again(procedure: str) -> None:
    world, worker = start_with_worker(peers=1, session_ttl_s=TTL_S)
    task = submit_task(world, ENDLESS)
    wait_for_state(world, task, State.RUNNING)
    world.fault(procedure, "a")
    assert world.run_until(lambda: world.injected[procedure] == 1, 5.0)
    assert list(running(world, "a").raft.config.members) == ["a"]
    assert world.run_until(lambda: world.running(worker.id) is None, 5.0)
    replacement = join(world)
    assert world.run_until(lambda: is_forgotten(world, worker), 3 * TTL_S)
    assert wait_for_state(world, task, State.RUNNING).peer == replacement.id


def test_attempt_that_may_continue_in_a_partition_stops_on_a_worker() -> None:
    world, worker = start_with_worker(session_ttl_s=TTL_S)
    options = TaskOptions(partition=PartitionOptions("continue", run=True))
    submit_task(world, HandlerBehavior(3.0, 0), options=options)
    assert world.run_until(lambda: bool(world.started_attempts), 1.0)
    world.fault("partition", "w1")
    world.run(8.0)
    assert [start.attempt.on_partition for start in world.started_attempts] == ["stop"]
    assert not worker.island.active
    assert not worker.island.offline_log.episodes
    assert not world.offline_attempts


# --- Rights


@pytest.mark.parametrize(
    "change",
    [ConfChange(NEW_ID, "voter"), ConfChange("w1.00000001", "voter"), ConfChange(NEW_ID, "nonvoter", "host:7000")],
)
def test_operator_cannot_give_a_worker_a_vote_or_an_address(change: ConfChange) -> None:
    world, _ = start_with_worker(peers=1)
    leader = get_leader(world)
    reply = ReplyRecorder()
    leader.membership.change(change, leader.now() + 1.0, reply)
    world.wake(leader.id)
    assert wait_for_reply(world, reply)
    assert get_reason(reply.outcome) == "temporary_peer"


def test_lost_voter_is_replaced_by_a_permanent_nonvoter_but_never_by_a_worker() -> None:
    world = build_world(peers=4, spares=1)
    settings_of = world.settings_of
    world.settings_of = lambda peer: replace(settings_of(peer), replace_voter_after_s=1.0, session_ttl_s=TTL_S)
    start_peers(world)
    world.workers["w1"].start()
    leader = get_leader(world)
    assert world.run_until(lambda: len(leader.machine.sessions) == 4, 5.0)
    lost = min(leader.raft.voters.keys() - {leader.id})
    config = leader.raft.config
    world.kill(lost)
    world.run(5.0)
    assert leader.raft.config == config
    leader.raft.change(ConfChange("d", "nonvoter"))
    assert world.run_until(lambda: "d" in leader.raft.voters, 15.0)


def build_blank(kind: type[msgspec.Struct], **values: Any) -> Any:
    return kind(**({field.name: None for field in msgspec.structs.fields(kind) if field.required} | values))


def test_worker_may_send_only_the_messages_that_executing_tasks_needs() -> None:
    allowed = set()
    for kind in get_args(messages.Message):
        try:
            check_message(NEW_ID, build_blank(kind))
        except MalformedMessageError:
            continue
        allowed.add(kind.__name__)
    replication = {"AppendEntriesReply", "SnapshotReply", "BootstrapStatus", "ReadIndexRequest", "StateHashReport"}
    execution = {"Forward", "Keepalive", "LookupRequest", "BlobRequest", "BlobChunk", "StatusReport", "Ping"}
    telemetry = {"TaskLogCopy", "TaskLogReply", "ProgressReply"}
    assert allowed == replication | execution | telemetry


def list_allowed_commands(named_peer: str) -> set[str]:
    allowed = set()
    for kind in get_args(commands.Command):
        values = {"peer": named_peer, "ttl_ms": 5_000, "info": PeerDescriptor(http="", slots=1, handlers=())}
        command = build_blank(kind, **{name: values[name] for name in values.keys() & set(kind.__struct_fields__)})
        try:
            check_commands(NEW_ID, [command], 5.0)
        except MalformedMessageError:
            continue
        allowed.add(kind.__name__)
    return allowed


def test_worker_may_propose_only_the_commands_of_attempts_and_of_its_own_session() -> None:
    attempts = {"Claim", "WithdrawClaim", "Finish", "StageBatch", "ReportStop", "AppendJournal", "RestoreArchive"}
    handlers = {"SaveCheckpoint", "RejectCheckpoint", "Acquire", "Release", "Withdraw"}
    own = {"OpenSession", "UpdateSession", "CloseSession", "AddBlobs", "ReportBlobs", "ReportErasure"}
    assert list_allowed_commands("a") == attempts | handlers
    assert list_allowed_commands(NEW_ID) == attempts | handlers | own


def test_worker_cannot_open_a_session_that_would_outlast_a_revocation() -> None:
    with pytest.raises(MalformedMessageError):
        check_commands(NEW_ID, [commands.OpenSession(NEW_ID, 1, 3_600_000, PeerDescriptor("", 1, ()))], 5.0)


def test_forbidden_frames_of_a_worker_are_rejected_and_change_nothing() -> None:
    world, worker = start_with_worker()
    leader = get_leader(world)
    term = leader.raft.term
    config = leader.raft.config
    other = get_follower(world).id
    forbidden: list[messages.Message] = [
        messages.RequestVote(term + 1, leader.raft.last_index + 1, term, worker.raft.disk_id),
        messages.AppendEntries(term + 1, 0, 0, 0, 0, 0, []),
        messages.TimeoutNow(term),
        messages.TransferLeader(1, other),
        messages.ConfChangeRequest(1, ConfChange(other, None)),
        messages.ConfChangeRequest(2, ConfChange(worker.id, "voter")),
        messages.Keepalive(1, 1, ("client",)),
    ]
    for peer in world.live_peers():
        for message in forbidden:
            peer.on_frame(worker.id, codec.encode_message(message))
        assert peer.replica.rejected_frames == len(forbidden)
    propose(world, worker.id, Pause("cluster", ""))
    world.run(0.5)
    assert leader.replica.rejected_frames > len(forbidden)
    assert not leader.machine.pauses
    assert (world.leader(), leader.raft.term, leader.raft.config) == (leader, term, config)


def test_worker_cannot_advertise_an_address_or_report_a_rollback() -> None:
    world, worker = start_with_worker()
    leader = get_leader(world)
    hello = worker.hello()
    marks = {leader.id: DiskMark(leader.raft.disk_id, 1 << 40, 1 << 30)}
    assert leader.on_hello(hello) is None
    assert leader.on_hello(replace(hello, address="elsewhere:7000")) is not None
    assert leader.on_hello(replace(hello, marks=marks)) is not None
    assert not leader.raft.rollback.witness
    assert worker.proctor.info is not None
    worker.proctor.describe(replace(worker.proctor.info, http="http://elsewhere:8000"))
    world.run(0.5)
    assert leader.replica.rejected_frames
    assert not leader.machine.sessions[worker.id].info.http


def test_reply_of_a_worker_with_a_higher_term_does_not_depose_the_leader() -> None:
    world, worker = start_with_worker()
    leader = get_leader(world)
    term = leader.raft.term
    replies = (
        messages.AppendEntriesReply(term + 1, False, 0, False, 0, 0, 0),
        messages.SnapshotReply(term + 1, 1, 0, False, 0, 0),
    )
    for reply in replies:
        leader.on_frame(worker.id, codec.encode_message(reply))
    assert (leader.raft.leading, leader.raft.term, leader.replica.rejected_frames) == (True, term, 0)
    leader.on_frame(get_follower(world).id, codec.encode_message(replies[0]))
    assert not leader.raft.leading


# --- Memory


def find_holders(peer: Peer, names: set[str]) -> Iterator[str]:
    """Yield a path from a peer to each object that has one of the names, other than a task or an event."""
    seen = {id(peer)}
    queue: deque[tuple[object, str]] = deque([(peer, "peer")])
    while queue:
        holder, path = queue.popleft()
        children = [("", each) for each in gc.get_referents(holder)]
        if isinstance(holder, FunctionType):
            children = [("closure", cell) for cell in holder.__closure__ or ()]
        elif isinstance(holder, dict):  # The collector omits keys that are strings.
            children = [("", key) for key in holder] + [(str(key)[:30], value) for key, value in holder.items()]
        elif isinstance(holder, msgspec.Struct):
            children += [(name, getattr(holder, name)) for name in holder.__struct_fields__]
        elif isinstance(getattr(holder, "__dict__", None), dict):
            children = [*vars(holder).items(), *children]
        for name, child in children:
            is_simulated = type(child).__module__.startswith("quorate.netsim")
            if isinstance(child, str):
                if any(each in child for each in names):
                    yield f"{path}.{name}: {child}"
            elif not (id(child) in seen or is_simulated or isinstance(child, type | ModuleType | Task | IndexedEvent)):
                seen.add(id(child))
                queue.append((child, f"{path}.{name or type(child).__name__}"))


def run_tasks_with_large_values(world: World) -> None:
    leader = get_leader(world)
    files = world.hosts[leader.id].blobs
    for behavior in (QUICK, HandlerBehavior(0.01, 1), HandlerBehavior(0.01, 0, recalls=1)):
        task = leader.new_id()
        args = attach_blob(behavior.encode(), files, "default", task)
        assert wait_for_reply(world, submit_tasks(world, leader.id, [NewTask(task, HANDLER, args)]))
        wait_for_state(world, task)


@pytest.mark.slow
def test_voters_keep_nothing_of_departed_workers_outside_tasks_and_events() -> None:
    world = start_peers(
        build_world(workers=2, session_ttl_s=TTL_S, large_share=1.0, snapshot_entries=20, keep_entries=1)
    )
    departed: list[Peer] = []
    for generation in range(4):
        departed += [join(world, name) for name in world.workers]
        run_tasks_with_large_values(world)
        commit(world, get_leader(world).id, Pause("peer", departed[-1].id))
        if generation == 1:
            commit(world, get_leader(world).id, StartErasure())
            world.run(1.0)
        world.workers["w1"].stop()
        world.workers["w2"].kill()
        if generation % 2:
            world.fault("transfer")
        world.run(1.0)
    assert list(find_holders(get_leader(world), {departed[-1].id})), "the search must find a worker that is a member"
    assert world.run_until(lambda: all(is_forgotten(world, worker) for worker in departed), 15.0)
    # The log holds the earlier configurations until it is compacted.
    join(world)
    for peer in world.ids * 5:
        reply = submit(world, peer, args=QUICK.encode())
        assert wait_for_reply(world, reply)
        wait_for_state(world, reply.task)
    world.run(3.0)
    names = {worker.id for worker in departed}
    holders = [f"{peer.id}: {path}" for peer in world.live_peers() for path in find_holders(peer, names)]
    assert not holders, "\n".join(holders)

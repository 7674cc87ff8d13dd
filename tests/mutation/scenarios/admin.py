"""What operators ask for, and what a cluster does on its own so that they need not."""

from io import BytesIO

from msgspec.structs import replace

from quorate.consensus.admin.backup import BackupStream, verify_backup
from quorate.consensus.admin.restore import force_new_cluster, restore_from_backup
from quorate.consensus.protocol.commands import Command, Pause, Resume
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.raft.core.identity import DiskIdentity, read_identity
from quorate.consensus.replica.settings import LeadershipSettings
from quorate.consensus.storage.backup_format import BackupState, InvalidBackupError, read
from quorate.netsim.scenario.violation import Violation
from tests.mutation.scenarios.harness import SETUP, ReplyRecorder, ScenarioCluster, require

MIN_TENURE_S = 10.0
DRAIN_CHECK = "a drained peer is empty"
OLD_CLUSTER_CHECK = "the old cluster is shut out"
TRANSFER_CHECK = "the fittest leads"
SLOW_S = 0.4


def _start_with_tenured_leader(seed: int, rules: LeadershipSettings) -> tuple[ScenarioCluster, PeerId]:
    """A leader who may hand on if he has a reason."""
    stage = ScenarioCluster(seed, leadership=rules)
    leader = stage.leader()
    stage.run(rules.min_tenure_s + 1.0)
    require(stage.leader() == leader, SETUP, "leadership changed for no reason")
    return stage, leader


def the_leaders_disk_becomes_slow() -> None:
    """Another leads within seconds, and it stays with him: his disk is well."""
    stage, slow = _start_with_tenured_leader(131, LeadershipSettings(min_tenure_s=MIN_TENURE_S))
    stage.host(slow).disk.added_s.append(SLOW_S)
    stage.run(12.0)
    require(stage.leader() != slow, TRANSFER_CHECK, f"{slow} leads on a disk that takes {SLOW_S} s for each flush")
    term = stage.peer(stage.leader()).raft.term
    stage.run(2 * MIN_TENURE_S)
    require(
        stage.peer(stage.leader()).raft.term == term, TRANSFER_CHECK, "leadership went on although nothing was wrong"
    )
    stage.host(slow).disk.added_s.clear()
    stage.finish()


def the_leaders_loop_is_starved() -> None:
    """Its turns come late, yet not so late that the others would elect another."""
    stage, slow = _start_with_tenured_leader(132, LeadershipSettings(min_tenure_s=MIN_TENURE_S))
    stage.host(slow).step_delays_s.append(SLOW_S)
    stage.run(15.0)
    require(stage.leader() != slow, TRANSFER_CHECK, f"{slow} leads though each of its turns comes {SLOW_S} s late")
    stage.host(slow).step_delays_s.clear()
    stage.finish()


def whoever_leads_gets_a_slow_disk() -> None:
    """Leadership does not flap, whatever the disks do."""
    stage, _ = _start_with_tenured_leader(133, LeadershipSettings(min_tenure_s=MIN_TENURE_S))
    first = stage.peer(stage.leader()).raft.term
    turns = 10
    for _ in range(turns):
        disk = stage.host(stage.leader()).disk
        disk.added_s.append(SLOW_S)
        stage.run(MIN_TENURE_S * 0.7)
        disk.added_s.clear()
    changes = stage.peer(stage.leader()).raft.term - first
    most = turns * 0.7 + 1
    require(0 < changes <= most, "leadership rests", f"{changes} leaders followed each other, at most {most:g} may")
    stage.finish()


def a_region_is_preferred() -> None:
    """Its peer leads, and again after it was away; not before it has been well for a while."""
    stage, _ = _start_with_tenured_leader(134, LeadershipSettings(min_tenure_s=MIN_TENURE_S, regions=("west",)))
    wanted = stage.others(stage.leader())[0]
    info = replace(stage.world.info, region="west")
    stage.peer(wanted).describe(info)
    for _ in range(2):
        stage.run(2 * MIN_TENURE_S + 5.0)
        require(
            stage.leader() == wanted, TRANSFER_CHECK, f"{stage.leader()} leads, not {wanted} of the preferred region"
        )
        stage.world.kill(wanted)
        stage.run(3.0)
        stage.world.start(wanted).describe(info)
    stage.finish()


def somebody_wants_another_leader() -> None:
    """Asked through a follower; when it is answered, that one leads. One that cannot take over is refused."""
    stage = ScenarioCluster(135)
    leader = stage.leader()
    through, wanted = stage.others(leader)
    asked = _transfer(stage, through, wanted)
    stage.run_until(asked.answered, 5.0, "the transfer is answered")
    led = stage.peer(through).raft.leader
    require(asked.done and led == wanted, "done means done", f"answered {asked.outcome}, and {led} leads")
    with stage.partition(leader):
        stage.run_until(lambda: leader not in stage.peer(wanted).raft.connected_peers(), 10.0, "the cut is noticed")
        refused = _transfer(stage, through, leader)
        stage.run_until(refused.answered, 5.0, "the transfer is answered")
        require(refused.rejected, "done means done", f"{leader} is cut off, and the answer was {refused.outcome}")
    stage.finish()


def _transfer(stage: ScenarioCluster, through: PeerId, to: PeerId) -> ReplyRecorder:
    asked, peer = ReplyRecorder(), stage.peer(through)
    peer.transfers.request(to, peer.now() + 10.0, asked)
    stage.world.wake(through)
    return asked


def a_leader_is_drained() -> None:
    """It hands on leadership, ends what it can, gives back the rest, and takes on nothing until it is resumed, though
    it is killed and started meanwhile.
    """
    stage = ScenarioCluster(136)
    drained = stage.leader()
    other = stage.others(drained)[0]
    long_work = [replace(stage.new_task(drained), args=b'{"run_s":60.0,"failures":0}') for _ in range(9)]
    stage.submit(drained, long_work)
    stage.run_until(lambda: stage.peer(drained).attempts.held > 0, 5.0, "it runs something")
    _call(stage, other, Pause("peer", drained, "a new disk", drain_ms=3_000))
    stage.run_until(lambda: _peer_state(stage, other, drained) == "drained", 10.0, f"{drained} is drained")
    require(stage.leader() != drained, DRAIN_CHECK, f"{drained} leads")
    stage.world.kill(drained)
    stage.world.start(drained)
    stage.submit(drained, [stage.new_task(drained) for _ in range(50)])
    for _ in range(40):
        stage.run(0.25)
        require(stage.peer(drained).attempts.held == 0, DRAIN_CHECK, f"{drained} runs something")
        require(stage.leader() != drained, DRAIN_CHECK, f"{drained} leads")
    _call(stage, other, Resume("peer", drained))
    stage.run_until(lambda: _peer_state(stage, other, drained) == "serving", 5.0, f"{drained} takes on tasks again")
    stage.submit(drained, [stage.new_task(drained) for _ in range(50)])
    stage.run_until(lambda: stage.peer(drained).attempts.held > 0, 10.0, "it runs something again")
    stage.finish()


def _peer_state(stage: ScenarioCluster, seen_by: PeerId, peer: PeerId) -> str:
    return next(member.duty for member in stage.peer(seen_by).status().members if member.id == peer)


def _call(stage: ScenarioCluster, through: PeerId, command: Command) -> None:
    asked, peer = ReplyRecorder(), stage.peer(through)
    peer.propose(command, peer.now() + 10.0, asked)
    stage.world.wake(through)
    stage.run_until(asked.answered, 5.0, "the command is answered")
    require(asked.done, SETUP, f"answered {asked.outcome}")


def a_copy_is_read_slowly() -> None:
    """It has all that was acknowledged before, though newer snapshots have come meanwhile."""
    stage = ScenarioCluster(137, snapshot_entries=20, keep_entries=5)
    peer_id = stage.others(stage.leader())[0]
    before = stage.write(peer_id, 40)
    copies: list[BackupStream | None] = []
    stage.run_until(lambda: not stage.peer(peer_id).raft.unapplied, 5.0, "all of it is applied")
    stage.peer(peer_id).backups.request(stage.peer(peer_id).now() + 10.0, copies.append)
    stage.world.wake(peer_id)
    stage.run_until(lambda: bool(copies), 11.0, "the copy is ready")
    copy = copies[0]
    assert copy is not None
    pieces = copy.chunks()
    read = [next(pieces), next(pieces)]
    stage.write(peer_id, 80)
    stage.run(2.0)
    try:
        found = verify_backup(BytesIO(b"".join([*read, *pieces])))
    except (OSError, InvalidBackupError) as error:
        raise Violation("a copy is whole", f"it was taken away while it was read: {error}") from error
    lost = [task for task in before if task not in found.machine.tasks]
    require(not lost, "a copy is whole", f"{len(lost)} tasks are missing that were acknowledged before")
    copy.close()
    stage.finish()


def a_majority_is_lost_for_ever() -> None:
    """The survivor goes on with all it holds, the others return on new disks; an old one that comes back with its old
    disk is talked to by nobody.
    """
    stage = ScenarioCluster(138)
    survivor = stage.leader()
    gone, returns = stage.others(survivor)
    kept = stage.write(survivor, 20)
    stage.run(1.0)
    for peer in stage.ids:
        stage.world.kill(peer)
    disk = stage.host(survivor).disk
    identity = read_identity(disk, "sim", survivor)
    assert identity is not None
    for batch in force_new_cluster(disk, identity, "0" * 32):
        disk.apply_offline(batch)
    old_files = dict(stage.host(returns).disk.files)
    stage.world.start(survivor)
    stage.run_until(lambda: stage.has_session(survivor), 10.0, f"{survivor} works alone")
    lost = [task for task in kept if stage.find(survivor, task) is None]
    require(not lost, "a survivor keeps what it holds", f"{len(lost)} tasks are lost")
    stage.world.start(returns)
    stage.run(5.0)
    require(not stage.has_session(returns), OLD_CLUSTER_CHECK, f"{returns} works with the new cluster, on its old disk")
    require(
        old_files.keys() <= stage.host(returns).disk.files.keys(),
        OLD_CLUSTER_CHECK,
        f"the old disk of {returns} changed",
    )
    for peer in (returns, gone):
        stage.world.kill(peer)
        stage.world.wipe(peer)
        stage.world.start(peer)
    stage.run_until(
        lambda: all(stage.peer(survivor).raft.is_voter(peer) for peer in stage.ids), 30.0, "all of them vote"
    )
    stage.finish()


def a_copy_begins_a_new_cluster() -> None:
    """One peer begins with it, the others join with empty disks; all is there, and works on."""
    stage = ScenarioCluster(139)
    leader = stage.leader()
    before = stage.write(leader, 30)
    copies: list[BackupStream | None] = []
    stage.peer(leader).backups.request(stage.peer(leader).now() + 10.0, copies.append)
    stage.world.wake(leader)
    stage.run_until(lambda: bool(copies), 11.0, "the copy is ready")
    assert copies[0] is not None
    file = b"".join(copies[0].chunks())
    header = verify_backup(BytesIO(file)).snapshot
    state = [part.data for part in read(BytesIO(file)) if isinstance(part, BackupState)]
    for peer in stage.ids:
        stage.world.kill(peer)
        stage.world.wipe(peer)
    first = stage.ids[0]
    identity = DiskIdentity("sim", first, "d" * 32, 1 << 47, "", {}, "", 0, 0)
    for batch in restore_from_backup(header, state, identity, stage.ids, "0" * 32):
        stage.host(first).disk.apply_offline(batch)
    for peer in stage.ids:
        stage.world.start(peer)
    stage.run_until(lambda: all(stage.has_session(peer) for peer in stage.ids), 30.0, "all of them work")
    lost = [task for task in before if stage.find(stage.ids[1], task) is None]
    require(not lost, "a copy is whole", f"{len(lost)} tasks are missing in the new cluster")
    stage.finish()

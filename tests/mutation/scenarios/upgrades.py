"""Scenarios for clusters that run mixed versions of Quorate."""

from collections.abc import Iterator
from contextlib import contextmanager, suppress

from quorate.consensus.compatibility.startup import IncompatibleDataDirError
from quorate.consensus.protocol import levels
from quorate.consensus.protocol.commands import Cancel, Command, Refused, RevokeJoinToken
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.replica.settings import PeerSettings
from quorate.netsim.world.world import World
from quorate.scheduling.model.task import TaskId
from tests.mutation.patch import Patch
from tests.mutation.scenarios.harness import ReplyRecorder, ScenarioCluster, require

NEW_COMMAND = RevokeJoinToken("absent")
"""A command that older versions of Quorate do not know. It is harmless, because the token to revoke does not exist."""
FEATURE_LEVEL_CHECK = "feature_level"
TRIAL_LEVEL = 2


@contextmanager
def _trial_level() -> Iterator[None]:
    """Pretend that a second feature level has introduced `NEW_COMMAND`."""
    codec = levels.LevelCodec({TRIAL_LEVEL: levels.FeatureLevel((type(NEW_COMMAND),))})
    with Patch() as patch:
        patch.setattr(levels, "encode", codec.encode_command)
        yield


@_trial_level()
def one_voter_runs_previous_version() -> None:
    """Run one voter on the previous version of Quorate.

    Until that voter is upgraded, the cluster must reject new command types, keep the old behaviour on all replicas, and
    refuse to raise its feature level (the cluster-wide version that enables new features). After the feature level is
    raised, a peer with the previous version must be unable to rejoin.
    """
    cluster = ScenarioCluster(75)
    older, other, *_ = cluster.ids
    for peer in cluster.others(older):
        _install(cluster, peer, TRIAL_LEVEL)
    for peer in cluster.ids:
        _require_rejection(cluster, peer, "feature_level")
    dependency, _ = cluster.write(older, 2)
    _submit_after_cancelled(cluster, other, dependency)
    reply = _raise_level(cluster, other)
    require(
        _reason(reply) == "voter_too_old",
        FEATURE_LEVEL_CHECK,
        f"raising the level before {older} was upgraded returned {reply.outcome}",
    )

    _install(cluster, older, TRIAL_LEVEL)
    cluster.run(2.0)
    _require_rejection(cluster, older, "feature_level")  # Upgrading the last peer does not raise the level.
    reply = _raise_level(cluster, other)
    require(reply.done, FEATURE_LEVEL_CHECK, f"raising the level after all upgrades returned {reply.outcome}")
    cluster.run_until(
        lambda: {cluster.peer(peer).machine.level for peer in cluster.ids} == {TRIAL_LEVEL},
        5.0,
        "all peers have the new feature level",
    )
    _require_rejection(cluster, older, "unknown_join_token")

    cluster.world.install(older, TRIAL_LEVEL - 1)
    with suppress(IncompatibleDataDirError):  # Unless its disk records the new level, the handshake rejects it.
        cluster.world.start(older)
    cluster.write(other, 3)
    cluster.run(2.0)
    require(
        not cluster.has_session(older),
        FEATURE_LEVEL_CHECK,
        f"{older} joined although it does not support the feature level",
    )
    _install(cluster, older, TRIAL_LEVEL)
    cluster.finish()


@_trial_level()
def new_command_reaches_starting_peers() -> None:
    """Send a command of the newest feature level to peers that do not know the cluster's level yet.

    This is the case while a new cluster bootstraps, and while a restarted peer replays its log.
    """
    world = World(76, 3)
    world.settings_of = lambda peer: PeerSettings(me=peer, voters=world.ids, cluster="sim", levels=(1, TRIAL_LEVEL))
    for phase in ("a new cluster", "a restarted cluster"):
        replies = [ReplyRecorder() for _ in world.ids]
        for peer_id, reply in zip(world.ids, replies, strict=True):
            world.start(peer_id)
            peer = world.running(peer_id)
            assert peer is not None
            peer.propose(NEW_COMMAND, peer.now() + 15.0, reply)
        world.run(15.0)
        reasons = {_reason(reply) for reply in replies}
        require(reasons == {"unknown_join_token"}, FEATURE_LEVEL_CHECK, f"{phase} answered with {sorted(reasons)}")
        for peer_id in world.ids:
            world.kill(peer_id)


def _install(cluster: ScenarioCluster, peer: PeerId, newest_level: int) -> None:
    cluster.world.install(peer, newest_level)
    cluster.world.start(peer)
    cluster.run_until(lambda: cluster.has_session(peer), 15.0, f"{peer} has a session again")


def _submit_after_cancelled(cluster: ScenarioCluster, peer: PeerId, dependency: TaskId) -> None:
    """Submit a task that fails because its dependency was cancelled.

    Peers must record this failure identically, whichever version of Quorate they run.
    """
    require(
        _call(cluster, peer, Cancel(dependency, "enough")).done,
        FEATURE_LEVEL_CHECK,
        f"{dependency} could not be cancelled",
    )
    late = cluster.submit(peer, [cluster.new_task(peer, after=[dependency])])
    cluster.run_until(late.answered, 10.0, "a request is answered")
    cluster.run_until(lambda: cluster.ended_everywhere(late.task), 5.0, "the task has failed on every peer")


def _require_rejection(cluster: ScenarioCluster, peer: PeerId, reason: str) -> None:
    reply = _call(cluster, peer, NEW_COMMAND)
    require(
        _reason(reply) == reason,
        FEATURE_LEVEL_CHECK,
        f"expected rejection {reason} from {peer}, got {reply.outcome}",
    )


def _call(cluster: ScenarioCluster, peer: PeerId, command: Command) -> ReplyRecorder:
    reply = ReplyRecorder()
    cluster.peer(peer).propose(command, cluster.peer(peer).now() + 5.0, reply)
    cluster.world.wake(peer)
    cluster.run_until(reply.answered, 10.0, "a command is answered")
    return reply


def _raise_level(cluster: ScenarioCluster, peer: PeerId) -> ReplyRecorder:
    reply = ReplyRecorder()
    cluster.peer(peer).upgrades.raise_level(TRIAL_LEVEL, cluster.peer(peer).now() + 5.0, reply)
    cluster.world.wake(peer)
    cluster.run_until(reply.answered, 10.0, "raising the level is answered")
    return reply


def _reason(reply: ReplyRecorder) -> str:
    return reply.outcome.reason if isinstance(reply.outcome, Refused) else ""

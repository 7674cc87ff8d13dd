"""Moments in which the peers of a cluster have different versions of Quorate."""

from quorate.consensus.protocol.commands import Cancel, Command, Refused, RevokeJoinToken
from quorate.consensus.protocol.levels import NEWEST
from quorate.consensus.protocol.ports import PeerId
from quorate.scheduling.model.task import TaskId
from tests.mutation.scenarios.harness import ReplyRecorder, ScenarioCluster, require

NEW_COMMAND = RevokeJoinToken("nobody")
"""Older versions do not know it; the state has nothing to revoke and says so."""
FEATURE_LEVEL_CHECK = "what is new waits for all versions"


def one_voter_has_the_version_before() -> None:
    """What is new is refused, what is done otherwise is done as before, and tasks run, on all three; an operator cannot
    raise the level before that peer is upgraded. Afterwards the version before is turned away, and the others go on.
    """
    stage = ScenarioCluster(75, raises_level=False)
    older, other, *_ = stage.ids
    _install(stage, older, NEWEST - 1)
    for peer in stage.ids:
        _require_rejection(stage, peer, "feature_level")
    gone, _ = stage.write(older, 2)
    _submit_after_cancelled(stage, other, gone)
    told = _raise_level(stage, other)
    require(
        _reason(told) == "voter_too_old",
        FEATURE_LEVEL_CHECK,
        f"with {older} still older, raising the level gave {told.outcome}",
    )

    _install(stage, older, NEWEST)
    told = _raise_level(stage, other)
    require(told.done, FEATURE_LEVEL_CHECK, f"all are upgraded, and raising the level gave {told.outcome}")
    stage.run_until(
        lambda: {stage.peer(peer).machine.level for peer in stage.ids} == {NEWEST}, 5.0, "all know the level"
    )
    _require_rejection(stage, older, "no_invitation")

    stage.world.install(older, NEWEST - 1)
    stage.world.start(older)
    stage.write(other, 3)
    stage.run(2.0)
    require(
        not stage.has_session(older), FEATURE_LEVEL_CHECK, f"{older} is too old for the cluster and takes part in it"
    )
    _install(stage, older, NEWEST)
    stage.finish()


def _install(stage: ScenarioCluster, peer: PeerId, newest_level: int) -> None:
    stage.world.install(peer, newest_level)
    stage.world.start(peer)
    stage.run_until(lambda: stage.has_session(peer), 15.0, f"{peer} is back")


def _submit_after_cancelled(stage: ScenarioCluster, peer: PeerId, gone: TaskId) -> None:
    """What waits for a task that was cancelled fails at once, and versions leave it behind in different ways."""
    require(_call(stage, peer, Cancel(gone, "enough")).done, FEATURE_LEVEL_CHECK, f"{gone} could not be cancelled")
    late = stage.submit(peer, [stage.new_task(peer, after=[gone])])
    stage.run_until(late.answered, 10.0, "a request is answered")
    stage.run_until(lambda: stage.ended_everywhere(late.task), 5.0, "the task has failed on every peer")


def _require_rejection(stage: ScenarioCluster, peer: PeerId, reason: str) -> None:
    asked = _call(stage, peer, NEW_COMMAND)
    require(
        _reason(asked) == reason,
        FEATURE_LEVEL_CHECK,
        f"expected that {peer} refuses it as {reason}, got {asked.outcome}",
    )


def _call(stage: ScenarioCluster, peer: PeerId, command: Command) -> ReplyRecorder:
    asked = ReplyRecorder()
    stage.peer(peer).propose(command, stage.peer(peer).now() + 5.0, asked)
    stage.world.wake(peer)
    stage.run_until(asked.answered, 10.0, "a command is answered")
    return asked


def _raise_level(stage: ScenarioCluster, peer: PeerId) -> ReplyRecorder:
    asked = ReplyRecorder()
    stage.peer(peer).upgrades.raise_level(NEWEST, stage.peer(peer).now() + 5.0, asked)
    stage.world.wake(peer)
    stage.run_until(asked.answered, 10.0, "raising the level is answered")
    return asked


def _reason(asked: ReplyRecorder) -> str:
    return asked.outcome.reason if isinstance(asked.outcome, Refused) else ""

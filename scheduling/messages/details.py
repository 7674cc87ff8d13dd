"""The English wording of the task errors, timeline details and other messages that the state machine stores.

A code has the form `subject.event`, and must not also be the code of a rejection.
"""

from collections.abc import Mapping
from typing import Final

MESSAGES: Final[Mapping[str, str]] = {
    "attempt.from_checkpoint": "from checkpoint {number}",
    "attempt.offline": "ended offline at {time}",
    "attempt.offline_at_unknown_time": "ended offline at an unknown time",
    "attempt.overdue": "attempt {attempt} exceeded its timeout of {timeout_ms} ms and the grace period",
    "attempt.staged_rejection": "a staged {kind} was rejected",
    "attempt.timed_out": "the attempt timed out",
    "barrier.ended": "ended by an operator",
    "barrier.ended_by": "ended by {principal}",
    "barrier.party_lost": "{party} lost its session",
    "barrier.party_withdrew": "{party} withdrew",
    "barrier.timed_out": "{present} of {parties} parties arrived before the timeout",
    "checkpoint.chosen": "the next attempt resumes from checkpoint {number}",
    "checkpoint.invalid": "{number}: {reason}",
    "conflict.cancelled": "cannot merge because the task was cancelled",
    "conflict.helper_ended": "{phase} task {task} {state}",
    "conflict.helper_purged": "{phase} task {task} was purged",
    "conflict.kept": "the cluster's result was kept",
    "conflict.manual": "the conflict policy requires manual resolution",
    "conflict.no_compensation": "the task has no compensation",
    "conflict.no_merge_handler": "the task was purged or has no merge handler",
    "conflict.purged": "the task ended and was purged",
    "dependency.cancelled": "dependency {task} was cancelled",
    "dependency.failed": "dependency {task} has failed",
    "lock.other_request": "the owner has another request for {name!r}",
    "lock.overdue": "the hold time limit was reached",
    "lock.timed_out": "the wait timed out",
    "peer.left": "peer {peer} left",
    "peer.lost": "peer {peer} was lost",
    "peer.lost_repeatedly": "peer {peer} was lost; {count} peers have failed while running this task",
    "peer.lost_with_others": "peer {peer} was lost together with other peers",
    "peer.several_lost": "several peers were lost together",
    "rollout.failing": "{failed} of {total} attempts with {variant} failed",
    "rollout.share": "{variant} for {percent} %",
    "rollout.share_of_namespaces": "{variant} for {percent} % of {namespaces}",
    "rollout.share_of_namespaces_on_peers": "{variant} for {percent} % of {namespaces} on {peers}",
    "rollout.share_on_peers": "{variant} for {percent} % on {peers}",
    "schedule.clock_set_back": "the clock was set back, and the occurrences until {until} have already run",
    "task.cancelled": "the task was cancelled",
    "task.failed": "the task failed",
    "task.parked": "{strategy}: {error}",
    "task.signals_not_read": (
        "the run {run} was started for these signals and ended without reading any; retry this run to read them"
    ),
    "task.snoozed_too_often": "the task reached the limit of {limit} snoozes",
    "task.total_timeout": "the task did not finish within {timeout_ms} ms of submission",
    "task.workflow_as_failure_handler": "a failure handler cannot be a workflow",
    "text": "{text}",
    "throttle.deadlock": (
        "{handler} can never start, because every workflow that holds the throttle {key!r} waits for it, directly or "
        "through other tasks; give the call another throttle key, or do not wait for it"
    ),
    "throttle.deadlock_of_dependency": (
        "{handler} can never start, because every workflow that holds the throttle of a dependency waits for it, "
        "directly or through other tasks; give the call another throttle key, or do not wait for it"
    ),
    "vote.tally": "{yes} for, {no} against, {abstained} abstained, of {total}",
    "vote.tally_below_quorum": "{yes} for, {no} against, {abstained} abstained, of {total}; the quorum is {quorum}",
    "vote.vetoed": "vetoed by {voter}",
}

"""Check that the shards of a live run forward requests to each other and fail independently."""

from collections.abc import Mapping, Sequence

import msgspec

from quorate.netsim.live.checks.evidence import DONE, SUBMIT, Evidence
from quorate.netsim.live.checks.guarantees import Findings, LiveCheckResult, run_check


class ShardOutage(msgspec.Struct, frozen=True):
    """The loss of a whole shard. Times are monotonic nanoseconds."""

    shard: str
    started_ns: int
    restarted_ns: int
    """The time at which the peers were restarted or resumed."""
    ended_ns: int
    """The time at which the peers were ready again."""


class ShardedEvidence(msgspec.Struct, frozen=True):
    """The peers and the evidence of each shard, by shard name, and the outages of whole shards."""

    peers: Mapping[str, Sequence[str]]
    shards: Mapping[str, Evidence]
    outages: Sequence[ShardOutage]


def requests_are_forwarded(run: ShardedEvidence) -> Findings:
    """Check that every shard served requests that entered through a peer of another shard."""
    for shard, evidence in run.shards.items():
        outcomes = [request.outcome for request in evidence.requests if request.via not in run.peers[shard]]
        yield from [None] * outcomes.count(DONE)
        if outcomes and DONE not in outcomes:
            yield f"none of {len(outcomes)} requests for {shard} succeeded through a peer of another shard"


def shards_fail_independently(run: ShardedEvidence) -> Findings:
    """Check that an outage causes no failed request, no lost attempt and no standstill in any other shard."""
    for outage in run.outages:
        for shard, evidence in run.shards.items():
            if shard != outage.shard:
                for problem in _find_errors(evidence, outage, run.peers[outage.shard]):
                    yield problem and f"{shard}, during the outage of {outage.shard}: {problem}"


def _find_errors(evidence: Evidence, outage: ShardOutage, lost_peers: Sequence[str]) -> Findings:
    for request in evidence.requests:
        if (
            request.via not in lost_peers
            and request.ended_ns > outage.started_ns
            and request.invoked_ns < outage.ended_ns
        ):
            # A 409 is the correct response to a request to change a task that has already finished.
            is_served = request.outcome == DONE or (request.action != SUBMIT and request.status == 409)
            yield None if is_served else f"{request.action} of key {request.key} via {request.via}: {request.error}"
    tasks = {task.id: task for held in evidence.tasks.values() for task in held.values()}
    runs = [run for run in evidence.effects or () if outage.started_ns < run.at_ns < outage.ended_ns and not run.label]
    for run in runs:
        task = tasks.get(run.task)
        # The workload makes some attempts fail and cancels some tasks. Every other attempt must commit its result.
        is_expected = run.outcome == "failed" or (
            task is not None and (task.state == "cancelled" or task.fence == run.fence)
        )
        yield None if is_expected else f"attempt {run.attempt} of task {run.task} on {run.peer} was lost"
    started = {run.task for run in evidence.effects or () if run.at_ns < outage.restarted_ns}
    halfway_ns = (outage.started_ns + outage.restarted_ns) // 2
    for request in evidence.requests:
        task = tasks.get(request.task)
        if request.action == SUBMIT and outage.started_ns < request.ended_ns < halfway_ns and task and task.attempt:
            is_expected = task.id in started or task.state == "cancelled"
            yield None if is_expected else f"task {task.id} did not start until the lost shard was back"


SHARD_CHECKS = {
    requests_are_forwarded: "routing: any peer accepts a request for any shard",
    shards_fail_independently: "isolation: losing a whole shard causes no error in the other shards",
}


def run_shard_checks(run: ShardedEvidence) -> list[LiveCheckResult]:
    """Run the checks that involve more than one shard."""
    return [run_check(check, guarantee, run) for check, guarantee in SHARD_CHECKS.items()]


def merge_results(results: Mapping[str, Sequence[LiveCheckResult]]) -> list[LiveCheckResult]:
    """Combine the shards' results of the same checks into one result per check. Each violation names its shard."""
    return [
        LiveCheckResult(
            parts[0].check,
            parts[0].guarantee,
            sum(part.examined or 0 for part in parts),
            [f"{shard}: {text}" for shard, part in zip(results, parts, strict=True) for text in part.violations],
        )
        for parts in zip(*results.values(), strict=True)
    ]

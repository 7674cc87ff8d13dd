"""Tests of the checks that the chaos test of several shards adds."""

import pytest
from msgspec.structs import replace

from quorate.netsim.live.evidence import Evidence, HandlerRun, RecordedRequest
from tests.netsim.live.sample_evidence import effect, recorded_request, task
from tests.netsim.live.shards import ShardedEvidence, ShardOutage, run_shard_checks

OUTAGE = ShardOutage("lost", started_ns=100, restarted_ns=800, ended_ns=1_000)
SUBMISSION = recorded_request(0, "submit", "k1", 200, task="t1")
FORWARDED = recorded_request(1, "get", "k1", 1_100, task="t1", via="x")
RUN = replace(effect(1), at_ns=300, ended_ns=400, outcome="succeeded")


def find_violations(*requests: RecordedRequest, run: HandlerRun = RUN) -> dict[str, list[str]]:
    """Check a shard with the peer `a` while the shard with the peer `x` is down."""
    healthy = Evidence(requests=[SUBMISSION, *requests], tasks={"a": {"t1": task(1)}}, effects=[run])
    lost = Evidence(requests=[recorded_request(0, "submit", "k9", 200, "unknown", via="x")], tasks={}, effects=[])
    evidence = ShardedEvidence({"healthy": ("a",), "lost": ("x",)}, {"healthy": healthy, "lost": lost}, [OUTAGE])
    return {result.check: result.violations for result in run_shard_checks(evidence) if result.violations}


def test_errors_that_do_not_show_a_dependency_between_shards_are_accepted() -> None:
    assert not find_violations(
        FORWARDED,
        recorded_request(2, "submit", "k2", 200, "refused", via="x"),
        recorded_request(3, "submit", "k3", 1_100, "unknown"),
        recorded_request(4, "cancel", "k1", 500, "refused", status=409),
    )


@pytest.mark.parametrize("outcome", ["refused", "unknown"])
@pytest.mark.parametrize("at", [98, 500, 900])
def test_failed_request_in_another_shard_is_a_violation(outcome: str, at: int) -> None:
    (violation,) = find_violations(recorded_request(2, "get", "k1", at, outcome))["shards_fail_independently"]
    assert violation.startswith("healthy, during the outage of lost: get of key k1 via a")


@pytest.mark.parametrize(
    ("run", "expected"), [(replace(RUN, fence=0), "was lost"), (replace(RUN, at_ns=900), "did not start")]
)
def test_disturbed_task_in_another_shard_is_a_violation(run: HandlerRun, expected: str) -> None:
    (violation,) = find_violations(run=run)["shards_fail_independently"]
    assert expected in violation


def test_shard_that_serves_no_forwarded_request_is_a_violation() -> None:
    assert set(find_violations(replace(FORWARDED, outcome="refused", status=503))) == {"requests_are_forwarded"}

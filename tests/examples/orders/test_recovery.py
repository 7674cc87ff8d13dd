"""Tests for how the demo checks that the cluster recovered from each fault and that no peer logged an error."""

import msgspec
import pytest

from examples.orders.checks.recovery import check_recovery, logs_clean
from examples.orders.demo.incidents import Incident
from examples.orders.order import Step
from examples.orders.shop.attempts import AttemptStart

KILL = Incident("killed", "a", running=9, failover_s=1.1, rejoin_s=0.8, returned_ns=5_000_000_000, pids=(1,), at_ns=0)
FREEZE = Incident("frozen", "b", running=7, failover_s=0.1, rejoin_s=0.2, returned_ns=9_000_000_000, pids=(2,), at_ns=0)
WORKED = [
    AttemptStart(20_000_000_000, 0, "a", 11, Step.PAY, "1", 1, 1),
    AttemptStart(20_000_000_000, 0, "b", 12, Step.PAY, "2", 1, 2),
]


def failed(incidents: list[Incident], attempt_starts: list[AttemptStart]) -> set[str]:
    return {finding.name for finding in check_recovery(incidents, attempt_starts) if not finding.ok}


def test_all_recovery_checks_pass_when_cluster_recovered_from_every_fault() -> None:
    assert failed([KILL, FREEZE], WORKED) == set()


def test_recovery_check_needs_only_one_of_the_killed_peers_to_have_been_busy() -> None:
    assert failed([msgspec.structs.replace(KILL, running=2), KILL, FREEZE], WORKED) == set()


@pytest.mark.parametrize(
    ("incidents", "attempt_starts", "seen"),
    [
        ([msgspec.structs.replace(KILL, running=4), FREEZE], WORKED, {"kill interrupted work"}),
        ([KILL, msgspec.structs.replace(FREEZE, running=4)], WORKED, {"freeze interrupted work"}),
        ([msgspec.structs.replace(KILL, failover_s=2.1), FREEZE], WORKED, {"leader failover time"}),
        ([msgspec.structs.replace(KILL, failover_s=None), FREEZE], WORKED, {"leader failover time"}),
        ([msgspec.structs.replace(KILL, failover_s=2.1), KILL, FREEZE], WORKED, {"leader failover time"}),
        ([msgspec.structs.replace(KILL, rejoin_s=None), FREEZE], WORKED, {"killed peer rejoined"}),
        ([KILL, FREEZE], WORKED[1:], {"killed peer rejoined"}),
        ([KILL, FREEZE], WORKED[:1], {"frozen peer rejoined"}),
        ([KILL], WORKED, {"freeze interrupted work", "frozen peer rejoined"}),
    ],
)
def test_incomplete_recovery_fails_expected_checks(
    incidents: list[Incident], attempt_starts: list[AttemptStart], seen: set[str]
) -> None:
    assert failed(incidents, attempt_starts) == seen


def test_peer_does_not_count_as_rejoined_if_it_ran_no_task_after_the_fault() -> None:
    early = [msgspec.structs.replace(start, at_ns=1) for start in WORKED]
    assert failed([KILL, FREEZE], early) == {"killed peer rejoined", "frozen peer rejoined"}


CALM = [
    "2026-11-20 22:39:49 [info     ] started                        peer=a state=fresh",
    "2026-11-20 22:39:50 [warning  ] transport.unreachable          peer=b why='ConnectionRefusedError: refused'",
]


def test_log_check_tolerates_warnings_about_unreachable_peers() -> None:
    assert logs_clean({"gateway": [], "a": CALM}).ok


@pytest.mark.parametrize(
    "line",
    [
        "2026-11-20 22:39:51 [error    ] step_failed                    hint='this is a bug in Quorate'",
        "2026-11-20T22:39:51.123Z [critical ] disk_failed",
        "Traceback (most recent call last):",
        "Error: unexpected failure",
        "KeyError: 'a'",
    ],
)
def test_log_check_fails_and_quotes_the_error_when_a_peer_logged_one(line: str) -> None:
    finding = logs_clean({"gateway": [line], "a": CALM})
    assert not finding.ok
    assert line in finding.detail


def test_log_check_tolerates_failed_attempts_but_not_a_later_error() -> None:
    failed = [
        "2026-11-20T22:39:51.123456Z [error    ] Attempt 1 of shop.charge failed: GatewayError [quorate.worker]",
        "Traceback (most recent call last):",
        "",
        "GatewayError: unavailable",
    ]
    assert logs_clean({"a": [*CALM, *failed]}).ok
    assert not logs_clean({"a": [*failed, "2026-11-20T22:39:52.123456Z [error    ] step_failed"]}).ok


def test_log_check_fails_when_a_peer_log_is_empty() -> None:
    assert not logs_clean({"gateway": [], "a": CALM, "b": []}).ok

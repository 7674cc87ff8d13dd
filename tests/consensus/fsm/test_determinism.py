"""The same entries give the same state, events and answers on every peer, for ever."""

import os
import subprocess
import sys
from collections import Counter
from hashlib import blake2b
from pathlib import Path

import msgspec
import pytest

from quorate.consensus.fsm import ApplyResult, StateMachine
from quorate.consensus.protocol.commands import Refused
from quorate.consensus.protocol.events import TaskEvent
from quorate.scheduling.model.lifecycle import TRANSITIONS, is_valid_transition
from quorate.scheduling.model.task import State, TaskId
from tests.consensus.fsm.harness import check_invariants, copy_of
from tests.consensus.fsm.traffic.generator import Traffic

ROOT = Path(__file__).resolve().parents[3]
SEEDS = range(16)


def traffic(seed: int, steps: int = 400) -> Traffic:
    made = Traffic(seed)
    for _ in range(steps):
        made.step()
    return made


def encode_result(change: ApplyResult) -> bytes:
    return msgspec.msgpack.encode([change.events, change.results, change.ended], order="deterministic")


@pytest.mark.parametrize("seed", SEEDS)
def test_a_machine_that_joins_by_snapshot_is_told_apart_by_nothing(seed: int) -> None:
    made = Traffic(seed)
    other = StateMachine()
    for step in range(400):
        made.step()
        log = made.log
        change = other.apply(step + 1, 1, log.entries[-1])
        assert encode_result(change) == encode_result(log.changes[-1])
        if step % 40 == 0:
            check_invariants(log.machine)
            other = copy_of(log.machine, 300 + step)
    assert other.dump() == made.log.machine.dump()
    assert other.state_hash == made.log.machine.state_hash
    assert other.next_due() == made.log.machine.next_due()


@pytest.mark.parametrize("seed", SEEDS)
def test_every_event_of_any_run_follows_the_transition_table(seed: int) -> None:
    states: dict[TaskId, State] = {}
    fences: list[int] = []
    results: Counter[TaskId] = Counter()
    made = Traffic(seed)
    for _ in range(400):
        made.step()
        for event in made.log.changes[-1].events:
            if not isinstance(event, TaskEvent):
                continue
            before = states.get(event.task)
            assert is_valid_transition(before, event.kind, event.state), (before, event.kind, event.state)
            states[event.task] = event.state
            if event.kind in ("running", "reconciled"):
                fences.append(event.fence)
            if event.kind == "reconciled":
                results[event.task] = 0  # by the task's own rule, an island's result takes the place of another
            results[event.task] += event.kind == "succeeded"
    assert fences == sorted(set(fences)), "fences strictly rise"
    assert max(results.values()) == 1, "at most one result is committed"


def test_random_traffic_reaches_every_moment_of_the_table_and_every_refusal() -> None:
    """Otherwise the tests above would prove less than they say."""
    kinds: set[str] = set()
    reasons: set[str] = set()
    for seed in range(30):
        for change in traffic(seed).log.changes:
            kinds |= {event.kind for event in change.events}
            reasons |= {outcome.reason for *_, outcome in change.results if isinstance(outcome, Refused)}
    assert kinds >= {moment for moments in TRANSITIONS.values() for moment in moments}
    assert reasons >= {"stale_lookup", "unknown_dependency", "no_session", "stale_fence", "not_found", "already_ended"}
    assert reasons >= {"not_held", "not_failed", "not_ended", "superseded"}
    assert reasons >= {"decided", "too_early", "overlaps", "conflict"}
    assert reasons >= {"group_closed", "in_saga", "not_parked", "no_bag", "stale_config", "inactive_config"}
    assert kinds >= {"cancelling", "undoing", "ended"}
    assert reasons >= {"version_mismatch", "unknown_checkpoint", "checksum"}


@pytest.mark.parametrize("seed", SEEDS)
def test_in_random_traffic_every_kind_of_ending_is_common(seed: int) -> None:
    """Otherwise what follows a success, say, would be met by chance only."""
    endings = Counter(event.kind for change in traffic(seed).log.changes for event in change.events)
    assert endings["succeeded"] >= 15, endings
    assert endings["failed"] >= 15, endings
    assert endings["cancelled"] >= 4, endings
    assert endings["retrying"] + endings["requeued"] >= 15, endings


def test_random_traffic_meets_everything_that_keeps_a_task_waiting() -> None:
    waited: Counter[str] = Counter()
    for seed in range(10):
        made = Traffic(seed)
        for _ in range(400):
            made.step()
            waited.update(made.log.machine.count_by_blocking_reason().keys())
    kinds = ("", "paused", "throttled", "quota", "circuit_open", "no_suitable_peer", "no_free_peer")
    assert all(waited[kind] >= 3 for kind in kinds), waited


PROGRAM = """
import sys
from tests.consensus.fsm.test_determinism import fingerprint
print(fingerprint())
"""


def fingerprint() -> str:
    digest = blake2b(digest_size=16)
    for seed in (1, 2):
        made = Traffic(seed)
        for _ in range(300):
            made.step()
            digest.update(encode_result(made.log.changes[-1]))
        digest.update(made.log.machine.dump())
    return digest.hexdigest()


def test_nothing_depends_on_the_order_of_hashes() -> None:
    fingerprints = set()
    for hash_seed in ("0", "1", "4711"):
        environment = {**os.environ, "PYTHONHASHSEED": hash_seed}
        run = subprocess.run(
            [sys.executable, "-c", PROGRAM], cwd=ROOT, env=environment, capture_output=True, text=True, check=True
        )
        fingerprints.add(run.stdout)
    assert len(fingerprints) == 1

"""Checks that the same log entries produce the same state, events and results on every peer."""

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
from quorate.scheduling.model.task import State, TaskId
from tests.consensus.fsm.harness import check_claimable, check_invariants, copy_of
from tests.consensus.fsm.traffic.generator import Traffic
from tests.scheduling.model.transitions import TRANSITIONS

ROOT = Path(__file__).resolve().parents[3]
SEEDS = range(16)


def traffic(seed: int, steps: int = 400, *, has_workflows: bool = False) -> Traffic:
    generator = Traffic(seed, has_workflows=has_workflows)
    for _ in range(steps):
        generator.step()
    return generator


def encode_result(change: ApplyResult) -> bytes:
    return msgspec.msgpack.encode([change.events, change.results, change.ended], order="deterministic")


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_replica_restored_from_snapshot_behaves_identically(seed: int) -> None:
    generator = Traffic(seed, has_workflows=seed % 2 == 0)
    other = StateMachine()
    for step in range(400):
        generator.step()
        log = generator.log
        change = other.apply(step + 1, 1, log.entries[-1])
        assert encode_result(change) == encode_result(log.changes[-1])
        check_claimable(log.machine)
        if step % 40 == 0:
            check_invariants(log.machine)
            other = copy_of(log.machine, 300 + step)
    assert other.dump() == generator.log.machine.dump()
    assert other.state_hash == generator.log.machine.state_hash
    assert other.next_due() == generator.log.machine.next_due()


@pytest.mark.exhaustive
@pytest.mark.parametrize("seed", SEEDS)
def test_task_events_follow_state_transition_table(seed: int) -> None:
    states: dict[TaskId, State] = {}
    fences: list[int] = []
    results: Counter[TaskId] = Counter()
    generator = Traffic(seed, has_workflows=seed % 2 == 0)
    for _ in range(400):
        generator.step()
        for event in generator.log.changes[-1].events:
            if not isinstance(event, TaskEvent):
                continue
            before = states.get(event.task)
            assert event.state in TRANSITIONS[before].get(event.kind, ()), (before, event.kind, event.state)
            states[event.task] = event.state
            if event.kind in ("running", "reconciled"):
                fences.append(event.fence)
            if event.kind == "reconciled":
                results[event.task] = 0  # A conflict policy may replace an earlier result.
            results[event.task] += event.kind == "succeeded"
    assert fences == sorted(set(fences)), "fences strictly rise"
    assert max(results.values()) == 1, "at most one result is committed"


@pytest.mark.slow
def test_random_commands_cover_all_task_transitions_and_main_rejection_reasons() -> None:
    kinds: set[str] = set()
    reasons: set[str] = set()
    for seed in range(30):
        for change in traffic(seed, has_workflows=seed % 3 == 0).log.changes:
            kinds |= {event.kind for event in change.events}
            reasons |= {outcome.reason for *_, outcome in change.results if isinstance(outcome, Refused)}
    assert kinds >= {kind for allowed in TRANSITIONS.values() for kind in allowed}
    assert reasons >= {"stale_lookup", "unknown_dependency", "no_session", "stale_fence", "not_found", "already_ended"}
    assert reasons >= {"not_held", "not_failed", "not_ended", "superseded"}
    assert reasons >= {"decided", "too_early", "overlaps", "conflict"}
    assert reasons >= {"stale_config", "inactive_config"}
    assert reasons >= {"version_mismatch", "unknown_checkpoint", "checksum"}


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_random_commands_produce_each_task_outcome_frequently(seed: int) -> None:
    outcomes = Counter(event.kind for change in traffic(seed).log.changes for event in change.events)
    assert outcomes["succeeded"] >= 15, outcomes
    assert outcomes["failed"] >= 15, outcomes
    assert outcomes["cancelled"] >= 4, outcomes
    assert outcomes["retrying"] + outcomes["requeued"] >= 15, outcomes


@pytest.mark.slow
def test_random_commands_cover_every_reason_why_a_task_cannot_start() -> None:
    waited: Counter[str] = Counter()
    for seed in range(10):
        generator = Traffic(seed)
        for _ in range(400):
            generator.step()
            waited.update(generator.log.machine.count_by_blocking_reason().keys())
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
        generator = Traffic(seed, has_workflows=seed == 2)
        for _ in range(300):
            generator.step()
            digest.update(encode_result(generator.log.changes[-1]))
        digest.update(generator.log.machine.dump())
    return digest.hexdigest()


@pytest.mark.slow
def test_state_is_independent_of_python_hash_seed() -> None:
    fingerprints = set()
    for hash_seed in ("0", "1", "4711"):
        environment = {**os.environ, "PYTHONHASHSEED": hash_seed}
        run = subprocess.run(
            [sys.executable, "-c", PROGRAM], cwd=ROOT, env=environment, capture_output=True, text=True, check=True
        )
        fingerprints.add(run.stdout)
    assert len(fingerprints) == 1

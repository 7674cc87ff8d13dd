"""Checks that the same log entries produce the same state, events and results on every peer."""

import os
import subprocess
import sys
from hashlib import blake2b
from pathlib import Path

import msgspec
import pytest

from quorate.consensus.fsm import ApplyResult
from tests.consensus.fsm.fuzzer import generate_log

ROOT = Path(__file__).resolve().parents[3]


def encode_result(change: ApplyResult) -> bytes:
    return msgspec.msgpack.encode([change.events, change.results, change.ended], order="deterministic")


def fingerprint() -> str:
    digest = blake2b(digest_size=16)
    for log in map(generate_log, range(3)):
        digest.update(b"".join([*map(encode_result, log.changes), log.machine.dump()]))
    return digest.hexdigest()


PROGRAM = """
import sys
from tests.consensus.fsm.test_determinism import fingerprint
print(fingerprint())
"""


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

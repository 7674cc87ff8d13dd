"""The thread pool respects the CPU limits of its process."""

import os
import subprocess
import sys

import pytest

from quorate.node.workers.autoscale import BUSY_DELAY_FACTOR, GROW_DELAY_S, grow_delay_s

PROGRAM = """
import os
os.sched_setaffinity(0, {min(os.sched_getaffinity(0))})
from quorate.node.workers.thread_pool import CORES
print(CORES)
"""


@pytest.mark.skipif(not hasattr(os, "sched_setaffinity"), reason="CPU affinity is not supported")
def test_core_count_respects_cpu_affinity() -> None:
    run = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True, check=True)
    assert 0 < float(run.stdout) <= 1.0


def test_pool_grows_more_slowly_under_high_load_per_core() -> None:
    assert grow_delay_s(load_1min=4.0, cores=0.5) == GROW_DELAY_S * BUSY_DELAY_FACTOR
    assert grow_delay_s(load_1min=0.5, cores=8.0) == GROW_DELAY_S

"""Entry point of `make budget`, which records the cost of each workload."""

import sys

from tests.costs.budget import IS_RECORDED_PYTHON, OTHER_PYTHON_REASON, write_budget
from tests.costs.workloads import WORKLOADS, measure_in_new_process

if __name__ == "__main__":
    if not IS_RECORDED_PYTHON:
        sys.exit(f"Cannot record with this interpreter: {OTHER_PYTHON_REASON}. Recreate .venv with PYTHON=python3.11.")
    write_budget({name: measure_in_new_process(name) for name in WORKLOADS})

"""Command lines and environments for the processes of the demo."""

import os
import sys
from collections.abc import Mapping
from pathlib import Path

from quorate.launcher import python_path

STOP_TIMEOUT_S = 20.0
ROOT = Path(__file__).resolve().parents[2]


def child_environment(variables: Mapping[str, str]) -> dict[str, str]:
    """Return an environment in which `examples.orders` can be imported from any working directory."""
    return {**os.environ, **variables, "PYTHONPATH": python_path(ROOT)}


def gateway_command(port: int, ledger: Path, seed: int, *, key_check: bool) -> list[str]:
    command = [
        sys.executable,
        "-m",
        "examples.orders.gateway.server",
        "--port",
        str(port),
        "--ledger",
        str(ledger),
        "--seed",
        str(seed),
    ]
    return command if key_check else [*command, "--no-key-check"]

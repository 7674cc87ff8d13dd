"""Tests for the generated blocking wrappers."""

import subprocess
import sys
from pathlib import Path

GENERATOR = Path(__file__).resolve().parents[3] / "tools" / "generate_blocking_client.py"


def test_generated_wrappers_are_up_to_date() -> None:
    result = subprocess.run([sys.executable, GENERATOR, "--check"], capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stderr

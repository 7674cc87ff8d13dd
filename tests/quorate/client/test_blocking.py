"""Tests for the generated blocking wrappers."""

import subprocess
import sys
from pathlib import Path

import quorate

GENERATOR = Path(__file__).resolve().parents[3] / "tools" / "generate_blocking_client.py"


def test_generated_wrappers_are_up_to_date() -> None:
    result = subprocess.run([sys.executable, GENERATOR, "--check"], capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stderr


def test_both_clients_have_the_same_few_members() -> None:
    blocking, asynchronous = (
        {name for name in dir(cls) if name[0] != "_"} for cls in (quorate.Client, quorate.AsyncClient)
    )
    assert blocking == asynchronous
    assert len(blocking) <= 40

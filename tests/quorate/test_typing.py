"""Tests that mypy and pyright infer result types and reject invalid arguments in user code."""

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

ROOT = Path(__file__).resolve().parents[2]

PROGRAM = """
from datetime import timedelta

import quorate

@quorate.task("orders.charge", timeout=timedelta(1), retry=quorate.Retry(schedule=[timedelta(1)], on=[OSError, "A"]))
def charge(order: str, cents: int) -> dict[str, int]:
    return {order: cents}

@quorate.task
async def fetch(order: str) -> bytes:
    return order.encode()

client = quorate.Client()
handle = client.submit(charge, "o-1", cents=999)
reveal_type(handle.result())
reveal_type(client.run(fetch, "o-1"))
reveal_type(client.options(priority=1).submit(charge, "o-1", 1))
reveal_type(client.submit("by.name", anything=1).result())
reveal_type(list(client.map(fetch, ["o-1"])))
reveal_type(client.submit(fetch, "o-1"))
reveal_type(client.task("id", fetch).result(timedelta(1)))
reveal_type(quorate.gather([handle]))
reveal_type(quorate.Executor(client).submit(charge, "o-1", 1).result())
reveal_type(charge.submit("o-1", 1))
reveal_type(fetch.options(priority=1).options(queue="q").submit("o-1"))
reveal_type(fetch.handle("id"))
reveal_type(fetch.submit("o-1").output)
reveal_type(charge.options(priority=1)("o-1", 1))
charge.options(priority=1)("o-1")  # wrong
charge.submit("o-1", client.submit("by.name").output)
charge.submit("o-1", fetch.submit("o-1").output)  # wrong
charge.options(priority=1).submit("o-1")  # wrong
quorate.configure(tokn="t")  # wrong
client.submit(charge, "o-1", cents="999")  # wrong
client.submit(charge, "o-1")  # wrong
client.run(fetch, order=1)  # wrong
client.map(fetch, [1])  # wrong
client.options(prio=1)  # wrong
quorate.Retry(on=[3])  # wrong
quorate.current().submit(charge.options(timeout=timedelta(1)), "o-1", 3)
quorate.current().submit(charge, "o-1", "bad")  # wrong
quorate.current().submit_detached(charge.options(priority=1), "o-1")  # wrong

@charge.compensation
@quorate.step
async def void(order: str, cents: int) -> None: ...

@fetch.compensation_with_result
@quorate.task
def discard(page: bytes, order: str) -> None: ...

discard.submit(b"", "o-1")

@charge.compensation  # wrong
@quorate.task
def lacks_parameter(order: str) -> None: ...

@fetch.compensation  # wrong
@quorate.step
def renames_parameter(number: str) -> None: ...

@fetch.compensation_with_result  # wrong
@quorate.task
def takes_other_result(page: str, order: str) -> None: ...

@charge.compensation_with_result  # wrong
@quorate.step
def lacks_result(order: str, cents: int) -> None: ...

@fetch.compensation  # wrong
def is_not_decorated(order: str) -> None: ...

async def main() -> None:
    twin = quorate.AsyncClient()
    reveal_type(await (await twin.submit(charge, "o-1", 1)).result())
    reveal_type(await twin.run(fetch, "o-1"))
    reveal_type(await (await fetch.asubmit("o-1")).result())
    reveal_type((await charge.options(priority=1).asubmit("o-1", 1)).output)
    reveal_type(await fetch.ahandle("id").result())
    reveal_type(await fetch.options(priority=1)("o-1"))
    await charge.asubmit(1, 2)  # wrong
    await twin.submit(charge, 1, 2)  # wrong
"""

REVEALED = [
    "dict[str, int]",
    "bytes",
    "Handle[dict[str, int]]",
    "Any",
    "list[bytes]",
    "Handle[bytes]",
    "bytes",
    "list[dict[str, int]]",
    "dict[str, int]",
    "Handle[dict[str, int]]",
    "Handle[bytes]",
    "Handle[bytes]",
    "bytes",
    "dict[str, int]",
    "dict[str, int]",
    "bytes",
    "bytes",
    "dict[str, int]",
    "bytes",
    "bytes",
]
WRONG = {n for n, line in enumerate(PROGRAM.splitlines(), 1) if line.endswith("# wrong")}


@pytest.mark.slow
def test_results_are_typed_and_wrong_arguments_are_errors(tmp_path: Path) -> None:
    program = tmp_path / "program.py"
    program.write_text(PROGRAM)
    # In this process, mypy would raise the recursion limit for all later tests.
    command = [sys.executable, "-m", "mypy", str(program), "--no-error-summary"]
    run = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert not run.stderr
    messages = [line.partition(": ") for line in run.stdout.splitlines() if "program.py" in line]
    revealed = [text.split('"')[1] for _, _, text in messages if "Revealed type is" in text]
    assert [name.replace("builtins.", "").replace("quorate.client.handle.", "") for name in revealed] == REVEALED
    assert {int(location.rpartition(":")[2]) for location, _, text in messages if text.startswith("error")} == WRONG


def run_pyright(directory: Path, *paths: Path) -> list[dict[str, Any]]:
    config = directory / "pyrightconfig.json"
    config.write_text(
        json.dumps({"extraPaths": [str(ROOT), str(ROOT / "examples" / "quickstart")], "pythonVersion": "3.11"})
    )
    command = [sys.executable, "-m", "pyright", "--outputjson", "--pythonpath", sys.executable, "-p", str(config)]
    # The variable stops the launcher from asking PyPI for a newer version.
    env = {**os.environ, "PYRIGHT_PYTHON_IGNORE_WARNINGS": "1"}
    checked = subprocess.run([*command, *map(str, paths)], env=env, capture_output=True, text=True, check=False)
    report = json.loads(checked.stdout)
    assert report["summary"]["filesAnalyzed"] >= len(paths)
    return list(report["generalDiagnostics"])


@pytest.mark.slow
def test_pyright_agrees_with_mypy(tmp_path: Path) -> None:
    program = tmp_path / "program.py"
    program.write_text(PROGRAM)
    found = run_pyright(tmp_path, program)
    assert [item["message"].split('"')[-2] for item in found if item["severity"] == "information"] == REVEALED
    assert {item["range"]["start"]["line"] + 1 for item in found if item["severity"] == "error"} == WRONG


@pytest.mark.slow
def test_examples_pass_pyright(tmp_path: Path) -> None:
    found = run_pyright(tmp_path, *(ROOT / "examples").rglob("*.py"))
    errors = [item for item in found if item["severity"] == "error"]
    assert [f"{item['file']}:{item['range']['start']['line'] + 1}: {item['message']}" for item in errors] == []

"""Runs the commands of a page of `docs/operations` as they stand there.

Law: what a page shows is what happens. Its commands are run in one shell, in order; each must succeed, and print the
lines that the page shows below it (`...` stands for anything, and lines may be left out).
"""

import re
import subprocess
from pathlib import Path
from typing import NamedTuple

from tests.live.processes import ROOT
from tests.operations.supervised_cluster import SupervisedCluster

BLOCK = re.compile(r"^```console\n(.*?)^```", re.MULTILINE | re.DOTALL)
TIMEOUT_S = 400.0
"""All commands of a page, on a busy machine."""


class Step(NamedTuple):
    command: str
    expected: list[str]
    """Lines that the page says it prints."""


def parse_steps(page: Path) -> list[Step]:
    found: list[Step] = []
    for block in BLOCK.findall(page.read_text("utf-8")):
        for line in block.replace("\\\n", " ").splitlines():
            if line.startswith("$ "):
                found.append(Step(line[2:], []))
            else:
                found[-1].expected.append(line)
    assert found, f"{page} shows no command"
    return found


def run_runbook(name: str, machines: SupervisedCluster) -> None:
    """Follow the page of that name, where its cluster file lies. Raises AssertionError naming the first command that
    went otherwise.
    """
    run = parse_steps(ROOT / "docs" / "operations" / f"{name}.md")
    script = [f"echo '@@'; {{ {step.command}\n}} || {{ echo '@@'; exit 1; }}" for step in run]
    done = subprocess.run(
        ["bash", "-c", "\n".join(script)],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        cwd=machines.directory,
        env=machines.environment({}),
        timeout=TIMEOUT_S,
        check=False,
    )
    printed = done.stdout.split("@@\n")[1:]
    for step, output in zip(run, printed, strict=False):
        told = " ".join(output.split())
        for line in step.expected:
            words = ".*".join(re.escape(" ".join(part.split())) for part in line.split("..."))
            assert re.search(words, told), f"`{step.command}` did not print {line!r}, but:\n{output}"
    assert done.returncode == 0, f"`{run[len(printed) - 2].command}` failed:\n{done.stdout[-3000:]}"

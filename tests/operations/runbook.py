"""Execute the `console` blocks of a page in `docs/operations`.

The commands run in order in one shell. Each must succeed and print the lines shown below it. `...` matches any text,
and the page may omit lines.
"""

import re
import subprocess
from pathlib import Path
from typing import NamedTuple

from tests.live.processes import ROOT
from tests.operations.supervised_cluster import SupervisedCluster

BLOCK = re.compile(r"^```console\n(.*?)^```", re.MULTILINE | re.DOTALL)
TIMEOUT_S = 400.0
"""Time allowed for all commands of one page on a busy host."""


class Step(NamedTuple):
    command: str
    expected: list[str]
    """The output lines that the page shows."""


def parse_steps(page: Path) -> list[Step]:
    steps: list[Step] = []
    for block in BLOCK.findall(page.read_text("utf-8")):
        for line in block.replace("\\\n", " ").splitlines():
            if line.startswith("$ "):
                steps.append(Step(line[2:], []))
            else:
                steps[-1].expected.append(line)
    assert steps, f"{page} shows no command"
    return steps


def run_runbook(name: str, cluster: SupervisedCluster) -> None:
    """Run a page's commands in the cluster's directory. Raises AssertionError at the first mismatch."""
    steps = parse_steps(ROOT / "docs" / "operations" / f"{name}.md")
    script = [f"echo '@@'; {{ {step.command}\n}} || {{ echo '@@'; exit 1; }}" for step in steps]
    result = subprocess.run(
        ["bash", "-c", "\n".join(script)],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        cwd=cluster.directory,
        env=cluster.environment({}),
        timeout=TIMEOUT_S,
        check=False,
    )
    printed = result.stdout.split("@@\n")[1:]
    for step, output in zip(steps, printed, strict=False):
        normalized = " ".join(output.split())
        for line in step.expected:
            pattern = ".*".join(re.escape(" ".join(part.split())) for part in line.split("..."))
            assert re.search(pattern, normalized), f"`{step.command}` did not print {line!r}, but:\n{output}"
    assert result.returncode == 0, f"`{steps[len(printed) - 2].command}` failed:\n{result.stdout[-3000:]}"

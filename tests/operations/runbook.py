"""Execute the commands of a page in `docs/operations`.

The commands run in order in one shell. Each must succeed and print the lines shown below it. `...` matches any text,
and the page may omit lines.
"""

import re
import subprocess
from collections.abc import Mapping
from typing import NamedTuple

from tests.live.processes import ROOT
from tests.operations.supervised_cluster import SupervisedCluster

PAGES = ROOT / "docs" / "operations"
BLOCK = re.compile(r"^```(\w+)\n(.*?)^```", re.MULTILINE | re.DOTALL)
TIMEOUT_S = 400.0
"""Time allowed for all commands of one page on a busy host."""


class Step(NamedTuple):
    command: str
    expected: list[str]
    """The output lines that the page shows."""


def parse_steps(text: str, languages: tuple[str, ...], block: int | None) -> list[Step]:
    blocks = [(language, body) for language, body in BLOCK.findall(text) if language in languages]
    steps: list[Step] = []
    for language, body in blocks if block is None else [blocks[block]]:
        for line in body.replace("\\\n", " ").splitlines():
            if language == "sh":
                steps += [] if line.startswith("#") else [Step(line, [])]
            elif line.startswith("$ "):
                steps.append(Step(line[2:], []))
            else:
                steps[-1].expected.append(line)
    return steps


def run_runbook(
    name: str, cluster: SupervisedCluster, section: str = "", *, block: int | None = None, edits: Mapping[str, str] = {}
) -> None:
    """Run a page's commands in the cluster's directory. Raises AssertionError at the first mismatch.

    Args:
        name: The page.
        cluster: The cluster on which the commands act.
        section: The heading of the only section to run, in which `sh` blocks count too.
        block: The position of the only block to run.
        edits: Regular expressions and their replacements, which adapt the page's example to the cluster.
    """
    text = (PAGES / f"{name}.md").read_text("utf-8")
    if section:
        text = re.split(r"^##+ ", text.split(f"# {section}\n")[1], flags=re.MULTILINE)[0]
    for pattern, replacement in edits.items():
        text = re.sub(pattern, replacement, text, flags=re.MULTILINE)
    steps = parse_steps(text, ("console", "sh") if section else ("console",), block)
    assert steps, f"{name} shows no command"
    _run_steps(steps, cluster)


def run_commands(cluster: SupervisedCluster, *commands: str) -> None:
    """Run commands that a page describes only in words."""
    _run_steps([Step(command, []) for command in commands], cluster)


def _run_steps(steps: list[Step], cluster: SupervisedCluster) -> None:
    script = [f"echo '@@'; {{ {step.command}\n}} || {{ echo '@@'; exit 1; }}" for step in steps]
    result = subprocess.run(
        ["bash", "-c", "\n".join(script)],
        stdin=subprocess.DEVNULL,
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

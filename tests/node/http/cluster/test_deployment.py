"""The page about deployment is true: its files are understood, and what it has watched is there to be watched."""

import re
import shlex
from pathlib import Path

import click
import pytest
import yaml

from quorate.cli.app import quorate
from quorate.node.config import load
from tests.node.http.conftest import Site

DOCS = Path(__file__).resolve().parents[4] / "docs"
PAGE = (DOCS / "deployment.md").read_text("utf-8")
RULES = DOCS / "operations" / "alerts.rules.yaml"
METRIC = re.compile(r"\bquorate_\w+")


def block(kind: str) -> str:
    found = re.search(rf"```{kind}\n(.*?)```", PAGE, re.DOTALL)
    assert found is not None, kind
    return found[1]


def test_the_cluster_file_of_the_page_is_one(tmp_path: Path) -> None:
    file = tmp_path / "cluster.yaml"
    file.write_text(block("yaml"), "utf-8")
    assert [peer.id for peer in load(file).peers] == ["a", "b", "c"]


def test_the_service_starts_a_peer(tmp_path: Path) -> None:
    (start,) = re.findall(r"^ExecStart=(.*)$", block("ini"), re.MULTILINE)
    program, command, file, *words = shlex.split(start)
    (here := tmp_path / Path(file).name).touch()
    found = quorate.get_command(click.Context(quorate), command)
    assert program.endswith("/quorate")
    assert found is not None
    found.make_context(command, [str(here), *words])  # raises for words it does not take


def rules() -> list[dict[str, object]]:
    return [rule for group in yaml.safe_load(RULES.read_text("utf-8"))["groups"] for rule in group["rules"]]


@pytest.mark.parametrize("rule", [rule for rule in rules() if "alert" in rule], ids=lambda rule: str(rule["alert"]))
def test_every_alert_has_a_page_that_says_what_to_do(rule: dict[str, dict[str, str]]) -> None:
    assert (RULES.parent / rule["annotations"]["runbook"]).is_file()
    assert rule["labels"]["severity"] in ("page", "ticket")


async def test_what_alerts_look_at_is_measured(site: Site) -> None:
    await site.post("/v1/tasks", {"handler": "shop.ship"})
    async with site.http.get("/metrics") as answer:
        told = set(re.findall(r"^# TYPE (\w+)", await answer.text(), re.MULTILINE))
    asked = {name for rule in rules() for name in METRIC.findall(str(rule["expr"]))}
    measured = told | {f"{name}_{part}" for name in told for part in ("total", "bucket")}
    assert asked
    assert asked <= measured, asked - measured

"""Check the deployment guide's example files and alert rules against the code."""

import re
import shlex
from pathlib import Path

import click
import pytest
import yaml

from quorate.cli.app import quorate
from quorate.node.config import load
from tests.node.http.conftest import Site
from tests.test_docs import invalid_commands

DOCS = Path(__file__).resolve().parents[4] / "docs"
PAGE = (DOCS / "operations" / "deployment.md").read_text("utf-8")
RULES = DOCS.parent / "deploy" / "prometheus" / "alerts.rules.yaml"
UNIT = DOCS.parent / "deploy" / "systemd" / "quorate@.service"
METRIC = re.compile(r"\bquorate_\w+")


def block(kind: str) -> str:
    found = re.search(rf"```{kind}\n(.*?)```", PAGE, re.DOTALL)
    assert found is not None, kind
    return found[1]


def test_documented_cluster_file_loads(tmp_path: Path) -> None:
    file = tmp_path / "cluster.yaml"
    file.write_text(block("yaml"), "utf-8")
    assert [peer.id for peer in load(file).peers] == ["a", "b", "c"]


def test_systemd_unit_has_valid_command(tmp_path: Path) -> None:
    (start,) = re.findall(r"^ExecStart=(.*)$", UNIT.read_text("utf-8"), re.MULTILINE)
    program, command, file, *argv = shlex.split(start)
    (config_path := tmp_path / Path(file).name).touch()
    found = quorate.get_command(click.Context(quorate), command)
    assert program.endswith("/quorate")
    assert found is not None
    found.make_context(command, [str(config_path), *argv])  # Raises on unknown arguments.


def rules() -> list[dict[str, object]]:
    return [rule for group in yaml.safe_load(RULES.read_text("utf-8"))["groups"] for rule in group["rules"]]


@pytest.mark.parametrize("rule", [rule for rule in rules() if "alert" in rule], ids=lambda rule: str(rule["alert"]))
def test_every_alert_has_runbook_and_severity(rule: dict[str, dict[str, str]]) -> None:
    runbook = rule["annotations"]["runbook"]
    assert runbook.startswith("quorate docs ")
    assert not list(invalid_commands(runbook))
    assert rule["labels"]["severity"] in ("page", "ticket")


async def test_alerts_reference_only_exported_metrics(site: Site) -> None:
    await site.post("/v1/tasks", {"handler": "shop.ship"})
    async with site.http.get("/metrics") as response:
        families = set(re.findall(r"^# TYPE (\w+)", await response.text(), re.MULTILINE))
    referenced = {name for rule in rules() for name in METRIC.findall(str(rule["expr"]))}
    exported = families | {f"{name}_{part}" for name in families for part in ("total", "bucket")}
    # Only a real peer exports these. tests/deploy/test_prometheus.py queries them there.
    exported |= {"quorate_worker_restarts_total", "quorate_certificate_expiry_timestamp_seconds"}
    exported |= {"quorate_blobs_corrupt_total", "quorate_blobs_damaged", "quorate_blobs_lost"}
    exported |= {"quorate_disk_free_bytes", "quorate_disk_reserved_bytes"}
    assert referenced
    assert referenced <= exported, referenced - exported

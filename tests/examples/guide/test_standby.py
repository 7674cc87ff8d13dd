"""Run the standby and fencing examples on a real peer, and check their documented snippets."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

import quorate
from examples.guide import fences, standby
from quorate.guards import sql
from quorate.supervise.settings import read_settings
from tests.live.processes import ROOT, LiveCluster

PAGES = ROOT / "docs" / "guide"


@pytest.fixture(scope="module")
def client(tmp_path_factory: pytest.TempPathFactory) -> Iterator[quorate.Client]:
    cluster = LiveCluster(tmp_path_factory.mktemp("standby"), "a")
    with quorate.Peer(cluster.file, "a", []) as peer, quorate.Client([peer.url]) as client:
        yield client


def test_standby_takes_over_when_active_instance_stops(client: quorate.Client, tmp_path: Path) -> None:
    assert standby.run(client, tmp_path) == {
        "the second wrote while the first did": False,
        "both wrote": True,
        "one after the other": True,
    }


def test_every_resource_in_fencing_example_accepts_only_the_current_fencing_token(
    client: quorate.Client, tmp_path: Path
) -> None:
    assert fences.run(client, tmp_path) == {
        "database": [True, False, False],
        "file": [True, False, False],
        "service": ["201 Created", "412 Refused", "428 Refused"],
    }


def test_documented_standby_settings_are_valid(tmp_path: Path) -> None:
    shown = re.findall(r"```(toml|yaml)\n(.*?)```", (PAGES / "standby.md").read_text("utf-8"), re.DOTALL)
    assert {kind for kind, _ in shown} == {"toml", "yaml"}
    read = []
    for kind, text in shown:
        (tmp_path / f"standby.{kind}").write_text(text)
        read.append(read_settings(tmp_path / f"standby.{kind}"))
    assert read[0] == read[1]


def test_documented_sql_matches_implementation() -> None:
    (shown,) = re.findall(r"```sql\n(CREATE TABLE.*?)```", (PAGES / "fencing.md").read_text("utf-8"), re.DOTALL)
    assert "".join(shown.split()) == "".join(f"{sql.TABLE};{sql.UPSERT_FENCE};".split())

"""Tests of `/v1/reconciliations` and `/v1/conflicts`, which report on tasks that ran during a network partition."""

import asyncio
from typing import Any

import msgspec
import pytest

import quorate
from quorate.cli.app import main
from quorate.consensus.protocol.commands import ResolveConflict, SetResult
from quorate.node.http.settings import HttpLimits, HttpSettings
from quorate.scheduling.model.task import TaskId
from tests.consensus.fsm.reconciliation.builders import episode, offline_result, outbox_task, with_rule
from tests.node.http.conftest import OpenSite, Site


def heal(site: Site, rule: str = "ask") -> TaskId:
    """Upload two task results that peer b produced during a network partition.

    One conflicts with the result that the majority committed, and the other is new to the cluster.
    """
    options = with_rule(rule)  # type: ignore[arg-type]
    task = site.peer.put(key="k", options=options, handler="shop.ship")
    site.peer.succeed(task, b'"cluster"')
    digest = site.peer.machine.tombstones[task].digest
    results = (
        offline_result(outbox_task(1, key="k", digest=digest, options=options)),
        offline_result(outbox_task(2, namespace="other")),
    )
    site.peer.heal(episode(), *results)
    return task


async def test_reconciliation_reports_counts_and_phase_durations(site: Site) -> None:
    heal(site)
    status, data = await site.get("/v1/reconciliations")
    assert (status, data["cursor"]) == (200, None)
    (item,) = data["reconciliations"]
    assert (item["peer"], item["phase"], item["island_peers"], item["results"]) == ("b", "open", ["b"], 2)
    assert (item["imported"], item["conflicts"], item["open"]) == (1, 1, 1)
    assert item["seconds"]["partition"] == 0.99
    assert (item["seconds"]["upload"], item["seconds"]["total"]) == (0.0, None)
    assert (await site.get(f"/v1/reconciliations/{item['id']}"))[1] == item
    assert (await site.get("/v1/reconciliations?phase=settled"))[1]["reconciliations"] == []
    assert (await site.get("/v1/reconciliations?peer=a"))[1]["reconciliations"] == []


async def test_peer_reports_upload_error_and_open_conflict_count_after_network_partition(site: Site) -> None:
    heal(site)
    site.peer.uploader.last_rejection = "too_many_conflicts: settle some"
    _, data = await site.get("/v1/reconciliations")
    assert (data["pending_uploads"], data["upload_error"]) == (0, "too_many_conflicts: settle some")
    async with site.http.get("/metrics") as response:
        assert "quorate_conflicts_open 1.0" in await response.text()


async def test_conflict_shows_both_results_and_can_be_resolved(site: Site) -> None:
    task = heal(site)
    _, data = await site.get("/v1/conflicts?phase=open")
    (conflict,) = data["conflicts"]
    assert (conflict["task"], conflict["phase"], conflict["cause"]) == (task, "needs_intervention", "ended")
    assert (conflict["island"]["result"], conflict["cluster"]["result"]) == ("island", "cluster")
    path = f"/v1/conflicts/{conflict['id']}"
    status, decided = await site.post(f"{path}/resolve", {"keep": "island"})
    assert (status, decided["phase"], decided["outcome"]) == (200, "settled", "island")
    assert (await site.get(path))[1] == decided
    assert (await site.get(f"/v1/tasks/{task}"))[1]["result"] == "island"
    status, problem = await site.post(f"{path}/resolve", {"keep": "cluster"})
    assert (status, problem["type"]) == (409, "urn:quorate:problem:already_settled")
    _, data = await site.get("/v1/reconciliations?phase=settled")
    assert data["reconciliations"][0]["seconds"]["total"] is not None


async def test_conflict_list_is_paginated_and_filtered(site: Site) -> None:
    for partition in range(3):
        site.peer.heal(episode(offset_ms=partition), offline_result(9, fence=1))
    _, first = await site.get("/v1/conflicts?limit=2")
    _, rest = await site.get(f"/v1/conflicts?limit=2&cursor={first['cursor']}")
    assert [len(page["conflicts"]) for page in (first, rest)] == [2, 1]
    assert rest["cursor"] is None
    reconciliation_id = rest["conflicts"][0]["reconciliation"]
    assert (await site.get(f"/v1/conflicts?reconciliation={reconciliation_id}"))[1]["conflicts"] == rest["conflicts"]
    assert (await site.get("/v1/conflicts?handler=x"))[1]["conflicts"] == []


async def test_conflict_list_page_has_byte_limit(open_site: OpenSite) -> None:
    site = await open_site(HttpSettings(limits=HttpLimits(page_bytes=1_000)))
    for partition in range(3):
        site.peer.heal(episode(offset_ms=partition), offline_result(9, SetResult(b'"%s"' % (b"x" * 900)), fence=1))
    _, first = await site.get("/v1/conflicts")
    assert len(first["conflicts"]) == 1
    assert (await site.get(f"/v1/conflicts?cursor={first['cursor']}"))[1]["conflicts"] != first["conflicts"]


@pytest.mark.parametrize(
    ("path", "field"),
    [
        ("/v1/conflicts?phase=x", "phase"),
        ("/v1/reconciliations?phase=needs_intervention", "phase"),
        ("/v1/conflicts?cursor=x", "cursor"),
        ("/v1/conflicts/x", "number"),
    ],
)
async def test_invalid_reconciliation_query_names_the_field(site: Site, path: str, field: str) -> None:
    status, problem = await site.get(path)
    assert (status, problem["field"]) == (400, field)


async def test_unknown_conflict_returns_404_without_writing_to_raft_log(site: Site) -> None:
    for path in ("/v1/conflicts/7", "/v1/reconciliations/7", "/v1/conflicts?reconciliation=7"):
        assert (await site.get(path))[0] == 404
    assert (await site.post("/v1/conflicts/7/resolve", {"keep": "island"}))[0] == 404
    assert (await site.post("/v1/conflicts/7/resolve", {"keep": "both"}))[0] == 400
    assert not any(isinstance(command, ResolveConflict) for command in site.peer.called)


async def test_cli_warns_when_results_from_network_partition_cannot_be_uploaded(
    site: Site, capsys: pytest.CaptureFixture[str]
) -> None:
    site.peer.http = f"http://127.0.0.1:{site.port}"
    site.peer.uploader.last_rejection = "too_many_conflicts: settle some"
    argv = ["--endpoints", site.peer.http, "island", "reconciliation", "list", "--consistency", "stale"]
    assert await asyncio.to_thread(main, argv) == 0
    captured = capsys.readouterr()
    assert "PHASE" in captured.out
    assert "left to upload (blocked by too_many_conflicts: settle some)." in captured.err


async def test_conflicts_can_be_listed_and_resolved_with_both_client_and_cli(
    site: Site, capsys: pytest.CaptureFixture[str]
) -> None:
    task = heal(site)
    endpoint = f"127.0.0.1:{site.port}"

    async def run_cli(*argv: str) -> Any:
        assert await asyncio.to_thread(main, ["--endpoints", endpoint, "-o", "json", "island", *argv]) == 0
        return msgspec.json.decode(capsys.readouterr().out.splitlines()[-1])  # Log output may precede the JSON.

    async with quorate.AsyncClient([endpoint]) as client:
        (reconciliation,) = await client.reconciliations.list(phase="open")
        (conflict,) = await client.reconciliations.conflicts(phase="open", namespace="default")
        assert (conflict.task, conflict.island.result) == (task, "island")
        assert (await client.reconciliations.get(reconciliation.id)).peer == "b"
        listed = await run_cli("reconciliation", "list", "--peer", "b")
        assert [item["id"] for item in listed] == [reconciliation.id]
        assert [
            item["id"] for item in await run_cli("conflict", "list", "--open", "--reconciliation", reconciliation.id)
        ] == [conflict.id]
        assert (await run_cli("conflict", "show", conflict.id))["phase"] == "needs_intervention"
        assert (await run_cli("conflict", "resolve", conflict.id, "island"))["outcome"] == "island"
        with pytest.raises(quorate.ConflictError):
            await client.reconciliations.resolve(conflict.id, "cluster")

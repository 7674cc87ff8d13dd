"""`/v1/reconciliations` and `/v1/conflicts`: what islands brought back."""

import asyncio
from typing import Any

import msgspec
import pytest

import quorate
from quorate.cli.app import main
from quorate.consensus.protocol.commands import ResolveConflict, SetResult
from quorate.node.http.settings import HttpLimits, HttpSettings
from quorate.scheduling.model.task import TaskId
from tests.consensus.fsm.reconciliation.helpers import episode, offline_result, outbox_task, with_rule
from tests.node.http.conftest import OpenSite, Site


def heal(site: Site, rule: str = "ask") -> TaskId:
    """Peer b comes back with a task that the cluster has ended as well, and one that it has not heard of."""
    terms = with_rule(rule)  # type: ignore[arg-type]
    task = site.peer.put(key="k", terms=terms, handler="shop.ship")
    site.peer.succeed(task, b'"cluster"')
    digest = site.peer.machine.tombstones[task].digest
    deeds = (
        offline_result(outbox_task(1, key="k", digest=digest, terms=terms)),
        offline_result(outbox_task(2, namespace="other")),
    )
    site.peer.heal(episode(), *deeds)
    return task


async def test_it_is_told_what_a_peer_brought_back_and_how_long_each_step_took(site: Site) -> None:
    heal(site)
    status, told = await site.get("/v1/reconciliations")
    assert (status, told["cursor"]) == (200, None)
    (one,) = told["reconciliations"]
    assert (one["peer"], one["phase"], one["seen"], one["deeds"]) == ("b", "open", ["b"], 2)
    assert (one["taken"], one["conflicts"], one["open"]) == (1, 1, 1)
    assert one["seconds"]["cut"] == 0.99
    assert (one["seconds"]["told"], one["seconds"]["total"]) == (0.0, None)
    assert (await site.get(f"/v1/reconciliations/{one['id']}"))[1] == one
    assert (await site.get("/v1/reconciliations?phase=settled"))[1]["reconciliations"] == []
    assert (await site.get("/v1/reconciliations?peer=a"))[1]["reconciliations"] == []


async def test_a_peer_says_why_the_cluster_does_not_hear_it_and_counts_what_a_person_has_to_decide(site: Site) -> None:
    heal(site)
    site.peer.uploader.last_rejection = "too_many_conflicts: settle some"
    _, told = await site.get("/v1/reconciliations")
    assert (told["untold"], told["held_up"]) == (0, "too_many_conflicts: settle some")
    async with site.http.get("/metrics") as answer:
        assert "quorate_conflicts_open 1.0" in await answer.text()


async def test_a_person_sees_both_sides_of_a_conflict_and_decides_it(site: Site) -> None:
    task = heal(site)
    _, told = await site.get("/v1/conflicts?phase=open")
    (conflict,) = told["conflicts"]
    assert (conflict["task"], conflict["phase"], conflict["cause"]) == (task, "asked", "ended")
    assert (conflict["island"]["result"], conflict["cluster"]["result"]) == ("island", "cluster")
    place = f"/v1/conflicts/{conflict['id']}"
    status, decided = await site.post(f"{place}/resolve", {"keep": "island"})
    assert (status, decided["phase"], decided["outcome"]) == (200, "settled", "island")
    assert (await site.get(place))[1] == decided
    assert (await site.get(f"/v1/tasks/{task}"))[1]["result"] == "island"
    status, problem = await site.post(f"{place}/resolve", {"keep": "cluster"})
    assert (status, problem["type"]) == (409, "urn:quorate:problem:already_settled")
    _, told = await site.get("/v1/reconciliations?phase=settled")
    assert told["reconciliations"][0]["seconds"]["total"] is not None


async def test_lists_come_in_pages_and_are_filtered(site: Site) -> None:
    for cut in range(3):
        site.peer.heal(episode(cut=cut), offline_result(9, fence=1))
    _, first = await site.get("/v1/conflicts?limit=2")
    _, rest = await site.get(f"/v1/conflicts?limit=2&cursor={first['cursor']}")
    assert [len(page["conflicts"]) for page in (first, rest)] == [2, 1]
    assert rest["cursor"] is None
    of = rest["conflicts"][0]["reconciliation"]
    assert (await site.get(f"/v1/conflicts?reconciliation={of}"))[1]["conflicts"] == rest["conflicts"]
    assert (await site.get("/v1/conflicts?handler=x"))[1]["conflicts"] == []


async def test_large_results_make_a_page_shorter(open_site: OpenSite) -> None:
    site = await open_site(HttpSettings(limits=HttpLimits(page_bytes=1_000)))
    for cut in range(3):
        site.peer.heal(episode(cut=cut), offline_result(9, SetResult(b'"%s"' % (b"x" * 900)), fence=1))
    _, first = await site.get("/v1/conflicts")
    assert len(first["conflicts"]) == 1
    assert (await site.get(f"/v1/conflicts?cursor={first['cursor']}"))[1]["conflicts"] != first["conflicts"]


@pytest.mark.parametrize(
    ("path", "field"),
    [
        ("/v1/conflicts?phase=x", "phase"),
        ("/v1/reconciliations?phase=asked", "phase"),
        ("/v1/conflicts?cursor=x", "cursor"),
        ("/v1/conflicts/x", "number"),
    ],
)
async def test_what_cannot_be_meant_is_refused_by_its_field(site: Site, path: str, field: str) -> None:
    status, problem = await site.get(path)
    assert (status, problem["field"]) == (400, field)


async def test_what_is_not_there_is_not_found_and_never_reaches_the_log(site: Site) -> None:
    for path in ("/v1/conflicts/7", "/v1/reconciliations/7", "/v1/conflicts?reconciliation=7"):
        assert (await site.get(path))[0] == 404
    assert (await site.post("/v1/conflicts/7/resolve", {"keep": "island"}))[0] == 404
    assert (await site.post("/v1/conflicts/7/resolve", {"keep": "both"}))[0] == 400
    assert not any(isinstance(command, ResolveConflict) for command in site.peer.called)


async def test_the_list_says_which_peer_has_more_to_tell_and_what_holds_it_up(
    site: Site, capsys: pytest.CaptureFixture[str]
) -> None:
    """Beside the list, and also where no majority is reached."""
    site.peer.http = f"http://127.0.0.1:{site.port}"
    site.peer.uploader.last_rejection = "too_many_conflicts: settle some"
    words = ["--endpoints", site.peer.http, "reconcile", "list", "--consistency", "stale"]
    assert await asyncio.to_thread(main, words) == 0
    told = capsys.readouterr()
    assert "PHASE" in told.out
    assert "more that the cluster has not heard of; held up by too_many_conflicts: settle some." in told.err


async def test_the_clients_and_the_command_line_say_the_same_and_decide(
    site: Site, capsys: pytest.CaptureFixture[str]
) -> None:
    task = heal(site)
    endpoint = f"127.0.0.1:{site.port}"

    async def said(*words: str) -> Any:
        assert await asyncio.to_thread(main, ["--endpoints", endpoint, "-o", "json", "reconcile", *words]) == 0
        return msgspec.json.decode(capsys.readouterr().out.splitlines()[-1])  # the peer's log may stand above

    async with quorate.AsyncClient([endpoint]) as client:
        (branch_told,) = await client.reconciliations.list(phase="open")
        (conflict,) = await client.reconciliations.conflicts(phase="open", namespace="default")
        assert (conflict.task, conflict.island.result) == (task, "island")
        assert (await client.reconciliations.get(branch_told.id)).peer == "b"
        listed = await said("list", "--peer", "b")
        assert [one["id"] for one in listed] == [branch_told.id]
        assert [one["id"] for one in await said("conflicts", "--open", "--of", branch_told.id)] == [conflict.id]
        assert (await said("show", branch_told.id))["deeds"] == 2
        assert (await said("show", conflict.id))["phase"] == "asked"
        assert (await said("resolve", conflict.id, "island"))["outcome"] == "island"
        with pytest.raises(quorate.ConflictError):
            await client.reconciliations.resolve(conflict.id, "cluster")

"""What a peer takes in while it reaches no majority, over HTTP."""

import pytest

from quorate.consensus.protocol.commands import OfflineResult, SetResult
from tests.node.http.conftest import Site
from tests.node.http.fake_peer import START_MS

TASK = {"handler": "shop.charge"}


async def test_with_a_majority_local_is_as_good_as_ever(site: Site) -> None:
    status, told = await site.post("/v1/tasks?accept=local", TASK)
    assert (status, told["state"]) == (201, "ready")
    assert (await site.get("/v1/outbox"))[1] == {"waiting": 0, "letters": [], "cursor": None}


@pytest.mark.parametrize("noticed", [True, False])
async def test_without_one_the_answer_says_that_only_this_peer_has_it(site: Site, noticed: bool) -> None:
    site.peer.quorum, site.peer.isolated_s = False, 9.0 if noticed else 0.0
    headers = {"Quorate-Timeout": "0.2"}
    async with site.http.post("/v1/tasks?accept=local", json={"tasks": [TASK, TASK]}, headers=headers) as answer:
        told = await answer.json()
        assert (answer.status, answer.headers["Location"]) == (202, "/v1/outbox/1")
    assert (told["state"], told["peer"], len(told["ids"]), told["became"]) == ("waiting", "a", 2, [])
    assert (await site.get("/v1/outbox/1"))[1] == told
    async with site.http.post("/v1/tasks", json=TASK, headers=headers) as answer:
        assert answer.status == 503, "nobody gets it who has not asked for it"


async def test_what_an_island_did_is_told_with_its_letter_and_every_answer_says_that_the_peer_is_cut_off(
    site: Site,
) -> None:
    site.peer.quorum, site.peer.isolated_s, site.peer.island.members = False, 9.0, ("a", "c")
    _, letter = await site.post("/v1/tasks?accept=local", TASK)
    (task,) = letter["ids"]
    site.peer.island.offline_log.results[task] = OfflineResult(
        task, None, 0, "c", 1, START_MS << 16, START_MS << 16, (SetResult(b"7"),)
    )
    _, told = await site.get("/v1/outbox/1")
    (done,) = told["done"]
    assert (done["task"], done["peer"], done["result"], done["error"]) == (task, "c", 7, None)
    for path in ("/v1/outbox", "/readyz", "/metrics", "/v1/tasks/nothing", "/v1/cluster"):
        async with site.http.get(path) as answer:
            assert answer.headers["Quorate-Island"] == "a,c", path
    site.peer.island.members = ()
    async with site.http.get("/v1/outbox") as answer:
        assert "Quorate-Island" not in answer.headers


async def test_letters_are_told_in_pages(site: Site) -> None:
    site.peer.quorum, site.peer.isolated_s = False, 9.0
    for _ in range(5):
        await site.post("/v1/tasks?accept=local", TASK)
    seen, path = [], "/v1/outbox?limit=2"
    while True:
        _, page = await site.get(path)
        seen.append([letter["number"] for letter in page["letters"]])
        if page["cursor"] is None:
            break
        path = f"/v1/outbox?limit=2&cursor={page['cursor']}"
    assert seen == [[1, 2], [3, 4], [5]]


async def test_a_request_has_as_many_tasks_at_most_as_the_cluster_takes(site: Site) -> None:
    """Else it would be accepted here, and refused there."""
    site.peer.quorum, site.peer.isolated_s = False, 9.0
    status, told = await site.post("/v1/tasks?accept=local", {"tasks": [TASK] * 10_001})
    assert (status, told["field"]) == (413, "tasks")


async def test_what_waits_can_be_taken_back(site: Site) -> None:
    site.peer.quorum, site.peer.isolated_s = False, 9.0
    await site.post("/v1/tasks?accept=local", TASK)
    for status in (204, 404):
        async with site.http.delete("/v1/outbox/1") as answer:
            assert answer.status == status


@pytest.mark.parametrize(
    ("path", "status", "field"),
    [("/v1/tasks?accept=maybe", 400, "accept"), ("/v1/outbox/x", 400, "number"), ("/v1/outbox/7", 404, "number")],
)
async def test_bad_requests_name_the_field(site: Site, path: str, status: int, field: str) -> None:
    got, told = await (site.get(path) if "outbox" in path else site.post(path, TASK))
    assert (got, told["field"]) == (status, field)

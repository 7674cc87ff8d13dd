"""What operators ask for over HTTP."""

import io

import pytest

from quorate.consensus.admin.backup import verify_backup
from quorate.consensus.protocol.commands import Pause
from quorate.consensus.storage.backup_format import InvalidBackupError
from tests.node.http.conftest import Site


async def test_leadership_goes_to_whom_is_asked_for_or_the_answer_says_why_not(site: Site) -> None:
    """Without a name to the fittest; a peer that cannot take over is a conflict, an unknown one is not there."""
    for body in ({}, {"to": "a"}):
        status, told = await site.post("/v1/cluster/leader", body)
        assert (status, told["leader"]) == (200, "a")
    status, told = await site.post("/v1/cluster/leader", {"to": "b"})
    assert (status, told["field"], told["outcome"]) == (409, "to", "refused")
    assert "not connected" in told["detail"]
    status, told = await site.post("/v1/cluster/leader", {"to": "z"})
    assert (status, told["field"]) == (404, "to")
    status, told = await site.post("/v1/cluster/leader", {"who": "a"})
    assert (status, told["field"]) == (400, "who")


async def test_the_feature_level_is_raised_as_far_as_all_voters_know_it_and_shown(site: Site) -> None:
    site.peer.machine._store.now.level = site.peer.machine.level = 1  # as after an upgrade
    assert (await site.get("/v1/cluster"))[1]["level"] == 1
    status, told = await site.post("/v1/cluster/level", {"to": 3})
    assert (status, told["field"], told["type"]) == (409, "to", "urn:quorate:problem:voter_too_old")
    assert not site.peer.called
    assert await site.post("/v1/cluster/level", {}) == (200, {"level": 2})
    assert await site.post("/v1/cluster/level", {"to": 1}) == (200, {"level": 2}), "it never falls"
    assert (await site.get("/v1/cluster"))[1]["level"] == 2
    status, told = await site.post("/v1/cluster/level", {"to": 0})
    assert (status, told["field"]) == (400, "to")


async def test_a_drain_is_in_the_log_when_it_is_answered_and_stands_until_the_peer_is_resumed(site: Site) -> None:
    status, told = await site.post("/v1/peers/a/drain", {"within": 2.5, "why": "new disk"})
    assert (status, told["id"]) == (200, "a")
    (pause,) = site.peer.called
    assert pause == Pause("peer", "a", "new disk", "anonymous", 2_500)
    assert [one["why"] for one in (await site.get("/v1/pauses"))[1]["pauses"]] == ["new disk"]
    async with site.http.post("/v1/peers/a/resume") as answer:
        assert answer.status == 204
    assert not site.peer.machine.pauses


async def test_a_drain_that_cannot_be_is_refused_and_changes_nothing(site: Site) -> None:
    for path, body, status, field in (
        ("/v1/peers/z/drain", {}, 404, "id"),
        ("/v1/peers/a/drain", {"within": -1}, 400, "within"),
        ("/v1/peers/a/drain", {"until": 1}, 400, "until"),
    ):
        answered, told = await site.post(path, body)
        assert (answered, told["field"]) == (status, field)
    assert not site.peer.called


async def test_a_copy_has_every_task_and_the_history_and_is_nothing_if_a_byte_is_missing_or_changed(site: Site) -> None:
    live, ended = site.peer.put(held=True), site.peer.put()
    site.peer.succeed(ended)
    async with site.http.get("/v1/snapshot") as answer:
        assert answer.status == 200
        copy = await answer.read()
    assert site.peer.reads == 1, "all that was acknowledged is in it"
    assert [one.closed for one in site.peer.backups.backups] == [True]
    found = verify_backup(io.BytesIO(copy))
    assert list(found.machine.tasks) == [live]
    assert found.machine.state_hash == site.peer.machine.state_hash
    assert (found.header.cluster, found.ended_tasks) == ("test", 1)
    for place in range(0, len(copy), 97):
        with pytest.raises(InvalidBackupError):
            verify_backup(io.BytesIO(copy[:place]))
        with pytest.raises(InvalidBackupError):
            verify_backup(io.BytesIO(copy[:place] + bytes([copy[place] ^ 1]) + copy[place + 1 :]))

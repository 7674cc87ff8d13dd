"""HTTP endpoints for operators: leadership transfer, feature level, drain and backup."""

import io

import pytest

from quorate.consensus.admin.backup import verify_backup
from quorate.consensus.protocol.commands import Pause
from quorate.consensus.storage.backup_format import InvalidBackupError
from tests.node.http.conftest import Site


async def test_leadership_transfer_succeeds_or_explains_rejection(site: Site) -> None:
    for body in ({}, {"to": "a"}):
        status, data = await site.post("/v1/cluster/leader", body)
        assert (status, data["leader"]) == (200, "a")
    status, data = await site.post("/v1/cluster/leader", {"to": "b"})
    assert (status, data["field"], data["outcome"]) == (409, "to", "refused")
    assert "not connected" in data["detail"]
    status, data = await site.post("/v1/cluster/leader", {"to": "z"})
    assert (status, data["field"]) == (404, "to")
    status, data = await site.post("/v1/cluster/leader", {"who": "a"})
    assert (status, data["field"]) == (400, "who")


async def test_cluster_feature_level_cannot_be_raised_beyond_what_all_voters_support(site: Site) -> None:
    site.peer.machine._store.now.level = site.peer.machine.level = 1  # The state after an upgrade.
    assert (await site.get("/v1/cluster"))[1]["level"] == 1
    status, data = await site.post("/v1/cluster/level", {"to": 3})
    assert (status, data["field"], data["type"]) == (409, "to", "urn:quorate:problem:voter_too_old")
    assert not site.peer.called
    assert await site.post("/v1/cluster/level", {}) == (200, {"level": 2})
    assert await site.post("/v1/cluster/level", {"to": 1}) == (200, {"level": 2}), "the level never decreases"
    assert (await site.get("/v1/cluster"))[1]["level"] == 2
    status, data = await site.post("/v1/cluster/level", {"to": 0})
    assert (status, data["field"]) == (400, "to")


async def test_peer_drain_is_committed_to_log_and_lasts_until_peer_is_resumed(site: Site) -> None:
    status, data = await site.post("/v1/peers/a/drain", {"grace_period": 2.5, "reason": "new disk"})
    assert (status, data["id"]) == (200, "a")
    (pause,) = site.peer.called
    assert pause == Pause("peer", "a", "new disk", "anonymous", 2_500)
    assert [item["reason"] for item in (await site.get("/v1/pauses"))[1]["pauses"]] == ["new disk"]
    async with site.http.post("/v1/peers/a/resume") as response:
        assert response.status == 204
    assert not site.peer.machine.pauses


async def test_invalid_drain_request_changes_nothing(site: Site) -> None:
    for path, body, status, field in (
        ("/v1/peers/z/drain", {}, 404, "id"),
        ("/v1/peers/a/drain", {"grace_period": -1}, 400, "grace_period"),
        ("/v1/peers/a/drain", {"until": 1}, 400, "until"),
    ):
        actual_status, data = await site.post(path, body)
        assert (actual_status, data["field"]) == (status, field)
    assert not site.peer.called


async def test_backup_contains_tasks_and_history_and_fails_verification_if_corrupted(site: Site) -> None:
    live, ended = site.peer.put(held=True), site.peer.put()
    site.peer.succeed(ended)
    async with site.http.get("/v1/snapshot") as response:
        assert response.status == 200
        backup = await response.read()
    assert site.peer.reads == 1, "a backup starts with a linearizable read"
    assert [item.closed for item in site.peer.backups.backups] == [True]
    contents = verify_backup(io.BytesIO(backup))
    assert list(contents.machine.tasks) == [live]
    assert contents.machine.state_hash == site.peer.machine.state_hash
    assert (contents.header.cluster, contents.ended_tasks) == ("test", 1)
    for offset in range(0, len(backup), 97):
        with pytest.raises(InvalidBackupError):
            verify_backup(io.BytesIO(backup[:offset]))
        with pytest.raises(InvalidBackupError):
            verify_backup(io.BytesIO(backup[:offset] + bytes([backup[offset] ^ 1]) + backup[offset + 1 :]))

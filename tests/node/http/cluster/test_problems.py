"""Detection of health problems, and their runbooks."""

from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any, cast

import msgspec
import pytest
from structlog.testing import capture_logs

from quorate.consensus.fsm.records.resources import Breaker
from quorate.consensus.protocol.commands import CloseSession, OpenSession, PeerDescriptor
from quorate.consensus.protocol.ports import Disk
from quorate.consensus.status import ReadinessCheck
from quorate.node.damaged_files import DamagedFiles
from quorate.node.http import HttpSettings
from quorate.node.http.cluster.problems import WORKER_START_MS
from quorate.node.http.monitoring.monitor import RECENT_S
from quorate.node.http.monitoring.runbooks import RUNBOOKS
from quorate.node.http.settings import HostStatus
from quorate.node.security.authorization import Permissions
from quorate.node.security.tokens import hash_token
from quorate.node.system.data_directory import DirectoryReader
from quorate.scheduling.model.breaker import BreakerRule
from tests.node.http.access_cases import CALLER, FOREIGN, OTHER, OWN, Scene, conflict, outbox_entry
from tests.node.http.conftest import OpenSite, Site
from tests.node.http.fake_peer import START_MS
from tests.test_docs import invalid_commands


@pytest.fixture
async def site(open_site: OpenSite) -> Site:
    principals = {CALLER: Permissions(), OTHER: Permissions(frozenset([OWN]))}
    tokens = {hash_token(name): name for name in principals}
    return await open_site(
        HttpSettings(requires_auth=True, tokens=tokens, principals=principals, listed_peers=("a", "b"))
    )


async def problems(site: Site, *, as_tenant: bool = False) -> dict[str, str]:
    """Return the detail of each problem, except that the fake peer can never reach peer `b`."""
    path, principal = (f"/v1/health?namespace={OWN}", OTHER) if as_tenant else ("/v1/health", CALLER)
    body = await Scene(site, OWN).send("GET", path, principal=principal)
    found = {problem["kind"]: problem["detail"] for problem in body["problems"]}
    assert found.pop("peer_unreachable", None) == (None if as_tenant else "Peer a cannot reach b.")
    return found


def patch_status(site: Site, monkeypatch: pytest.MonkeyPatch, **fields: Any) -> None:
    status = msgspec.structs.replace(site.peer.status(), **fields)
    monkeypatch.setattr(site.peer, "status", lambda: status)


async def unknown_handler(scene: Scene) -> None:
    scene.task(handler="shop.missing")


async def paused_queue(scene: Scene) -> None:
    await scene.send("POST", "/v1/pauses", {"kind": "queue", "name": f"{scene.namespace}/mail"})


async def parked_task(scene: Scene) -> None:
    scene.site.peer.park(scene.task())


async def lost_value(scene: Scene) -> None:
    scene.site.peer.blobs.lost.append(f"{'0' * 48}-100-{scene.namespace}")


@pytest.mark.parametrize(
    ("kind", "create"),
    [
        ("no_suitable_peer", unknown_handler),
        ("paused", paused_queue),
        ("needs_intervention", parked_task),
        ("values_lost", lost_value),
        ("conflicts_open", conflict),
        ("outbox_undelivered", outbox_entry),
    ],
)
async def test_tenant_sees_a_problem_only_in_its_own_namespace(site: Site, kind: str, create: Any) -> None:
    assert await problems(site) == {}
    await create(Scene(site, FOREIGN))
    assert list(await problems(site)) == [kind]
    assert await problems(site, as_tenant=True) == {}
    await create(Scene(site, OWN))
    visible = await problems(site, as_tenant=True)
    assert list(visible) == [kind]
    assert visible != await problems(site)


async def test_unrepaired_copy_is_reported_only_to_operators(site: Site) -> None:
    site.peer.blobs.damaged.add(f"{'0' * 48}-100-{OWN}")
    assert await problems(site) == {"values_damaged": "Peer a has not yet replaced its copy of 1 large value."}
    assert await problems(site, as_tenant=True) == {}


async def test_problems_end_when_they_are_fixed(site: Site) -> None:
    scene = Scene(site, OWN)
    task = scene.task()
    site.peer.park(task)
    assert list(await problems(site)) == ["needs_intervention"]
    await scene.send("POST", f"/v1/tasks/{task}/ready")
    assert await problems(site) == {}


async def test_tenant_learns_of_an_open_breaker_only_if_it_blocks_its_tasks(site: Site) -> None:
    breaker = Breaker("handler", "shop.charge", BreakerRule(), "open", site.peer.machine.elapsed + 30_000)
    store = site.peer.machine._store
    store.breakers.put(breaker)
    assert await problems(site) == {"breaker_open": "Attempts are suspended for handler shop.charge."}
    assert await problems(site, as_tenant=True) == {}
    site.peer.put(namespace=OWN)
    assert await problems(site, as_tenant=True) == {"breaker_open": "1 task of shop.charge cannot start."}


async def test_lost_quorum_is_visible_to_everyone(site: Site) -> None:
    site.peer.quorum = False
    assert list(await problems(site)) == list(await problems(site, as_tenant=True)) == ["no_quorum"]


async def test_lost_quorum_shows_its_cause_except_to_tenants(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    quorum = ReadinessCheck(False, "this peer's data directory was reverted")
    patch_status(site, monkeypatch, checks={**site.peer.status().checks, "quorum": quorum})
    assert quorum.detail in (await problems(site))["no_quorum"]
    assert quorum.detail not in (await problems(site, as_tenant=True))["no_quorum"]


@pytest.mark.parametrize(
    ("check", "kind"),
    [
        ("state", "quarantined"),
        ("admitted", "peer_rejected"),
        ("disk", "disk_full"),
        ("loop", "loop_lag"),
        ("flush", "disk_hung"),
        ("workers", "workers_unavailable"),
        ("history", "not_ready"),
    ],
)
async def test_failed_readiness_check_is_hidden_from_tenants(
    site: Site, monkeypatch: pytest.MonkeyPatch, check: str, kind: str
) -> None:
    patch_status(site, monkeypatch, checks={**site.peer.status().checks, check: ReadinessCheck(False, "broken")})
    assert await problems(site) == {kind: f"The {check} check of peer a fails: broken."}
    assert await problems(site, as_tenant=True) == {}


async def test_clock_skew_and_replication_lag_are_reported(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    me, other = site.peer.status().members
    patch_status(site, monkeypatch, skew_ms=-2500, members=(msgspec.structs.replace(me, replication_lag=4000), other))
    assert await problems(site) == {
        "peer_lagging": "Peer a is 4,000 log entries behind the leader.",
        "clock_skew": "Peer a is 2.5 s behind the voters' median.",
    }


async def test_incidents_are_reported_for_a_limited_time(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    service = site.server._service
    service.monitor.host_status = lambda: HostStatus(worker_restarts=2)
    service.admission.reject("work")
    assert list(await problems(site)) == ["workers_restarting", "overloaded"]
    now = site.peer.now()
    for second in range(1, RECENT_S + 2):
        monkeypatch.setattr(site.peer, "now", lambda second=second: now + second)
        service.monitor.sample_if_due(service.peer.status())
    assert await problems(site) == {}


@pytest.mark.parametrize(("days", "expected"), [(31, []), (29, ["certificate_expiring"])])
async def test_certificate_is_reported_30_days_before_it_expires(site: Site, days: int, expected: list[str]) -> None:
    expires_at = datetime.fromtimestamp(START_MS / 1000, UTC) + timedelta(days=days)
    site.server._service.monitor.host_status = lambda: HostStatus(certificate_expires_at=expires_at)
    assert list(await problems(site)) == expected


async def test_postponed_snapshot_is_reported_as_a_full_disk(site: Site) -> None:
    site.server._service.peer.raft.compaction.lacks_room = True
    assert list(await problems(site)) == ["disk_full"]


async def test_kept_file_is_logged_once_and_reported_until_it_is_removed(site: Site, tmp_path: Path) -> None:
    files = DamagedFiles(tmp_path, cast(Disk, DirectoryReader(tmp_path)))
    site.server._service.monitor.host_status = lambda: HostStatus(damaged_files=files.names)
    (kept := tmp_path / "damaged-history-1.sqlite").touch()
    (tmp_path / "damaged-files").mkdir()  # An operator's directory.
    with capture_logs() as logs:
        files.refresh()
        files.refresh()
    assert [(each["log_level"], each["file"]) for each in logs] == [("error", str(kept))]
    assert await problems(site) == {"files_damaged": f"Peer a has kept {kept.name}, which it could not use in full."}
    kept.unlink()
    files.refresh()
    assert await problems(site) == {}


@pytest.mark.parametrize("kind", RUNBOOKS)
def test_runbook_refers_to_an_existing_page_and_commands(kind: str) -> None:
    runbook = RUNBOOKS[kind]
    assert not list(invalid_commands(runbook.command))
    assert not list(invalid_commands("\n".join(step.command for step in runbook.steps)))


async def test_listed_peer_that_does_not_vote_is_reported(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    me, other = site.peer.status().members
    patch_status(site, monkeypatch, members=(me, msgspec.structs.replace(other, role="learner")))
    detail = (
        "The cluster file lists 2 peers, but the cluster has 1 voter and tolerates no failure. These do not vote: b."
    )
    assert await problems(site) == {"voters_missing": detail}
    assert (await Scene(site, OWN).send("GET", "/v1/cluster", principal=CALLER))["missing_voters"] == detail
    async with site.http.get("/readyz") as response:
        assert (response.status, "[!]voters_missing" in await response.text()) == (200, True)


async def test_ready_peer_warns_of_tasks_without_a_handler_but_names_none(site: Site) -> None:
    async with site.http.get("/readyz") as response:
        assert "[!]" not in await response.text()
    await unknown_handler(Scene(site, OWN))
    async with site.http.get("/readyz") as response:
        assert response.status == 200
        assert (await response.text()).splitlines() == ["[!]no_suitable_peer: Tasks have no suitable peer", "ok"]


async def test_tasks_that_wait_for_workers_are_reported_only_after_a_while(site: Site) -> None:
    site.peer._apply(OpenSession("b", 1, 5_000, PeerDescriptor("", 1, (), has_application=False)))
    site.peer._apply(OpenSession("worker", 1, 5_000, PeerDescriptor("", 1, ("shop.pack",), application="shop")))
    site.peer._apply(CloseSession("worker", 1))
    site.peer.put(handler="shop.pack")
    assert await problems(site) == {}
    site.peer.advance_time(WORKER_START_MS / 1000 + 1)
    assert (await problems(site))["no_suitable_peer"] == "1 task of shop.pack cannot start."

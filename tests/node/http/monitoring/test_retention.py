"""Reports of a history that is almost full, has expired tasks early, or has lost rows."""

from typing import Any

import pytest
from prometheus_client.parser import text_string_to_metric_families
from structlog.testing import capture_logs

from quorate.consensus.fsm.records.history import EarlyExpiry
from quorate.consensus.protocol.commands import Limits, SetLimits
from quorate.node.http import HttpSettings
from quorate.node.http.monitoring.retention import LOG_INTERVAL_S, MAX_LOGGED_NAMESPACES, REPORT_MS, RetentionLog
from quorate.node.security.authorization import Permissions
from quorate.node.security.tokens import hash_token
from tests.node.http.access_cases import CALLER, FOREIGN, OTHER, OWN, Scene
from tests.node.http.cluster.test_problems import problems
from tests.node.http.conftest import OpenSite, Site


@pytest.fixture
async def site(open_site: OpenSite) -> Site:
    principals = {CALLER: Permissions(), OTHER: Permissions(frozenset([OWN]))}
    tokens = {hash_token(name): name for name in principals}
    site = await open_site(HttpSettings(requires_auth=True, tokens=tokens, principals=principals))
    site.peer._apply(SetLimits(Limits(history_rows=10)))
    return site


def succeed(site: Site, namespace: str, count: int) -> None:
    for _ in range(count):
        site.peer.succeed(site.peer.put(namespace=namespace))


async def read_status(site: Site, principal: str) -> Any:
    return (await Scene(site, OWN).send("GET", "/v1/cluster", principal=principal))["retention_problems"]


async def read_text(site: Site, path: str) -> str:
    async with site.http.get(path, headers={"Authorization": f"Bearer {CALLER}"}) as response:
        return await response.text()


async def read_metrics(site: Site) -> dict[tuple[str, ...], float]:
    families = text_string_to_metric_families(await read_text(site, "/metrics"))
    return {(each.name, *sorted(each.labels.values())): each.value for family in families for each in family.samples}


async def test_health_warns_before_the_first_task_expires_and_reports_the_loss_for_a_day(site: Site) -> None:
    succeed(site, OWN, 7)
    assert await problems(site) == {}
    succeed(site, OWN, 1)
    assert await problems(site) == {
        "retention_at_risk": "The finished tasks and idempotency keys use 80% of "
        f"`limits.history_rows`. Those of namespace {OWN} would expire first."
    }
    succeed(site, OWN, 5)
    assert list(await problems(site)) == ["expired_early", "retention_at_risk"]
    site.peer._apply(SetLimits(Limits()))
    loss = f"Namespace {OWN} has lost 3 of its finished tasks and idempotency keys, "
    loss += "because `limits.history_rows` was reached."
    assert await problems(site) == {"expired_early": loss}
    assert await read_status(site, CALLER) == [loss]
    site.peer.advance_time(REPORT_MS / 1000)
    assert await read_status(site, CALLER) == []


async def test_idle_cluster_ends_the_warning_when_the_rows_expire(site: Site) -> None:
    succeed(site, OWN, 8)
    site.peer.advance_time(3_600)
    assert "retention_at_risk" in await problems(site)
    due_ms, _ = site.peer.machine.next_due()
    assert due_ms is not None
    site.peer.advance_time((due_ms - site.peer.machine.elapsed) / 1000)
    assert "retention_at_risk" not in await problems(site)


async def test_failures_are_reported_with_their_own_limit(site: Site) -> None:
    for _ in range(4):
        site.peer.fail(site.peer.put(namespace=OWN))
    site.peer._apply(SetLimits(Limits(failure_bytes=site.peer.machine.history.failures.size_bytes)))
    assert "The failed tasks use 100% of `limits.failure_bytes`" in str(await problems(site))
    site.peer.fail(site.peer.put(namespace=OWN))
    assert "of its failed tasks, because `limits.failure_bytes`" in (await problems(site))["expired_early"]


async def test_budget_of_large_values_is_reported_before_and_after_it_is_exceeded(site: Site) -> None:
    async def fail_with_large_arguments(letter: str) -> None:
        body = {"handler": "shop.charge", "namespace": OWN, "args": {"text": letter * 100_000}}
        site.peer.fail((await Scene(site, OWN).send("POST", "/v1/tasks", body))["id"])
        site.peer.advance_time(1)

    site.peer._apply(SetLimits(Limits(blob_bytes=450_000)))
    await fail_with_large_arguments("a")
    assert await problems(site) == {}
    await fail_with_large_arguments("b")
    assert "89% of their part of `limits.blob_bytes`" in (await problems(site))["retention_at_risk"]
    await fail_with_large_arguments("c")
    assert "1 of its failed tasks, because `limits.blob_bytes`" in (await problems(site))["expired_early"]


async def test_tenant_learns_only_of_the_risks_and_losses_of_its_own_namespace(site: Site) -> None:
    succeed(site, OWN, 2)
    succeed(site, FOREIGN, 20)
    assert list(await problems(site)) == ["expired_early", "retention_at_risk"]
    assert (await problems(site, as_tenant=True), await read_status(site, OTHER)) == ({}, [])
    succeed(site, OWN, 2)
    assert list(await problems(site, as_tenant=True)) == ["retention_at_risk"]
    succeed(site, OWN, 5)
    visible = await problems(site, as_tenant=True)
    assert list(visible) == ["expired_early", "retention_at_risk"]
    assert await read_status(site, OTHER) == list(visible.values())
    assert FOREIGN not in str(visible)


async def test_readiness_lists_the_problems_without_namespaces_and_still_passes(site: Site) -> None:
    succeed(site, OWN, 11)
    assert (await read_text(site, "/readyz")).splitlines() == [
        "[!]expired_early: Finished tasks have expired early",
        "[!]retention_at_risk: The history is almost full",
        "ok",
    ]


async def test_metrics_report_usage_count_and_time_by_pool(site: Site) -> None:
    succeed(site, OWN, 13)
    metrics = await read_metrics(site)
    assert metrics["quorate_retention_usage_ratio", "history", "history_rows"] == 1
    assert [metrics["quorate_expired_early_total", pool] for pool in ("history", "failures")] == [3, 0]
    times_s = [metrics["quorate_last_early_expiry_timestamp_seconds", pool] for pool in ("history", "failures")]
    assert times_s == [pytest.approx(site.peer.wall_ms() / 1000, abs=60), 0]


async def test_lost_rows_are_reported_to_everyone_and_logged_once(site: Site) -> None:
    site.peer.backfill.lost_rows, site.peer.backfill.lost_at = 12, site.peer.now()
    assert "up to 12 rows" in (await problems(site))["history_lost"]
    assert "12" not in (await problems(site, as_tenant=True))["history_lost"]
    assert (await read_metrics(site))["quorate_history_rows_lost",] == 12
    retention_log = RetentionLog()
    with capture_logs() as lines:
        retention_log.write_if_due(site.peer.replica)
        retention_log.write_if_due(site.peer.replica)
    assert [(line["event"], line["count"]) for line in lines] == [("history_lost", 12)]
    site.peer.backfill.lost_at -= REPORT_MS / 1000
    assert await problems(site) == {}


async def test_log_adds_up_the_early_expiries_of_an_interval(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monitor, start = site.server._service.monitor, site.peer.now()

    def log_at(offset_s: float) -> list[tuple[Any, ...]]:
        monkeypatch.setattr(site.peer, "now", lambda: start + offset_s)
        with capture_logs() as lines:
            monitor.sample_if_due(site.peer.status())
        fields = ("event", "pool", "limit", "namespace", "count")
        return [tuple(line[name] for name in fields if name in line) for line in lines if "pool" in line]

    succeed(site, OWN, 9)
    assert log_at(10) == [("retention_at_risk", "history", "history_rows")]
    succeed(site, OWN, 2)
    assert log_at(20) == [("expired_early", "history", "history_rows", OWN, 1)]
    succeed(site, OWN, 4)
    assert log_at(30) == []
    assert log_at(21 + LOG_INTERVAL_S) == [("expired_early", "history", "history_rows", OWN, 4)]


async def test_log_names_a_limited_number_of_namespaces_and_counts_the_others(site: Site) -> None:
    retention_log = RetentionLog()
    retention_log.add([EarlyExpiry(True, f"n{number}", 1, "failure_bytes") for number in range(500)])
    with capture_logs() as lines:
        retention_log.write_if_due(site.peer.replica)
    assert (len(lines), sum(line["count"] for line in lines)) == (MAX_LOGGED_NAMESPACES + 1, 500)


async def test_resolved_conflicts_that_expire_early_are_logged_and_counted(site: Site) -> None:
    site.peer.machine.conflicts_expired_early = 2
    with capture_logs() as lines:
        RetentionLog().write_if_due(site.peer.replica)
    assert [(line["event"], line["total"]) for line in lines] == [("conflicts_expired_early", 2)]
    assert (await read_metrics(site))["quorate_expired_early_total", "conflicts"] == 2

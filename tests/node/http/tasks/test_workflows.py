"""The HTTP API of workflows: admission, signals, the journal, and what `why` and the health check report."""

import re
from typing import Any, get_args

import msgspec
import pytest
import structlog

from quorate import Signal
from quorate.api.workflows import JournalEntryInfo
from quorate.consensus.protocol.commands import (
    AppendJournal,
    Finish,
    OpenSession,
    PeerDescriptor,
    Refused,
    SetLimits,
    SetResult,
    StageTasks,
)
from quorate.consensus.protocol.commands.workflows import OutgoingSignal
from quorate.node.http.serialization import encode
from quorate.node.http.settings import HttpSettings
from quorate.node.http.tasks.workflows import render_entry
from quorate.node.security.authorization import Permissions
from quorate.scheduling.model import journal
from quorate.scheduling.model.declaration import ClusterDefaults, Declaration
from quorate.scheduling.model.islands import PartitionRule
from quorate.scheduling.model.journal import Hold, JournalEntry, Suspend, WorkflowStatus
from quorate.scheduling.model.options import TaskOptions, Throttle
from quorate.scheduling.model.signals import describe_signals
from quorate.scheduling.model.task import NewTask, Retry, TaskError, TaskId
from quorate.scheduling.model.types import RaisedError
from quorate.testing.journals.files import parse_entry
from tests.node.http.conftest import OpenSite, Site
from tests.node.http.fake_peer import HANDLERS, ME, SESSION_MS, START_MS
from tests.node.http.tasks.test_bulk import post_bulk

FAKE_PROBLEMS = {"peer_unreachable", "clock_implausible"}
"""The fake peer never reaches its neighbour, and its own clock does not advance."""
FLOW = "shop.ship"
CALL = TaskId("01JD2X5Q8ZK4M7N9P3R6T1V0WB")
DECLARATIONS = (Declaration("shop.charge"), Declaration(FLOW, is_workflow=True))


def declare(site: Site, **fields: Any) -> None:
    descriptor = PeerDescriptor("", 4, HANDLERS, declared=DECLARATIONS, **fields)
    site.peer._apply(OpenSession(ME, 1, SESSION_MS, descriptor))


@pytest.fixture
async def site(open_site: OpenSite) -> Site:
    site = await open_site(
        HttpSettings(task_defaults=ClusterDefaults(retry=Retry(max=3), queues={"default": PartitionRule("continue")}))
    )
    declare(site)
    return site


def suspend(site: Site, reason: str, hold: Hold = "", wake_at_ms: int | None = None) -> TaskId:
    task = site.peer.put(handler=FLOW)
    status = WorkflowStatus(1, awaited=tuple(re.findall(r"signal (\S+)", reason)))
    site.peer._apply(Finish(task, site.peer.start(task), (Suspend(status, wake_at_ms, reason, hold),)))
    return task


async def explain(site: Site, task: TaskId) -> str:
    return str((await site.get(f"/v1/tasks/{task}/why"))[1]["explanation"])


async def problems(site: Site) -> set[str]:
    return {problem["kind"] for problem in (await site.get("/v1/health"))[1]["problems"]} - FAKE_PROBLEMS


# --- Admission


@pytest.mark.parametrize(
    ("fields", "field"),
    [
        ({"handler": FLOW, "retry": {"max": 1}}, "retry"),
        ({"handler": FLOW, "partition": {"on_partition": "continue"}}, "partition"),
        ({"on_failure": {"handler": FLOW}}, "on_failure.handler"),
        ({"partition": {"on_conflict": "merge", "merge": FLOW}}, "partition.merge"),
        ({"partition": {"island": "run", "compensate": {"handler": FLOW}}}, "partition.compensate.handler"),
    ],
)
async def test_submission_rejects_what_cannot_work_for_a_workflow(site: Site, fields: Any, field: str) -> None:
    status, problem = await site.post("/v1/tasks", {"handler": "shop.charge", **fields})
    assert (status, problem["field"], "is a workflow" in problem["detail"]) == (400, field, True)


async def test_schedule_rejects_a_retry_policy_for_a_workflow(site: Site) -> None:
    body = {"rule": "0 * * * *", "task": {"handler": FLOW, "retry": {"max": 1}}}
    async with site.http.put("/v1/schedules/hourly", json=body) as response:
        assert (response.status, (await response.json(content_type=None))["field"]) == (400, "task.retry")


@pytest.mark.parametrize("config", [None, "patient"])
async def test_default_retry_and_partition_rules_do_not_apply_to_a_workflow(site: Site, config: str | None) -> None:
    async with site.http.put("/v1/configs/patient", json={"retries": 5}) as response:
        assert response.ok
    task, flow = [
        (await site.post("/v1/tasks", {"handler": name, "config": config}))[1] for name in ("shop.charge", FLOW)
    ]
    assert (task["retry"]["max"], "partition" in task, "workflow" in task) == (5 if config else 3, True, False)
    assert (flow["retry"], "partition" in flow, flow["workflow"]["journal_length"]) == (None, False, 0)


# --- Signals and the journal


async def test_signal_may_have_the_type_that_any_live_peer_declares(site: Site) -> None:
    for peer, kind in ((ME, int), ("z", str)):
        declared = Declaration(FLOW, is_workflow=True, signals=describe_signals([Signal("go", kind)]))
        site.peer._apply(OpenSession(peer, 1, SESSION_MS, PeerDescriptor("", 4, HANDLERS, declared=(declared,))))
    path = f"/v1/tasks/{site.peer.put(handler=FLOW)}/signals/go"
    assert [(await site.post(path, {"value": value}))[0] for value in (1, "one", None)] == [200, 200, 400]


async def test_signal_that_overtakes_the_report_of_its_wait_is_not_awaited(site: Site) -> None:
    task = site.peer.put(handler=FLOW)
    fence = site.peer.start(task)
    await site.post(f"/v1/tasks/{task}/signals/go", {})
    site.peer._apply(Finish(task, fence, (Suspend(WorkflowStatus(1, awaited=("go", "stop")), None, "signals"),)))
    assert (await site.get(f"/v1/tasks/{task}"))[1]["workflow"]["awaited_signals"] == ["stop"]


async def test_signal_is_stored_once_per_key_and_workflow_and_is_audited(site: Site) -> None:
    first, second = suspend(site, "signal approval"), suspend(site, "signal approval")
    with structlog.testing.capture_logs() as events:
        for task in (first, first, second):
            status, info = await site.post(
                f"/v1/tasks/{task}/signals/approval", {"value": "secret"}, Idempotency_Key="k"
            )
            assert (status, info["state"], info["workflow"]["unread_signals"]) == (200, "ready", 1)
    assert [(event["operation"], event["target"]) for event in events] == [
        ("signal", t) for t in (first, first, second)
    ]
    assert "secret" not in str(events)
    assert (await site.post(f"/v1/tasks/{first}/signals/approval", {"value": 2}, Idempotency_Key="k"))[0] == 422


@pytest.mark.parametrize("field", ["signal", "update"])
async def test_signal_with_start_is_audited_in_every_form_of_submission(site: Site, field: str) -> None:
    plain = {"handler": "cart", "allow_unknown_handler": True}
    body = plain | {"unique_key": "secret", "key": "secret", field: {"name": "add", "value": "secret"}}
    invalid = plain | {field: {"name": "add"}}
    stream = b"\n".join(map(encode, [plain, body, invalid]))
    with structlog.testing.capture_logs() as events:
        task = (await site.post("/v1/tasks", body))[1]["id"]
        await site.post("/v1/tasks", invalid)
        await site.post("/v1/tasks", {"tasks": [plain, body]})
        async with site.http.post("/v1/tasks", data=stream, headers={"Content-Type": "application/x-ndjson"}) as sent:
            await sent.read()
    accepted, rejected = (f"{field}_with_start", task, 201), (f"{field}_with_start", "", 400)
    audited = [(event["operation"], event["target"], event["status"]) for event in events if event["event"] == "audit"]
    assert audited == [accepted, rejected, accepted, accepted, rejected]
    assert "secret" not in str(events)


async def test_update_is_audited(site: Site) -> None:
    task = suspend(site, "signal add")
    with structlog.testing.capture_logs() as events:
        await site.post(f"/v1/tasks/{task}/updates/add", {"value": "secret"}, Idempotency_Key="k")
    assert [(event["operation"], event["target"], event["status"]) for event in events] == [("update", task, 202)]
    assert "secret" not in str(events)


@pytest.mark.parametrize(
    ("name", "body", "status", "field"),
    [
        ("a%20b", {}, 400, "name"),
        ("", {}, 400, "name"),
        ("approval/more", {}, 404, "path"),
        ("approval", {"values": 1}, 400, "values"),
        ("approval", {"value": {"$quorate": "blob", "id": f"{48 * '0'}-{65 << 20}-default"}}, 413, "value"),
        ("approval", {"value": msgspec.json.decode("[" * 70 + "]" * 70)}, 400, "value"),
        ("approval", {"value": {"$quorate": "uuid", "value": "no"}}, 400, "value"),
    ],
)
async def test_invalid_signal_is_rejected(site: Site, name: str, body: Any, status: int, field: str) -> None:
    code, problem = await site.post(f"/v1/tasks/{site.peer.put(handler=FLOW)}/signals/{name}", body)
    assert (code, problem["field"]) == (status, field)


async def test_signal_needs_an_unfinished_workflow_with_room_in_its_journal(site: Site) -> None:
    ended, full = site.peer.put(handler=FLOW), suspend(site, "signal approval")
    site.peer.succeed(ended)
    site.peer.expire_tombstones()
    site.peer._apply(SetLimits(msgspec.structs.replace(site.peer.machine.limits, journal_entries=1)))
    for task, status in ((ended, 409), (site.peer.put(), 409), (full, 429), (CALL, 404)):
        assert (await site.post(f"/v1/tasks/{task}/signals/approval", {}))[0] == status


@pytest.mark.parametrize(("namespaces", "value"), [({"default"}, None), ({"default", "bank"}, "secret")])
async def test_journal_hides_the_result_of_a_child_in_an_unreadable_namespace(
    open_site: OpenSite, namespaces: set[str], value: str | None
) -> None:
    site = await open_site(HttpSettings(principals={"anonymous": Permissions(frozenset(namespaces))}))
    declare(site)
    task = site.peer.put(handler=FLOW)
    called, child = journal.Called(CALL, "task", "shop.charge"), NewTask(CALL, "shop.charge", b"{}", "bank")
    fence, restored = site.peer.start(task), journal.Observed("result", CALL, b'"secret"', namespace="bank")
    site.peer._apply(AppendJournal(task, fence, 0, WorkflowStatus(1), (called,), StageTasks((child,))))
    site.peer._apply(Finish(CALL, site.peer.start(CALL), (SetResult(b'"secret"'),)))
    site.peer._apply(AppendJournal(task, fence, 1, WorkflowStatus(3), (restored,)))
    *_, ended, observed = (await site.get(f"/v1/tasks/{task}/journal"))[1]["entries"]
    assert (ended["outcome"], ended.get("value"), observed.get("value")) == ("succeeded", value, value)


async def test_throttle_neither_counts_nor_names_the_workflow_of_another_tenant(open_site: OpenSite) -> None:
    site = await open_site(HttpSettings(principals={"anonymous": Permissions(frozenset({"default"}))}))
    declare(site)
    foreign = site.peer.put(handler=FLOW, namespace="bank", options=TaskOptions(throttle=Throttle("web", 1)))
    site.peer.start(foreign)
    request = {"handler": FLOW, "throttle": {"key": "web", "running": 1}}
    holder, waiter = [(await site.post("/v1/tasks", request))[1]["id"] for _ in range(2)]
    site.peer._apply(Finish(holder, site.peer.start(holder), (Suspend(WorkflowStatus(1), None, "a signal"),)))
    why = (await site.get(f"/v1/tasks/{waiter}/why"))[1]
    assert why["blocked_by"] == {"reason": "throttled", "key": "web", "allowed": 1, "holders": [holder]}
    assert foreign not in str(why)


async def test_journal_is_paged_by_count_and_by_size(site: Site) -> None:
    task = site.peer.put(handler=FLOW)
    for number in range(40):
        await site.post(f"/v1/tasks/{task}/signals/part", {"value": [number, "x" * 60_000]})
    for limit in (2, 1_000):
        pages = [(await site.get(f"/v1/tasks/{task}/journal?limit={limit}"))[1]]
        while cursor := pages[-1]["cursor"]:
            pages.append((await site.get(f"/v1/tasks/{task}/journal?limit={limit}&cursor={cursor}"))[1])
        entries = [entry for page in pages for entry in page["entries"]]
        assert [(entry["number"], entry["value"][0]) for entry in entries] == [(n, n) for n in range(40)]
        assert all(len(page["entries"]) <= min(limit, 20) for page in pages)
    assert (await site.get(f"/v1/tasks/{task}/journal?cursor=99"))[1]["entries"] == []
    assert (await site.get(f"/v1/tasks/{task}/journal?cursor=-1"))[0] == 400


ERROR = TaskError(
    "ExceptionGroup",
    "two",
    "7",
    "line 1",
    ("a:B",),
    '{"n":1}',
    members=(RaisedError("KeyError", "k", attributes='{"n":2}'),),
)
EVENTS: list[journal.JournalEvent] = [
    journal.Started(b"\xff" * 16, (5, 6)),
    journal.Called(CALL, "timer", "sleep", "[1]", "shop.py:3", START_MS + 1, CALL, 2, '[{"n":"00"}]'),
    journal.Ended(CALL, b"null", peer="a"),
    journal.Ended(CALL, b'{"b":[1],"a":2}'),
    journal.Ended(CALL, error=ERROR, retry_ms=0),
    journal.Ended(CALL),
    journal.CallCancelled(CALL),
    journal.Patched("v2"),
    journal.Tick(),
    journal.Signalled("add", b"1", 7, bytes(3)),
    journal.Replied(1),
    journal.Replied(1, rejection=""),
    journal.SignalsWithdrawn((1, 2), CALL),
    journal.Signalled("approval", b"null"),
    journal.Signalled("approval", b"false"),
    journal.SignalSkipped(0, "expected a boolean"),
    journal.CancelRequested("duplicate"),
    journal.TimedOut("line 3, in charge"),
    journal.TimedOut("line 3, in charge", CALL),
    journal.Released(skip=True, accept="shop.reserve"),
    journal.Observed("signal", "3", is_verifiable=False),
    journal.Observed("argument", "note", b"null"),
    journal.Observed("result", CALL, b'{"id":1}', namespace="billing"),
    journal.Raised(repeated=(CALL,), discarded=(CALL,), unordered=(CALL,), replies=(3,), reseeded_sagas=("a",)),
    journal.Raised(repeated=(CALL,), watched=(CALL,), reopened=(CALL,)),
    journal.Signalled("done", b"null", child=CALL),
    journal.Retried(),
]


def test_every_journal_entry_survives_the_http_api() -> None:
    assert set(map(type, EVENTS)) == set(get_args(journal.JournalEvent))
    for event in EVENTS:
        entry = JournalEntry(START_MS + 7, event)
        assert parse_entry(msgspec.json.decode(encode(render_entry(3, entry)), type=JournalEntryInfo)) == entry


# --- Explanations and health


@pytest.mark.parametrize("wake_at_ms", [None, START_MS + 86_400_000])
async def test_waiting_workflow_is_explained_and_raises_no_alarm(site: Site, wake_at_ms: int | None) -> None:
    task = suspend(site, "signal approval", wake_at_ms=wake_at_ms)
    site.peer.advance_time(1_800)
    assert await explain(site, task) == "The workflow holds no worker and is waiting for signal approval."
    assert await problems(site) == set()


async def test_explanation_of_a_wait_mentions_unread_signals(site: Site) -> None:
    task = site.peer.put(handler=FLOW)
    await site.post(f"/v1/tasks/{task}/signals/aproval", {})
    site.peer._apply(Finish(task, site.peer.start(task), (Suspend(WorkflowStatus(2), None, "signal approval"),)))
    assert f"has not read 1 of its signals; see `quorate task show {task}`" in await explain(site, task)


async def test_explanation_does_not_suggest_the_retry_of_a_superseded_task(site: Site) -> None:
    body = {"handler": "shop.charge", "unique_key": "price", "debounce": 0.5}
    task = (await site.post("/v1/tasks", body))[1]["id"]
    site.peer.advance_time(1)
    site.peer.fail(task)
    assert "Retry it with" in await explain(site, task)
    await site.post("/v1/tasks", body)
    assert "It cannot be retried, because it is debounced" in await explain(site, task)


@pytest.mark.parametrize(
    ("hold", "words", "problem"),
    [
        ("diverged", ("the cause", "quorate.patched", "tried again at"), "workflows_diverged"),
        ("journal_full", ("limits.journal_entries", "task ready", "quorate.restart"), "needs_intervention"),
        ("deadlocked", ("the cause", "throttle", "task ready"), "needs_intervention"),
        ("needs_intervention", ("the cause", "task ready", "--skip"), "needs_intervention"),
    ],
)
async def test_stalled_workflow_is_reported_with_its_remedy(site: Site, hold: Hold, words: Any, problem: str) -> None:
    task = suspend(site, "the cause", hold)
    explanation = await explain(site, task)
    assert all(word in explanation for word in words), explanation
    assert await problems(site) == {problem}
    async with site.http.get("/metrics") as response:
        assert f'quorate_stalled_tasks{{reason="{hold}"}} 1.0' in await response.text()
    assert (await site.post(f"/v1/tasks/{task}/cancel", {"force": True}))[1]["state"] == "cancelled"
    assert await problems(site) == set()


async def test_missing_version_is_named_while_the_workflow_sleeps_and_when_it_wakes(site: Site) -> None:
    task = suspend(site, "signal approval")
    declare(site, versions={FLOW: ("2",)})
    assert f"version 1 of {FLOW}, which no live peer has" in await explain(site, task)
    await site.post(f"/v1/tasks/{task}/signals/approval", {})
    assert f"version 1 of {FLOW}, which no live peer has" in await explain(site, task)
    assert await problems(site) == {"no_suitable_peer"}


async def test_cancellation_of_a_started_workflow_is_reported_as_a_request(site: Site) -> None:
    task = site.peer.put(handler=FLOW)
    status = WorkflowStatus(1, progress=(1, 4, "packing"))
    site.peer._apply(AppendJournal(task, site.peer.start(task), 1, status, ()))
    info = (await site.post(f"/v1/tasks/{task}/cancel", {}))[1]
    assert (info["state"], info["workflow"]["cancel_requested"]) == ("running", True)
    assert info["workflow"]["progress"] == {"done": 1, "total": 4, "message": "packing"}
    assert "asked to cancel" in await explain(site, task)


async def test_bulk_cancellation_stops_before_the_children_if_their_workflow_is_not_cancelled(site: Site) -> None:
    task = site.peer.put(handler=FLOW)
    called, child = journal.Called(CALL, "task", "shop.charge"), NewTask(CALL, "shop.charge", b"{}")
    site.peer._apply(AppendJournal(task, site.peer.start(task), 0, WorkflowStatus(1), (called,), StageTasks((child,))))
    site.peer.rejection = Refused("overloaded", "too many proposals")
    lines, summary = await post_bulk(site, action="cancel", all=True)
    assert ([(line["id"], line["outcome"]) for line in lines], summary["stopped"]) == (
        [(task, "refused")],
        "overloaded",
    )
    site.peer.rejection = None
    lines, _ = await post_bulk(site, action="cancel", all=True, cursor=summary["cursor"])
    assert [(line["id"], line["outcome"]) for line in lines] == [(task, "done"), (CALL, "done")]


async def test_write_is_rejected_whole_if_its_signal_misstates_the_namespace(site: Site) -> None:
    sender, target = site.peer.put(handler=FLOW), site.peer.put(handler=FLOW, namespace="bank")
    fence, workflows = site.peer.start(sender), site.peer.machine.workflows
    for namespace, lengths in [("default", [1, 0]), ("bank", [2, 1]), ("bank", [2, 1])]:
        signal = OutgoingSignal(target, namespace, "s", b"1")
        site.peer._apply(AppendJournal(sender, fence, 1, WorkflowStatus(1), (journal.Tick(),), signal=signal))
        assert [workflows.read(task).length for task in (sender, target)] == lengths

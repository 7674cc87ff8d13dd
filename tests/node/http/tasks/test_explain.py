"""`GET /v1/tasks/{id}/why` explains every task state, both as text and as structured fields."""

from typing import Any

from quorate.consensus.fsm.records.resources import Breaker
from quorate.consensus.protocol.commands import (
    Cancel,
    Claim,
    CloseSession,
    Finish,
    OpenSession,
    Pause,
    PeerDescriptor,
    SetError,
    SetNamespace,
    SnoozeAttempt,
)
from quorate.scheduling.model.breaker import BreakerRule
from quorate.scheduling.model.options import Constraint, HandlerCall, Throttle
from quorate.scheduling.model.task import Retry, TaskError, TaskId, TaskOptions
from tests.node.http.conftest import Site
from tests.node.http.fake_peer import HANDLERS, ME, SESSION_MS, START_MS


async def explain(site: Site, task: TaskId) -> dict[str, Any]:
    status, data = await site.get(f"/v1/tasks/{task}/why")
    assert status == 200, data
    assert data["id"] == task
    assert data["explanation"].endswith("."), data["explanation"]
    return dict(data)


def open_session(site: Site, peer: str = ME, *, slots: int = 4, **info: Any) -> None:
    site.peer._apply(OpenSession(peer, 1, SESSION_MS, PeerDescriptor("", slots, HANDLERS, **info)))


# --- held -------------------------------------------------------------------------------------------------------------


async def test_explains_that_task_was_submitted_on_hold(site: Site) -> None:
    task = site.peer.put(held=True, principal="alice")
    data = await explain(site, task)
    assert (data["state"], data["reason"]) == ("held", None)
    assert "submitted by alice as held" in data["explanation"]
    assert f"quorate task ready {task}" in data["explanation"]


async def test_explains_quarantined_task(site: Site) -> None:
    task = site.peer.put()
    record = site.peer.machine.tasks[task]
    record.state, record.reason, record.peer_failures = record.state.HELD, "quarantined", 5
    data = await explain(site, task)
    assert data["reason"] == "quarantined"
    assert "5 peers failed while running it" in data["explanation"]


async def test_explains_task_that_needs_intervention(site: Site) -> None:
    task = site.peer.put()
    record = site.peer.machine.tasks[task]
    record.state, record.reason = record.state.HELD, "needs_intervention"
    record.error = TaskError("Refund", "declined by the bank")
    data = await explain(site, task)
    assert "needs operator intervention" in data["explanation"]
    assert "Refund: declined by the bank" in data["explanation"]


# --- scheduled and blocked --------------------------------------------------------------------------------------------


async def test_explains_that_task_is_waiting_for_its_scheduled_start_time(site: Site) -> None:
    task = site.peer.put(not_before_ms=START_MS + 86_400_000)
    data = await explain(site, task)
    assert data["until"] == data["expected_start"] == "2026-05-29T20:26:40.000Z"
    assert data["until"] in data["explanation"]


async def test_explains_pending_retry_with_last_error(site: Site) -> None:
    task = site.peer.put(retry=Retry(max=3))
    error = TaskError("GatewayDown", "no response")
    site.peer._apply(Finish(task, site.peer.start(task), (SetError(error, 60_000),)))
    data = await explain(site, task)
    assert data["retry"]["number"] == 1
    assert (data["retry"]["max"], data["retry"]["error"]) == (3, "GatewayDown")
    assert "Attempt 1 failed: GatewayDown: no response." in data["explanation"]
    assert "Retry 1 of 3 starts in 60.0 s." in data["explanation"]
    assert data["until"] == data["expected_start"]


async def test_task_postponed_by_its_handler_is_not_explained_as_a_failure(site: Site) -> None:
    task = site.peer.put()
    site.peer._apply(Finish(task, site.peer.start(task), (SnoozeAttempt(30_000, "not open yet"),)))
    data = await explain(site, task)
    assert "The handler snoozed the task" in data["explanation"]
    assert data["retry"]["snoozes"] == 1


async def test_explains_blocked_task_with_dependency_states(site: Site) -> None:
    first, second = site.peer.put(), site.peer.put(held=True)
    task = site.peer.put(after=(first, second))
    site.peer.start(first)
    data = await explain(site, task)
    assert [(need["id"], need["state"]) for need in data["waits_for"]] == [(first, "running"), (second, "held")]
    assert "waiting for 2 of its 2 dependencies (1 running, 1 held)" in data["explanation"]
    site.peer._apply(Finish(first, site.peer.machine.tasks[first].fence, ()))


# --- ready ------------------------------------------------------------------------------------------------------------


async def test_explains_queue_position(site: Site) -> None:
    site.peer.put()
    low, high = site.peer.put(priority=-5), site.peer.put(priority=5)
    data = await explain(site, low)
    assert (data["position"]["ahead"], data["position"]["priority"], data["position"]["priority_offset_s"]) == (
        2,
        -5,
        0,
    )
    assert "2 tasks are ahead of it in queue default of namespace default" in data["explanation"]
    data = await explain(site, high)
    assert (data["position"]["ahead"], data["reason"], data["blocked_by"]) == (0, None, None)
    assert f"The task can start now on {ME}." in data["explanation"]


async def test_single_task_ahead_is_described_in_the_singular(site: Site) -> None:
    site.peer.put()
    data = await explain(site, site.peer.put())
    assert "1 task is ahead of it in queue default" in data["explanation"]


async def test_estimates_start_time_when_all_peers_are_busy(site: Site) -> None:
    for _ in range(4):
        site.peer.succeed(site.peer.put())
    for _ in range(4):
        site.peer.start(site.peer.put())
    task = site.peer.put()
    data = await explain(site, task)
    assert [(peer["peer"], peer["blocked_by"]) for peer in data["peers"]] == [(ME, "busy")]
    assert f"All eligible peers are busy ({ME})" in data["explanation"]
    assert data["expected_start"] is not None
    assert "should start by" in data["explanation"]


async def test_explains_missing_handler(site: Site) -> None:
    data = await explain(site, site.peer.put(handler="shop.pack"))
    assert (data["reason"], data["blocked_by"]["reason"]) == ("no_suitable_peer", "no_suitable_peer")
    assert "No worker has the handler 'shop.pack'; start a worker or a peer that has it" in data["explanation"]


async def test_explains_unmet_requirements_per_peer(site: Site) -> None:
    open_session(site, resources={"cpu": 2_000}, region="us")
    open_session(site, "b", resources={"cpu": 8_000, "gpu": 1_000}, region="us")
    where = (Constraint("region", "=", ("eu",)),)
    task = site.peer.put(options=TaskOptions(requires={"cpu": 4_000, "gpu": 1_000}, where=where))
    data = await explain(site, task)
    assert data["reason"] == "no_suitable_peer"
    assert {peer["peer"]: peer["missing"] for peer in data["peers"]} == {
        "a": ["region = eu", "cpu 4: the peer has 2", "gpu 1: the peer has 0"],
        "b": ["region = eu"],
    }
    assert "cpu 4: the peer has 2, gpu 1: the peer has 0), b (unmet requirement: region = eu)" in data["explanation"]


async def test_explains_insufficient_free_resources(site: Site) -> None:
    open_session(site, resources={"gpu": 2_000})
    site.peer.start(site.peer.put(options=TaskOptions(requires={"gpu": 1_500})))
    data = await explain(site, site.peer.put(options=TaskOptions(requires={"gpu": 1_000})))
    assert data["reason"] == "no_free_peer"
    assert data["peers"] == [{"peer": ME, "blocked_by": "no_free_peer", "missing": ["gpu 1: 0.5 of 2 is free"]}]


async def test_explains_that_a_peer_is_reserving_capacity_for_the_waiting_task(site: Site) -> None:
    open_session(site, resources={"gpu": 2_000})
    site.peer.start(site.peer.put(options=TaskOptions(requires={"gpu": 1_500})))
    task = site.peer.put(options=TaskOptions(requires={"gpu": 1_000}))
    assert "reserved_on" not in (await explain(site, task))["blocked_by"]
    machine = site.peer.machine
    site.peer.cluster_time.observe(machine.term, machine.elapsed + 10_000)  # An idle cluster appends no entry.
    data = await explain(site, task)
    assert data["blocked_by"] == {"reason": "no_free_peer", "reserved_on": ME}
    assert f"{ME} is reserving capacity for the task" in data["explanation"]


async def test_explanation_of_paused_task_says_who_paused_it_and_why(site: Site) -> None:
    task = site.peer.put(queue="slow")
    site.peer._apply(Pause("queue", "default/slow", "the printer burns", "alice"))
    data = await explain(site, task)
    assert data["reason"] == "paused"
    (paused,) = data["blocked_by"]["pauses"]
    assert (paused["kind"], paused["name"], paused["reason"], paused["principal"]) == (
        "queue", "default/slow", "the printer burns", "alice",
    )  # fmt: skip
    assert "Queue default/slow has been paused since" in data["explanation"]
    assert "by alice: the printer burns." in data["explanation"]


async def test_explains_that_all_peers_able_to_run_the_task_are_paused(site: Site) -> None:
    open_session(site)
    open_session(site, "b")
    task = site.peer.put()
    site.peer._apply(Pause("peer", ME, "disk", "alice"))
    assert (await explain(site, task))["blocked_by"] is None
    site.peer._apply(Pause("peer", "b", "a look"))
    data = await explain(site, task)
    assert data["reason"] == "paused"
    assert sorted((item["kind"], item["name"]) for item in data["blocked_by"]["pauses"]) == [
        ("peer", ME),
        ("peer", "b"),
    ]
    assert f"eer {ME} has been paused since" in data["explanation"]


async def test_explains_namespace_concurrency_quota(site: Site) -> None:
    site.peer._apply(SetNamespace("default", running=1))
    site.peer.start(site.peer.put())
    data = await explain(site, site.peer.put())
    assert data["blocked_by"] == {"reason": "quota", "running": 1, "allowed": 1}
    assert "Namespace default has reached its quota of 1 concurrent tasks (1 running)." in data["explanation"]


async def test_explains_throttle_limits_and_queue_position(site: Site) -> None:
    options = TaskOptions(throttle=Throttle("bank", running=1, starts=10, per_ms=60_000))
    for _ in range(2):
        site.peer.put(options=options)
    data = await explain(site, site.peer.put(options=options))
    assert data["blocked_by"] == {"reason": "throttled", "key": "bank", "allowed": 1, "starts": 10, "per_s": 60.0}
    assert "'bank' limits its tasks to 1 at a time and 10 starts in 60 s" in data["explanation"]
    assert data["position"]["ahead"] == 2


async def test_explains_open_circuit_breaker(site: Site) -> None:
    task = site.peer.put()
    breaker = Breaker("handler", "shop.charge", BreakerRule(), "open", site.peer.machine.elapsed + 30_000)
    store = site.peer.machine._store
    store.breakers.put(breaker)
    data = await explain(site, task)
    assert data["reason"] == "circuit_open"
    assert data["blocked_by"]["key"] == "shop.charge"
    assert data["blocked_by"]["until"] in data["explanation"]


# --- running and ended ------------------------------------------------------------------------------------------------


async def test_explains_running_task_with_peer_and_timeout(site: Site) -> None:
    site.peer.succeed(site.peer.put())
    task = site.peer.put(timeout_ms=60_000)
    site.peer.start(task)
    data = await explain(site, task)
    run = data["run"]
    assert (run["peer"], run["attempt"], run["phase"], run["checkpoint"]) == (ME, 1, "main", None)
    assert run["timeout_left_s"] == 60.0
    assert run["expected_s"] is not None
    assert f"Attempt 1 has been running on peer {ME} since {run['since']}" in data["explanation"]
    assert "The attempt times out in 60.0 s." in data["explanation"]


async def test_explains_that_the_failure_handler_of_the_task_is_running(site: Site) -> None:
    task = site.peer.put(options=TaskOptions(on_failure=HandlerCall("builtin.noop", b"{}")))
    site.peer.fail(task)
    site.peer.start(task)
    data = await explain(site, task)
    assert data["run"]["phase"] == "failure"
    assert "It is running the failure handler builtin.noop." in data["explanation"]


async def test_explains_finished_tasks(site: Site) -> None:
    done, failed, cancelled = site.peer.put(), site.peer.put(), site.peer.put()
    site.peer.succeed(done)
    site.peer.fail(failed)
    site.peer._apply(Cancel(cancelled, "changed my mind"))
    assert f"Attempt 1 succeeded on peer {ME} at" in (await explain(site, done))["explanation"]
    data = await explain(site, failed)
    assert "failed permanently at" in data["explanation"]
    assert "GatewayDown: no response" in data["explanation"]
    assert data["plan"]["action"] == "fail"
    assert f"quorate task retry {failed}" in data["explanation"]
    assert "was cancelled at" in (await explain(site, cancelled))["explanation"]
    assert "changed my mind" in (await explain(site, cancelled))["explanation"]


async def test_explains_deadline_and_total_timeout(site: Site) -> None:
    options = TaskOptions(at_deadline="cancel", total_timeout_ms=90_000)
    task = site.peer.put(held=True, deadline_ms=START_MS + 86_400_000, options=options)
    data = await explain(site, task)
    assert "Its deadline is 2026-05-29T20:26:40.000Z, when it will be cancelled." in data["explanation"]
    assert "Its total timeout expires in 90.0 s." in data["explanation"]


async def test_reports_no_suitable_peer_when_no_peer_is_live(site: Site) -> None:
    task = site.peer.put()
    site.peer._apply(CloseSession(ME, 1))
    assert (await explain(site, task))["reason"] == "no_suitable_peer"
    assert site.peer.machine.tasks[task].state == "ready"
    site.peer._apply(Claim(ME, 1, ()))

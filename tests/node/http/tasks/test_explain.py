"""Why a task is where it is: for every state and reason a sentence a stranger understands, and the same as fields."""

from typing import Any

from quorate.consensus.fsm.records.breakers import Breaker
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
    status, told = await site.get(f"/v1/tasks/{task}/why")
    assert status == 200, told
    assert told["id"] == task
    assert told["why"].endswith("."), told["why"]
    return dict(told)


def open_session(site: Site, peer: str = ME, *, slots: int = 4, **info: Any) -> None:
    site.peer._apply(OpenSession(peer, 1, SESSION_MS, PeerDescriptor("", slots, HANDLERS, **info)))


# --- held -------------------------------------------------------------------------------------------------------------


async def test_held_by_its_submitter(site: Site) -> None:
    task = site.peer.put(held=True, principal="alice")
    told = await explain(site, task)
    assert (told["state"], told["reason"]) == ("held", None)
    assert "submitted by alice to be held" in told["why"]
    assert f"/v1/tasks/{task}/ready" in told["why"]


async def test_held_because_it_is_suspected_of_killing_peers(site: Site) -> None:
    task = site.peer.put()
    record = site.peer.machine.tasks[task]
    record.state, record.reason, record.peer_failures = record.state.HELD, "quarantined", 5
    told = await explain(site, task)
    assert told["reason"] == "quarantined"
    assert "5 peers died while they ran it" in told["why"]


async def test_held_for_a_person(site: Site) -> None:
    task = site.peer.put()
    record = site.peer.machine.tasks[task]
    record.state, record.reason = record.state.HELD, "needs_person"
    record.error = TaskError("Refund", "the bank said no")
    told = await explain(site, task)
    assert "waits for a person" in told["why"]
    assert "Refund: the bank said no" in told["why"]


# --- scheduled and blocked --------------------------------------------------------------------------------------------


async def test_not_before_the_time_asked_for(site: Site) -> None:
    task = site.peer.put(not_before_ms=START_MS + 86_400_000)
    told = await explain(site, task)
    assert told["until"] == told["expected_start"] == "2026-05-29T20:26:40.000Z"
    assert told["until"] in told["why"]


async def test_a_retry_is_counted_and_says_what_went_wrong(site: Site) -> None:
    task = site.peer.put(retry=Retry(max=3))
    error = TaskError("GatewayDown", "no answer")
    site.peer._apply(Finish(task, site.peer.start(task), (SetError(error, 60_000),)))
    told = await explain(site, task)
    assert told["retry"]["number"] == 1
    assert (told["retry"]["max"], told["retry"]["error"]) == (3, "GatewayDown")
    assert "Attempt 1 failed: GatewayDown: no answer." in told["why"]
    assert "Retry 1 of 3 comes in 60.0 s." in told["why"]
    assert told["until"] == told["expected_start"]


async def test_a_handler_that_asked_for_later_is_not_called_a_failure(site: Site) -> None:
    task = site.peer.put()
    site.peer._apply(Finish(task, site.peer.start(task), (SnoozeAttempt(30_000, "not open yet"),)))
    told = await explain(site, task)
    assert "Its handler asked to be run again later" in told["why"]
    assert told["retry"]["snoozes"] == 1


async def test_blocked_says_on_which_and_how_far_those_are(site: Site) -> None:
    first, second = site.peer.put(), site.peer.put(held=True)
    task = site.peer.put(after=(first, second))
    site.peer.start(first)
    told = await explain(site, task)
    assert [(need["id"], need["state"]) for need in told["waits_for"]] == [(first, "running"), (second, "held")]
    assert "waits for 2 of the 2 tasks it comes after (1 running, 1 held)" in told["why"]
    site.peer._apply(Finish(first, site.peer.machine.tasks[first].fence, ()))


# --- ready ------------------------------------------------------------------------------------------------------------


async def test_ready_says_its_place_in_line(site: Site) -> None:
    site.peer.put()
    low, high = site.peer.put(priority=-5), site.peer.put(priority=5)
    told = await explain(site, low)
    assert (told["place"]["ahead"], told["place"]["priority"], told["place"]["head_start_s"]) == (2, -5, -50.0)
    assert "2 tasks stand before it in queue default of namespace default" in told["why"]
    told = await explain(site, high)
    assert (told["place"]["ahead"], told["reason"], told["obstacle"]) == (0, None, None)
    assert f"It may run at once on {ME}." in told["why"]


async def test_all_peers_busy_is_no_obstacle_and_the_start_is_told_when_run_times_are_known(site: Site) -> None:
    for _ in range(4):
        site.peer.succeed(site.peer.put())
    for _ in range(4):
        site.peer.start(site.peer.put())
    task = site.peer.put()
    told = await explain(site, task)
    assert [(peer["peer"], peer["obstacle"]) for peer in told["peers"]] == [(ME, "busy")]
    assert f"Every peer that may run it is busy ({ME})" in told["why"]
    assert told["expected_start"] is not None
    assert "should start by" in told["why"]


async def test_no_peer_has_the_handler(site: Site) -> None:
    told = await explain(site, site.peer.put(handler="shop.pack"))
    assert (told["reason"], told["obstacle"]["reason"]) == ("no_suitable_peer", "no_suitable_peer")
    assert "no live peer has the handler 'shop.pack'; start a peer that has it".capitalize()[1:] in told["why"][1:]


async def test_what_each_peer_lacks_is_told_exactly(site: Site) -> None:
    open_session(site, resources={"cpu": 2_000}, region="us")
    open_session(site, "b", resources={"cpu": 8_000, "gpu": 1_000}, region="us")
    where = (Constraint("region", "=", ("eu",)),)
    task = site.peer.put(terms=TaskOptions(requires={"cpu": 4_000, "gpu": 1_000}, where=where))
    told = await explain(site, task)
    assert told["reason"] == "no_suitable_peer"
    assert {peer["peer"]: peer["missing"] for peer in told["peers"]} == {
        "a": ["region = eu", "cpu 4: it has 2", "gpu 1: it has 0"],
        "b": ["region = eu"],
    }
    assert "a (region = eu, cpu 4: it has 2, gpu 1: it has 0), b (region = eu)" in told["why"]


async def test_what_is_taken_by_others_is_told_with_how_much_is_left(site: Site) -> None:
    open_session(site, resources={"gpu": 2_000})
    site.peer.start(site.peer.put(terms=TaskOptions(requires={"gpu": 1_500})))
    told = await explain(site, site.peer.put(terms=TaskOptions(requires={"gpu": 1_000})))
    assert told["reason"] == "no_free_peer"
    assert told["peers"] == [{"peer": ME, "obstacle": "no_free_peer", "missing": ["gpu 1: 0.5 of 2 is free"]}]


async def test_the_peer_that_makes_room_for_what_has_waited_long_is_told(site: Site) -> None:
    open_session(site, resources={"gpu": 2_000})
    site.peer.start(site.peer.put(terms=TaskOptions(requires={"gpu": 1_500})))
    task = site.peer.put(terms=TaskOptions(requires={"gpu": 1_000}))
    assert "room_at" not in (await explain(site, task))["obstacle"]
    site.peer.advance_time(10.0)
    told = await explain(site, task)
    assert told["obstacle"] == {"reason": "no_free_peer", "room_at": ME}
    assert f"{ME} gives what is missing to nothing that stands behind it" in told["why"]


async def test_a_pause_is_told_with_who_and_why(site: Site) -> None:
    task = site.peer.put(queue="slow")
    site.peer._apply(Pause("queue", "default/slow", "the printer burns", "alice"))
    told = await explain(site, task)
    assert told["reason"] == "paused"
    (paused,) = told["obstacle"]["pauses"]
    assert (paused["kind"], paused["name"], paused["why"], paused["by"]) == (
        "queue", "default/slow", "the printer burns", "alice",
    )  # fmt: skip
    assert "Queue default/slow is paused since" in told["why"]
    assert "by alice: the printer burns." in told["why"]


async def test_every_peer_paused_one_by_one_is_told_as_a_pause_of_each(site: Site) -> None:
    open_session(site)
    open_session(site, "b")
    task = site.peer.put()
    site.peer._apply(Pause("peer", ME, "disk", "alice"))
    assert (await explain(site, task))["obstacle"] is None
    site.peer._apply(Pause("peer", "b", "a look"))
    told = await explain(site, task)
    assert told["reason"] == "paused"
    assert sorted((one["kind"], one["name"]) for one in told["obstacle"]["pauses"]) == [("peer", ME), ("peer", "b")]
    assert f"eer {ME} is paused since" in told["why"]


async def test_a_namespace_that_runs_as_much_as_it_may(site: Site) -> None:
    site.peer._apply(SetNamespace("default", running=1))
    site.peer.start(site.peer.put())
    told = await explain(site, site.peer.put())
    assert told["obstacle"] == {"reason": "quota", "running": 1, "allowed": 1}
    assert "Namespace default may run 1 tasks at once, and runs 1." in told["why"]


async def test_a_throttle_says_its_limits_and_the_place_in_its_line(site: Site) -> None:
    terms = TaskOptions(throttle=Throttle("bank", running=1, starts=10, per_ms=60_000))
    for _ in range(2):
        site.peer.put(terms=terms)
    told = await explain(site, site.peer.put(terms=terms))
    assert told["obstacle"] == {"reason": "throttled", "key": "bank", "allowed": 1, "starts": 10, "per_s": 60.0}
    assert "'bank' are limited to 1 at once and 10 starts in 60 s" in told["why"]
    assert told["place"]["ahead"] == 2


async def test_an_open_circuit_says_when_it_is_tried_again(site: Site) -> None:
    task = site.peer.put()
    breaker = Breaker("handler", "shop.charge", BreakerRule(), "open", site.peer.machine.elapsed + 30_000)
    store = site.peer.machine._store
    store.breakers.put(breaker.key, breaker)
    store.breaker_index.add(breaker)
    told = await explain(site, task)
    assert told["reason"] == "circuit_open"
    assert told["obstacle"]["key"] == "shop.charge"
    assert told["obstacle"]["until"] in told["why"]


# --- running and ended ------------------------------------------------------------------------------------------------


async def test_running_says_where_since_when_how_long_it_takes_and_when_it_must_end(site: Site) -> None:
    site.peer.succeed(site.peer.put())
    task = site.peer.put(timeout_ms=60_000)
    site.peer.start(task)
    told = await explain(site, task)
    run = told["run"]
    assert (run["peer"], run["attempt"], run["phase"], run["checkpoint"]) == (ME, 1, "main", None)
    assert run["timeout_left_s"] == 60.0
    assert run["expected_s"] is not None
    assert f"Attempt 1 runs on peer {ME} since {run['since']}" in told["why"]
    assert "Its timeout is in 60.0 s." in told["why"]


async def test_the_failure_handler_is_told_apart_from_the_task_itself(site: Site) -> None:
    task = site.peer.put(terms=TaskOptions(on_failure=HandlerCall("builtin.noop", b"{}")))
    site.peer.fail(task)
    site.peer.start(task)
    told = await explain(site, task)
    assert told["run"]["phase"] == "failure"
    assert "It is that of the failure handler builtin.noop." in told["why"]


async def test_how_it_ended(site: Site) -> None:
    done, failed, cancelled = site.peer.put(), site.peer.put(), site.peer.put()
    site.peer.succeed(done)
    site.peer.fail(failed)
    site.peer._apply(Cancel(cancelled, "changed my mind"))
    assert f"Attempt 1 succeeded on peer {ME} at" in (await explain(site, done))["why"]
    told = await explain(site, failed)
    assert "failed for good at" in told["why"]
    assert "GatewayDown: no answer" in told["why"]
    assert told["plan"]["action"] == "fail"
    assert f"/v1/tasks/{failed}/retry" in told["why"]
    assert "was cancelled at" in (await explain(site, cancelled))["why"]
    assert "changed my mind" in (await explain(site, cancelled))["why"]


async def test_the_times_that_will_end_it_are_told_in_every_state(site: Site) -> None:
    terms = TaskOptions(at_deadline="cancel", total_timeout_ms=90_000)
    task = site.peer.put(held=True, deadline_ms=START_MS + 86_400_000, terms=terms)
    told = await explain(site, task)
    assert "Its deadline is 2026-05-29T20:26:40.000Z, and then it is cancelled." in told["why"]
    assert "Its total timeout is in 90.0 s." in told["why"]


async def test_every_peer_gone_is_told_as_no_suitable_peer(site: Site) -> None:
    task = site.peer.put()
    site.peer._apply(CloseSession(ME, 1))
    assert (await explain(site, task))["reason"] == "no_suitable_peer"
    assert site.peer.machine.tasks[task].state == "ready"
    site.peer._apply(Claim(ME, 1, ()))

"""Handlers with `isolation="process"`, which have a worker process to themselves."""

import os
from collections.abc import Callable

import pytest
from structlog.testing import capture_logs

from quorate.consensus.protocol.commands import Done, Refused, SaveCheckpoint
from quorate.consensus.protocol.handler_rpc import GetValue, RpcRequest, RpcResponse, ValueReply
from quorate.node.handlers.effects import StagingSettings
from quorate.node.security.authorization import Permissions
from quorate.node.system.clock import BOOT_CLOCK
from quorate.node.workers.pool.health import STALL_S
from quorate.scheduling.model.effects import CustomEvent, PutValue, SavedCheckpoint, checksum_of
from quorate.scheduling.model.task import Failed, Returned, Succeeded
from tests.node.workers.harness import error_type, is_alive, pool_harness, value_of

# These tests start several child processes, each of which imports the test modules.
pytestmark = pytest.mark.timeout(120)


async def test_isolated_handler_gets_task_context_and_its_child_process_is_reused() -> None:
    async with pool_harness() as harness:
        parent = "01J00000000000000000000009"
        attempt = harness.start("t.facts_isolated", results={parent: [1]}, timeout_s=60)
        facts = value_of(await harness.outcome(attempt))
        assert facts["pid"] != os.getpid()
        assert (facts["task"], facts["fence"], facts["principal"]) == (attempt.task, attempt.fence, "ann")
        assert facts["results"] == {parent: [1]}
        assert 0 < facts["remaining"] <= 60
        again = value_of(await harness.run("t.facts_isolated"))
        assert again["pid"] == facts["pid"], "the child must be reused for the next attempt"


async def test_handler_in_child_process_sees_its_scheduled_time() -> None:
    async with pool_harness() as harness:
        facts = value_of(await harness.run("t.facts_isolated", schedule="shop/report", occurrence_ms=1_767_225_600_500))
        assert (facts["schedule"], facts["occurrence"]) == ("shop/report", "2026-01-01T00:00:00.500000+00:00")


@pytest.mark.exhaustive
@pytest.mark.parametrize("handler", ["t.facts", "t.facts_isolated"])
async def test_handler_in_worker_process_sees_cluster_time_instead_of_host_time(handler: str) -> None:
    cluster_time_s = 4_000_000_000
    async with pool_harness() as harness:
        offset_ms = round((cluster_time_s - BOOT_CLOCK.monotonic()) * 1000)
        facts = value_of(await harness.run(handler, clock_offset_ms=offset_ms))
        assert facts["now"] == pytest.approx(cluster_time_s, abs=60)


async def test_handler_in_child_process_can_submit_tasks() -> None:
    async with pool_harness() as harness:
        outcome = await harness.run("t.stage_isolated")
        assert isinstance(outcome, Succeeded)
        assert [(task.id, task.handler, task.priority) for task in outcome.staged] == [
            (value_of(outcome)[0], "t.add", 0),
            (value_of(outcome)[1], "t.add", 5),
        ]


async def test_handler_in_child_process_sends_requests_to_peer_through_parent_process() -> None:
    requests: list[RpcRequest] = []
    responses: list[RpcResponse] = [ValueReply(b"41", 7), Done(["3"]), Refused("stale_fence", "another has it")]

    def listen(request: RpcRequest, reply: Callable[[RpcResponse], None]) -> None:
        requests.append(request)
        reply(responses.pop(0))

    async with pool_harness() as harness:
        harness.pool.request_listener = listen
        state = b'{"far":0}'
        attempt = harness.start(
            "t.effects_isolated", checkpoints=(SavedCheckpoint(2, 1, 1, 0, state, checksum_of(state)),)
        )
        outcome = await harness.outcome(attempt)
        assert value_of(outcome) == [{"far": 0}, 41, 7, 3, "stale_fence"]
        assert isinstance(outcome, Succeeded)
        assert outcome.effects == (PutValue("shop", "k", b"42", 7), CustomEvent("kept", '{"n":3}'))
    assert [type(request) for request in requests] == [GetValue, SaveCheckpoint, SaveCheckpoint]
    assert {(sent.task, sent.fence) for sent in requests[1:] if isinstance(sent, SaveCheckpoint)} == {
        (attempt.task, attempt.fence)
    }


async def test_parent_process_rejects_unauthorized_side_effects_from_child() -> None:
    rules = StagingSettings(principals={"ann": Permissions(frozenset(["shop"]))})
    async with pool_harness(staging=rules) as harness:
        outcome = await harness.run("t.cheat_isolated")
        assert isinstance(outcome, Failed)
        assert (outcome.error.type, outcome.error.code) == ("StagedRefused", "forbidden")
        assert "namespace 'other'" in outcome.error.message


async def test_printing_in_handler_does_not_corrupt_messages_to_parent_process() -> None:
    async with pool_harness() as harness:
        assert value_of(await harness.run("t.print_isolated")) == "printed"


@pytest.mark.exhaustive
@pytest.mark.parametrize(("handler", "args", "message"), [("t.die", {"code": 3}, "3"), ("t.segfault", {}, "SIGSEGV")])
async def test_child_crash_fails_attempt_and_child_is_replaced(
    handler: str, args: dict[str, int], message: str
) -> None:
    async with pool_harness() as harness:
        outcome = await harness.run(handler, args)
        assert error_type(outcome) == "ProcessDied"
        assert isinstance(outcome, Failed)
        assert message in outcome.error.message
        assert value_of(await harness.run("t.print_isolated")) == "printed"


async def test_isolated_handler_receives_cancellation() -> None:
    async with pool_harness() as harness:
        attempt = harness.start("t.wait_isolated")
        await harness.wait_until_started(attempt)
        harness.pool.cancel(attempt.task, attempt.fence)
        outcome = await harness.outcome(attempt)
        assert outcome == Returned("cancelled") or value_of(outcome) == "cancelled"


async def test_handler_in_child_process_is_notified_of_lease_loss() -> None:
    async with pool_harness() as harness:
        # Start the child first so that the second attempt begins promptly.
        await harness.run("t.print_isolated")
        attempt = harness.start("t.lost_isolated")
        await harness.wait_until_started(attempt)
        harness.pool.notify_lease_lost()
        outcome = await harness.outcome(attempt)
        assert outcome == Returned("lost") or value_of(outcome) == "lost"


@pytest.mark.slow
async def test_child_that_ignores_cancellation_is_killed() -> None:
    async with pool_harness() as harness:
        attempt = harness.start("t.hog_isolated")
        await harness.wait_until_started(attempt)
        harness.pool.cancel(attempt.task, attempt.fence)
        assert await harness.outcome(attempt) == Returned("cancelled")
        assert value_of(await harness.run("t.print_isolated")) == "printed"


@pytest.mark.slow
async def test_timed_out_child_process_is_killed_and_its_worker_thread_is_freed() -> None:
    async with pool_harness() as harness:
        await harness.run("t.print_isolated")
        assert error_type(await harness.run("t.hog_isolated", timeout_s=0.1)) == "TimeoutError"
        await harness.wait_until(lambda: not harness.still_running, "the process is killed")
        assert value_of(await harness.run("t.print_isolated")) == "printed"


async def test_stop_kills_running_children() -> None:
    async with pool_harness() as harness:
        pid = value_of(await harness.run("t.facts_isolated"))["pid"]
        hog = harness.start("t.hog_isolated")
        await harness.wait_until_started(hog)
        await harness.pool.drain(0.2)
        await harness.pool.close(1.0)
        assert await harness.outcome(hog) == Returned("draining")
        await harness.wait_until(lambda: not is_alive(pid), "the child is gone")


async def test_isolated_handler_runs_on_the_main_thread() -> None:
    async with pool_harness() as harness:
        assert value_of(await harness.run("t.main_thread")) is True


@pytest.mark.slow
async def test_crash_is_logged_by_the_replacement_if_no_shared_worker_serves(capfd: pytest.CaptureFixture[str]) -> None:
    async with pool_harness(processes=True) as harness:
        await harness.run("t.facts_isolated")
        (shared,) = harness.pool.supervisor.serving(isolated=False)
        shared.kill("the test replaces it")
        assert error_type(await harness.run("t.segfault")) == "ProcessDied"
        message = "Attempt 1 of t.segfault failed: ProcessDied"
        await harness.wait_until(lambda: message in capfd.readouterr().err, "a worker has logged the crash")


async def test_peer_logs_the_failures_that_still_wait_for_a_worker_when_it_stops() -> None:
    with capture_logs() as events:
        async with pool_harness() as harness:
            harness.workers[0].heartbeat.silent_s = STALL_S / 2
            assert error_type(await harness.run("t.segfault")) == "ProcessDied"
    assert [event["handler"] for event in events if event["event"] == "attempt_failed"] == ["t.segfault"]

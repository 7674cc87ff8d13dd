"""Worker processes are replaced when handlers misbehave, and only the guilty attempt fails."""

import asyncio
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from quorate.node.handlers.registry import HandlerModuleError
from quorate.node.workers.pool import supervisor
from quorate.scheduling.model.task import AttemptOutcome, Failed, Returned
from tests.node.workers.harness import PoolHarness, error_type, is_alive, pool_harness, unstarted, value_of
from tests.polling import eventually

ROOT = Path(__file__).resolve().parents[4]


def suspect_reason(outcome: AttemptOutcome) -> str:
    assert isinstance(outcome, Returned), outcome
    assert outcome.group_size, outcome
    return outcome.reason


def innocent_reason(outcome: AttemptOutcome) -> str:
    assert isinstance(outcome, Returned), outcome
    assert not outcome.group_size, outcome
    return outcome.reason


async def read_pids(harness: PoolHarness, path: Path) -> list[int]:
    await harness.wait_until(path.exists, "the handler has written the process IDs")
    return [int(pid) for pid in (await asyncio.to_thread(path.read_text, "ascii")).split()]


async def test_crash_requeues_running_attempts_and_only_the_guilty_one_is_isolated_and_fails() -> None:
    async with pool_harness(processes=True) as harness:
        bystanders = [harness.start_gated(), harness.start_gated(handler="t.async_gate")]
        await harness.wait_until_started(*bystanders)
        assert "this attempt was running when the worker ended in " in suspect_reason(await harness.run("t.crash"))
        for attempt in bystanders:
            assert innocent_reason(await harness.outcome(attempt)) == "the worker process was killed by SIGSEGV"
        bystander = harness.start_gated(isolated=True)
        await harness.wait_until_started(bystander)
        guilty = await harness.run("t.crash", isolated=True)
        assert isinstance(guilty, Failed)
        assert guilty.error.type == "ProcessDied"
        assert guilty.error.message.startswith("the worker process was killed by SIGSEGV in ")
        assert "in crash" in guilty.error.traceback
        harness.open_gates()
        assert value_of(await harness.outcome(bystander))


async def test_attempts_that_had_not_started_survive_a_crash() -> None:
    async with pool_harness(processes=True, max_threads=1) as harness:
        await harness.run("t.add", {"a": 1})
        crash, queued = harness.start("t.crash"), harness.start("t.add", {"a": 1})
        assert suspect_reason(await harness.outcome(crash))
        outcome = await harness.outcome(queued)
        assert outcome == unstarted("no_free_thread") or value_of(outcome) == 2


@pytest.mark.slow
async def test_suspect_without_a_fencing_token_is_isolated_locally() -> None:
    async with pool_harness(processes=True) as harness:
        assert error_type(await harness.run("t.crash", fence=0)) == "ProcessDied"


@pytest.mark.slow
@pytest.mark.parametrize("isolated", [False, True])
async def test_death_of_an_idle_worker_does_not_affect_the_next_attempt(isolated: bool) -> None:
    async with pool_harness(processes=True) as harness:
        first = value_of(await harness.run("t.pid", isolated=isolated))
        os.kill(first, signal.SIGKILL)
        # The event loop is blocked, so the pool sends the next attempt to the dead worker.
        eventually(lambda: not is_alive(first), 20, "the worker has died")
        assert value_of(await harness.run("t.pid", isolated=isolated)) != first


@pytest.mark.slow
async def test_worker_with_a_blocked_loop_is_replaced() -> None:
    async with pool_harness(processes=True, unresponsive_s=1.5) as harness:
        waiting = harness.start_gated(handler="t.async_gate")
        await harness.wait_until_started(waiting)
        pid = harness.pid_of(waiting)
        assert " in block_loop (handlers.py:" in suspect_reason(await harness.run("t.block_loop"))
        assert "was killed because" in innocent_reason(await harness.outcome(waiting))
        assert value_of(await harness.run("t.pid")) != pid
        assert not is_alive(pid)


@pytest.mark.slow
async def test_attempt_that_holds_the_gil_alone_may_finish_while_another_worker_takes_over() -> None:
    async with pool_harness(processes=True, unresponsive_s=1.0) as harness:
        holder = harness.start("t.hold_gil", {"seconds": 4})
        await harness.wait_until(lambda: harness.workers[0].heartbeat.silent_s > 0.5, "the handler holds the GIL")
        other = value_of(await harness.run("t.pid"))
        assert value_of(await harness.outcome(holder)) != other


@pytest.mark.slow
async def test_cpu_bound_attempts_get_more_workers_which_stop_when_idle(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.node.workers.pool.health.SATURATED_CPU", 0.001)  # The host may be busy.
    monkeypatch.setattr("quorate.node.workers.pool.health.CPU_SAMPLE_S", 0.5)
    monkeypatch.setattr("quorate.node.workers.pool.worker.IDLE_TIMEOUT_S", 1.0)
    async with pool_harness(processes=True, max_processes=2) as harness:
        attempts = [harness.start_gated(handler="t.spin") for _ in range(4)]
        await harness.wait_until_started(*attempts)
        assert [len(worker.jobs) for worker in harness.workers] == [2, 2]
        harness.open_gates()
        await harness.wait_until(lambda: len(harness.workers) == 1, "the second worker has stopped")


async def test_attempts_that_wait_for_io_share_one_worker() -> None:
    async with pool_harness(processes=True, max_processes=4) as harness:
        attempts = [harness.start("t.wait") for _ in range(4)]
        await harness.wait_until_started(*attempts)
        assert len(harness.workers) == 1
        await harness.pool.drain(0.0)


async def test_attempts_that_compute_briefly_and_mostly_wait_overlap(monkeypatch: pytest.MonkeyPatch) -> None:
    # Without CPU samples, the attempts behave like those that end before the worker's next sample.
    monkeypatch.setattr("quorate.node.workers.pool.health.CPU_SAMPLE_S", float("inf"))
    async with pool_harness(processes=True, max_processes=4) as harness:
        await harness.run("t.compute_then_wait", {"cpu_s": 0.01, "wait_s": 0.03})
        attempts = [harness.start("t.compute_then_wait", {"cpu_s": 0.01, "wait_s": 600}) for _ in range(4)]
        await harness.wait_until_started(*attempts)
        await harness.pool.drain(0.0)


@pytest.mark.slow
async def test_worker_is_recycled_after_a_number_of_attempts() -> None:
    async with pool_harness(processes=True, recycle_after_tasks=3) as harness:
        attempts = [harness.start("t.pid") for _ in range(4)]
        pids = [value_of(await harness.outcome(attempt)) for attempt in attempts]
        assert [pids.count(pid) for pid in dict.fromkeys(pids)] == [3, 1]
        await harness.wait_until(lambda: not is_alive(pids[0]), "the first worker has exited")


@pytest.mark.slow
async def test_worker_is_recycled_above_a_memory_limit_without_interrupting_attempts() -> None:
    async with pool_harness(processes=True, recycle_above_bytes=120_000_000) as harness:
        bystander = harness.start_gated()
        first = value_of(await harness.run("t.leak", {"size": 1}))
        assert value_of(await harness.run("t.leak", {"size": 120_000_000})) == first
        assert value_of(await harness.run("t.pid")) != first
        harness.open_gates()
        assert value_of(await harness.outcome(bystander)) == first


@pytest.mark.parametrize(
    "method", ["fork", *[pytest.param(name, marks=pytest.mark.slow) for name in ("spawn", "forkserver")]]
)
async def test_child_of_a_handler_inherits_no_sockets_or_signal_handlers(method: str) -> None:
    async with pool_harness(processes=True) as harness:
        (worker,) = harness.workers
        child = value_of(await harness.run("t.process_pool", {"method": method}))
        # Test runners may connect the standard streams to sockets.
        inherited = sum("socket:" in os.path.realpath(f"/proc/self/fd/{fd}") for fd in (1, 2))  # noqa: ASYNC240
        assert child == {"sockets": inherited, "sigterm_is_default": True, "blocked": []}
        assert harness.workers == [worker]
        assert not worker.retired


async def test_forked_copy_of_a_handler_does_not_report_an_outcome() -> None:
    async with pool_harness(processes=True) as harness:
        assert value_of(await harness.run("t.fork_and_return")) == "parent"


@pytest.mark.slow
async def test_sigterm_to_a_worker_and_its_command_fails_no_attempt() -> None:
    async with pool_harness(processes=True) as harness:
        bystander, interrupted = harness.start_gated(), harness.start_gated("pid", handler="t.command")
        (command,) = await read_pids(harness, harness.gate("pid"))
        await harness.wait_until_started(bystander)
        pid = harness.pid_of(bystander)
        os.kill(pid, signal.SIGTERM)
        os.kill(command, signal.SIGTERM)
        assert suspect_reason(await harness.outcome(interrupted)) == "the worker process received a signal"
        harness.open_gates()
        assert value_of(await harness.outcome(bystander)) == pid
        await harness.wait_until(lambda: not is_alive(pid), "the worker has stopped")


@pytest.mark.slow
async def test_descendants_end_with_their_worker() -> None:
    async with pool_harness(processes=True) as harness:
        attempt = harness.start_gated("pids", handler="t.commands")
        pids = await read_pids(harness, harness.gate("pids"))
        os.kill(pids[0], signal.SIGKILL)
        assert suspect_reason(await harness.outcome(attempt))
        assert not any(map(is_alive, pids)), "they must be gone before the task can run again"


PEER = """
import asyncio, sys
from tests.node.workers.harness import pool_harness

async def main():
    async with pool_harness(processes=True) as harness:
        harness.start("t.commands", {"path": sys.argv[1]})
        await asyncio.Event().wait()

asyncio.run(main())
"""


@pytest.mark.slow
def test_worker_that_holds_the_gil_and_its_descendants_end_with_a_killed_peer(tmp_path: Path) -> None:
    path = tmp_path / "pids"
    with subprocess.Popen(
        [sys.executable, "-c", PEER, path], cwd=ROOT, env=os.environ | {"TMPDIR": str(tmp_path)}
    ) as peer:
        try:
            eventually(path.exists, 60, "the handler has started its children")
            pids = [int(pid) for pid in path.read_text("ascii").split()]
            assert all(map(is_alive, pids))
        finally:
            peer.kill()
    eventually(lambda: not any(map(is_alive, pids)), 20, "all processes have ended")


# --- Namespaces ---


@pytest.mark.slow
async def test_async_handlers_of_different_namespaces_use_different_workers() -> None:
    async with pool_harness(processes=True) as harness:
        synchronous = [harness.start_gated(namespace=name) for name in ("shop", "vault")]
        await harness.wait_until_started(*synchronous)
        attempts = [harness.start_gated(handler="t.async_gate", namespace=name) for name in ("shop", "vault", "shop")]
        await harness.wait_until_started(*attempts)
        shop, vault, shop_again = map(harness.pid_of, attempts)
        (mixed,) = set(map(harness.pid_of, synchronous))
        assert shop == shop_again
        assert len({mixed, shop, vault}) == 3


# --- Startup ---

MODULE = """
import quorate

@quorate.task("m.{name}")
def handler(): return "{name}"
"""


@pytest.fixture
def module(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return the path of a module named `deployed` that workers can import."""
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setenv("PYTHONDONTWRITEBYTECODE", "1")
    return tmp_path / "deployed.py"


def write(path: Path, source: str) -> None:
    path.write_text(source, "utf-8")


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("source", "message"),
    [
        ("1 / 0", r"ZeroDivisionError.*deployed\.py, line 1"),
        ("import ctypes; ctypes.string_at(0)", "was killed by SIGSEGV during startup"),
        ("import quorate\n@quorate.on_worker_start\ndef connect(): raise OSError('down')", "connect failed.*down"),
    ],
)
async def test_failure_of_a_required_first_worker_prevents_startup(module: Path, source: str, message: str) -> None:
    write(module, source)
    with pytest.raises(HandlerModuleError, match=message):
        async with pool_harness(processes=True, modules=("deployed",)):
            pytest.fail("the pool opened")


@pytest.mark.slow
async def test_pool_reports_a_problem_until_a_replacement_starts_and_then_serves_the_new_code(module: Path) -> None:
    write(module, MODULE.format(name="old"))
    async with pool_harness(processes=True, modules=("deployed",), start_method="spawn") as harness:
        assert "deployed" not in sys.modules
        advertised: list[tuple[str, ...]] = []
        harness.pool.manifest_listener = lambda: advertised.append(harness.pool.supervisor.manifest.names())
        write(module, "raise RuntimeError('broken deploy')")
        os.kill(harness.workers[0].pid, signal.SIGKILL)
        await harness.wait_until(lambda: "broken deploy" in harness.pool.problem, "the replacement has failed")
        assert harness.pool.slots == 0
        write(module, MODULE.format(name="new"))
        await harness.wait_until(lambda: not harness.pool.problem, "a replacement has started")
        assert [name for names in advertised for name in names if name.startswith("m.")] == ["m.new"]
        assert value_of(await harness.run("m.new")) == "new"


HOOK = """
import os, time, quorate

@quorate.on_worker_start
def connect():
    if os.path.exists(__file__ + ".down"):
        {fault}

@quorate.task("m.alone", isolation="process")
def alone(): return "alone"
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fault", "problem"),
    [
        ("raise KeyboardInterrupt", "the start hook connect failed"),
        ("os._exit(3)", "ended with exit code 3 during startup"),
        ("time.sleep(3600)", "it was still running the start hook connect"),
        ("while True: pass", "it was still running the start hook connect"),
    ],
)
async def test_first_worker_is_retried(module: Path, monkeypatch: pytest.MonkeyPatch, fault: str, problem: str) -> None:
    monkeypatch.setattr(supervisor, "START_TIMEOUT_S", (0.2, 600.0))
    write(module, MODULE.format(name="new") + HOOK.format(fault=fault))
    write(down := module.with_suffix(".py.down"), "")
    async with pool_harness(processes=True, modules=("deployed",), wait_s=0.0) as harness:
        assert harness.pool.slots == 0
        await harness.wait_until(lambda: problem in harness.pool.problem, "the worker has failed")
        down.unlink()
        await harness.wait_until(lambda: not harness.pool.problem, "a worker has started")
        assert value_of(await harness.run("m.new")) == "new"


@pytest.mark.slow
async def test_isolated_handler_has_no_slots_while_its_workers_cannot_start(module: Path) -> None:
    write(module, MODULE.format(name="new") + HOOK.format(fault="raise OSError"))
    async with pool_harness(processes=True, modules=("deployed",)) as harness:
        write(down := module.with_suffix(".py.down"), "")
        attempt = harness.start("m.alone")
        await harness.wait_until(lambda: not harness.pool.slots_for("m.alone"), "the worker has failed")
        assert harness.pool.slots_for("m.new")
        harness.pool.cancel(attempt.task, attempt.fence)
        await harness.outcome(attempt)
        down.unlink()
        await harness.wait_until(lambda: harness.pool.slots_for("m.alone") > 0, "a worker has started")

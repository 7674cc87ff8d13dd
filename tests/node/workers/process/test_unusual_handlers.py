"""Handlers that fork, send signals or misuse shared resources affect no other task."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from quorate.node.workers.pool import pool, supervisor
from quorate.node.workers.process.event_loop import MIN_EXECUTOR_THREADS
from quorate.scheduling.model.task import Returned
from tests.node.workers import handlers, unusual_handlers
from tests.node.workers.harness import error_type, is_alive, pool_harness, value_of

MODULES = (handlers.__name__, unusual_handlers.__name__)


@pytest.mark.slow
@pytest.mark.parametrize("method", ["fork", "spawn"])
async def test_task_function_can_run_in_a_process_pool(method: str) -> None:
    async with pool_harness(processes=True, modules=MODULES) as harness:
        assert value_of(await harness.run("u.map_task", {"method": method})) == [4, 9]


async def test_forked_child_keeps_its_exit_code_and_fails_no_attempt(capfd: pytest.CaptureFixture[str]) -> None:
    async with pool_harness(processes=True, modules=MODULES) as harness:
        assert value_of(await harness.run("u.fork_and_exit", {"code": 3})) == 3
        assert value_of(await harness.run("u.fork_and_exit", {"code": None})) == 1
    output = capfd.readouterr().err
    assert "ValueError: the child failed" in output
    assert "Attempt 1" not in output


@pytest.mark.slow
async def test_child_can_print_and_log_if_it_was_forked_while_another_thread_was_writing() -> None:
    async with pool_harness(processes=True, modules=MODULES) as harness:
        # The first attempt forks while the other thread imports the log formatter.
        for _ in range(2):
            assert value_of(await harness.run("u.fork_while_writing")) == [0] * 10


async def test_closing_standard_output_does_not_affect_later_attempts(capfd: pytest.CaptureFixture[str]) -> None:
    async with pool_harness(processes=True, modules=MODULES) as harness:
        for _ in range(2):
            assert value_of(await harness.run("u.close_stdout")) is None
    assert capfd.readouterr().out.count("a report") == 2


@pytest.mark.exhaustive
@pytest.mark.parametrize("processes", [False, True])
async def test_frozen_exception_is_reported_with_its_own_type(processes: bool) -> None:
    async with pool_harness(processes=processes, modules=MODULES) as harness:
        assert error_type(await harness.run("u.frozen")) == "FrozenError"


@pytest.mark.slow
async def test_handler_that_signals_its_own_worker_fails_instead_of_being_requeued_forever() -> None:
    async with pool_harness(processes=True, modules=MODULES) as harness:
        assert error_type(await harness.run("u.terminate_group", isolated=True)) == "TimeoutExpired"


@pytest.mark.slow
async def test_attempt_is_requeued_if_a_stop_signal_reaches_its_worker_before_the_peer(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(pool, "SIGNAL_GRACE_S", 600.0)
    async with pool_harness(processes=True, modules=MODULES) as harness:
        attempt = harness.start("u.terminate_group", isolated=True)
        await harness.wait_until(lambda: any(w.retired and not w.jobs for w in harness.workers), "the handler fails")
        await harness.pool.drain(0.0)
        assert await harness.outcome(attempt) == Returned("draining")


@pytest.mark.slow
async def test_stopped_worker_is_replaced_even_if_it_runs_only_one_attempt() -> None:
    async with pool_harness(processes=True, unresponsive_s=1.0) as harness:
        attempt = harness.start_gated()
        await harness.wait_until_started(attempt)
        os.kill(harness.pid_of(attempt), signal.SIGSTOP)
        assert isinstance(await harness.outcome(attempt), Returned)


@pytest.mark.slow
async def test_worker_is_replaced_when_hung_calls_use_up_its_executor(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(supervisor, "STOP_TIMEOUT_S", 0.1)
    async with pool_harness(processes=True, modules=MODULES) as harness:
        pid = value_of(await harness.run("u.use_thread"))
        for attempt in [harness.start("u.leak_thread", timeout_s=1) for _ in range(MIN_EXECUTOR_THREADS)]:
            assert error_type(await harness.outcome(attempt)) == "TimeoutError"
        await harness.wait_until(lambda: not is_alive(pid), "the worker has been replaced")
        assert value_of(await harness.run("u.use_thread")) != pid


@pytest.mark.slow
async def test_handler_module_can_patch_the_standard_library_with_gevent(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    source = f"from gevent import monkey\nmonkey.patch_all()\nfrom {handlers.__name__} import *\n"
    (tmp_path / "patched.py").write_text(source, "utf-8")
    monkeypatch.syspath_prepend(tmp_path)
    async with pool_harness(processes=True, modules=("patched",)) as harness:
        attempts = [harness.start_gated(), harness.start_gated(), harness.start_gated(handler="t.async_gate")]
        await harness.wait_until_started(*attempts)
        command = harness.start_gated("pid", handler="t.command")
        await harness.wait_until(harness.gate("pid").exists, "the command runs")
        os.kill(int(harness.gate("pid").read_text("ascii")), signal.SIGKILL)
        assert error_type(await harness.outcome(command)) == "CalledProcessError"
        cleanup = harness.directory / "cleanup"
        timed_out = await harness.run("t.repeat", {"path": str(cleanup), "activity": "block"}, timeout_s=0.3)
        assert error_type(timed_out) == "TimeoutError"
        assert cleanup.read_text().startswith("Interrupted")
        harness.open_gates()
        for attempt in attempts:
            assert value_of(await harness.outcome(attempt))


async def test_attempt_that_another_handler_cancels_is_requeued_as_a_suspect() -> None:
    async with pool_harness(modules=MODULES) as harness:
        bystander = harness.start_gated(handler="t.async_gate")
        await harness.wait_until_started(bystander)
        assert value_of(await harness.run("u.cancel_others")) is None
        outcome = await harness.outcome(bystander)
        assert isinstance(outcome, Returned)
        assert outcome.group_size == 1
        assert error_type(await harness.run("u.raise_cancelled")) == "CancelledError"


async def test_unfinished_lines_of_a_handler_and_its_child_are_printed_once(capfd: pytest.CaptureFixture[str]) -> None:
    async with pool_harness(processes=True, modules=MODULES) as harness:
        await harness.run("u.unfinished_lines")
    output = capfd.readouterr().out
    assert (output.count("from the parent"), output.count("from the child")) == (1, 1)


async def test_peer_releases_the_shared_memory_of_a_replaced_worker() -> None:
    def count_mappings() -> int:
        return Path("/proc/self/maps").read_text("utf-8").count("memfd:quorate-worker")

    async with pool_harness(processes=True) as harness:
        before, worker = count_mappings(), harness.workers[0]
        await harness.run("t.crash")
        assert worker not in harness.workers
        assert count_mappings() == before - 1 + len(harness.workers)


@pytest.mark.slow
def test_exit_code_is_unchanged_if_standard_error_is_a_closed_pipe() -> None:
    source = "from quorate.node.system import logs; logs.configure_logging(logs.DEFAULT_LOGGING); "
    source += "logs.get_structured_logger('peer').info('stopped')"
    read_end, write_end = os.pipe()
    os.close(read_end)
    with open(write_end, "wb") as pipe:
        environment = os.environ | {"PYTHONUNBUFFERED": ""}
        assert subprocess.run([sys.executable, "-c", source], stderr=pipe, env=environment, check=False).returncode == 0


async def test_peer_warns_while_it_waits_for_its_first_worker(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(supervisor, "SLOW_START_S", 0.01)
    monkeypatch.setattr(pool, "RECOVERY_CHECK_S", 0.02)
    with capture_logs() as events:
        async with pool_harness(processes=True):
            assert "worker_start_slow" in [event["event"] for event in events]


@pytest.mark.slow
async def test_each_isolated_attempt_begins_in_the_first_working_directory(tmp_path: Path) -> None:
    async with pool_harness(processes=True, modules=MODULES) as harness:
        pid = value_of(await harness.run("u.change_directory", {"path": str(tmp_path)}, isolated=True))
        assert value_of(await harness.run("u.locate", isolated=True)) == [pid, os.getcwd()]


@pytest.mark.slow
async def test_shared_worker_is_replaced_when_a_handler_changes_its_working_directory(tmp_path: Path) -> None:
    async with pool_harness(processes=True, modules=MODULES) as harness:
        pid = value_of(await harness.run("u.change_directory", {"path": str(tmp_path)}))
        await harness.wait_until(lambda: not is_alive(pid), "the worker has been replaced")
        assert value_of(await harness.run("u.locate"))[1] == os.getcwd()


@pytest.mark.slow
@pytest.mark.parametrize("isolated", [False, True])
async def test_worker_is_replaced_before_leaked_files_reach_its_limit(isolated: bool) -> None:
    async with pool_harness(processes=True, modules=MODULES) as harness:
        pid = value_of(await harness.run("u.leak_files", {"limit": 200, "count": 185}, isolated=isolated))
        await harness.wait_until(lambda: not is_alive(pid), "the worker has been replaced")
        assert value_of(await harness.run("u.locate", isolated=isolated))[0] != pid

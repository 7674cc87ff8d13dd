"""Start each system with its default settings, and drive it through the calls that its users would write.

The rivals are imported only when they start, so this module can be imported without them.
"""

import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import quorate
from bench import slow_disk
from bench.cluster import IDS, LOG_TAIL_CHARS, READY_TIMEOUT_S, BenchCluster, wait_until
from bench.rivals import calls
from bench.rivals.apps.work import REDIS_URL_VARIABLE
from bench.rivals.rows import Setup
from quorate.netsim.live.network.ports import free_ports
from quorate.platforms.launcher import ProcessLauncher

WORKER_PROCESSES = os.cpu_count() or 1
"""One per core, which is the default of both rivals. Quorate also adds workers up to the number of cores."""
RESULT_TIMEOUT_MS = 120_000
FLUSH_DELAY_S = 0.002
"""The time that the setup `slow-disk` adds to each flush."""
PREFORK_SETUPS = ("isolated", "recycled")
"""In these setups, the workers also import `apps.large`, and each process runs one task at a time."""


@dataclass(frozen=True)
class System:
    """A running task queue.

    Attributes:
        servers: Every process except the client. Their descendants also belong to the system.
        noop: The task that returns 1. In the setup `recycled`, it does so only as the first task of its process.
        cpu: The CPU-bound task.
        submit: Submits a task with one argument and returns a handle.
        result: Waits for the result of a handle.
        run: Submits a no-op and waits for its result.
        run_bulk: Runs a number of no-ops through the bulk interface and returns their results.
        run_chain: Runs a number of no-ops that each wait for the previous one, and returns the last result.
        cluster: Quorate's peers.

    Restate has only the idle rows, and therefore no `cpu`, `run_bulk` or `run_chain`.
    """

    servers: ProcessLauncher
    noop: Any
    cpu: Any
    submit: Callable[[Any, object], Any]
    result: Callable[[Any], object]
    run: Callable[[], object]
    run_bulk: Callable[[int], Sequence[object]] | None = None
    run_chain: Callable[[int], object] | None = None
    cluster: BenchCluster | None = None


@dataclass(frozen=True)
class Engine:
    """A running workflow engine.

    Attributes:
        submit: Starts the workflow of a name with a number of steps or children, and returns a handle.
        result: Waits for the result of a handle.
        awaits_signal: Returns whether the engine has recorded that the workflow of a handle waits for its signal.
        signal: Sends a number to the workflow of a handle.
    """

    submit: Callable[[str, int], Any]
    result: Callable[[Any], object]
    awaits_signal: Callable[[Any], bool]
    signal: Callable[[Any, int], object]


@contextmanager
def start_quorate(directory: Path, setup: Setup) -> Iterator[System]:
    from bench.rivals.apps import quorate_app as app

    module = (slow_disk.__name__, str(FLUSH_DELAY_S)) if setup == "slow-disk" else (calls.__name__,)
    if setup in PREFORK_SETUPS:
        noop = app.number_in_process if setup == "recycled" else app.isolated_noop
        workers = {"max": WORKER_PROCESSES, "recycle_after_tasks": 1 if setup == "recycled" else None}
        peers = BenchCluster(
            directory, modules=["bench.rivals.apps.quorate_large_app"], settings={"workers": workers}, peers=IDS[:1]
        )
    else:
        noop = app.noop
        peers = BenchCluster(directory, module, [app.__name__], peers=IDS[:1] if setup == "one-peer" else IDS)
    with peers as cluster, quorate.Client(cluster.urls) as client:

        def run_chain(length: int) -> object:
            tasks = [
                {"handler": "bench.noop", "ref": f"t{n}", "after": [f"t{n - 1}"] if n else []} for n in range(length)
            ]
            return client.submit_many(tasks)[-1].result()

        yield System(
            cluster.processes,
            noop,
            app.cpu,
            submit=client.submit,
            result=lambda handle: handle.result(),
            run=lambda: client.run(noop),
            run_bulk=lambda count: list(client.map(noop, range(count))),
            run_chain=run_chain,
            cluster=cluster,
        )


@contextmanager
def start_celery(directory: Path, setup: Setup) -> Iterator[System]:
    with _start_redis(directory, setup) as servers:
        import celery

        from bench.rivals.apps import celery_app as app

        command = [sys.executable, "-m", "celery", "-A", app.__name__, "worker", "-c", str(WORKER_PROCESSES)]
        noop = app.noop
        if setup in PREFORK_SETUPS:
            command += ["--include", "bench.rivals.apps.large"]
        if setup == "recycled":
            command += ["--max-tasks-per-child", "1"]
            noop = app.number_in_process
        servers.start("celery", command, cwd=directory)
        _wait_until_ready(servers, "celery", noop.delay().ready)
        yield System(
            servers,
            noop,
            app.cpu,
            submit=lambda task, argument: task.delay(argument),
            result=lambda handle: handle.get(),
            run=lambda: noop.delay().get(),
            run_bulk=lambda count: celery.group(noop.s() for _ in range(count))().get(),
            run_chain=lambda length: celery.chain(*[noop.si() for _ in range(length)])().get(),
        )


@contextmanager
def start_dramatiq(directory: Path, setup: Setup) -> Iterator[System]:
    with _start_redis(directory, setup) as servers:
        import dramatiq

        from bench.rivals.apps import dramatiq_app as app

        def noops(count: int) -> list[Any]:
            return [app.noop.message() for _ in range(count)]

        command = [sys.executable, "-m", "dramatiq", app.__name__, "-p", str(WORKER_PROCESSES)]
        servers.start("dramatiq", command, cwd=directory)
        _wait_until_ready(
            servers,
            "dramatiq",
            lambda: servers.read_log("dramatiq").count("Worker process is ready") == WORKER_PROCESSES,
        )
        wait = {"block": True, "timeout": RESULT_TIMEOUT_MS}
        yield System(
            servers,
            app.noop,
            app.cpu,
            submit=lambda task, argument: task.send(argument),
            result=lambda handle: handle.get_result(**wait),
            run=lambda: app.noop.send().get_result(**wait),
            run_bulk=lambda count: list(dramatiq.group(noops(count)).run().get_results(**wait)),
            run_chain=lambda length: dramatiq.pipeline(noops(length)).run().get_result(**wait),
        )


@contextmanager
def start_restate(directory: Path, _setup: Setup) -> Iterator[System]:
    from bench.rivals.restate_cluster import start_cluster

    with start_cluster(directory) as (processes, client):
        yield System(
            processes,
            noop="noop",
            cpu=None,
            submit=client.submit,
            result=client.result,
            run=lambda: client.result(client.submit("noop", None)),
        )


@contextmanager
def start_quorate_engine(directory: Path) -> Iterator[Engine]:
    from bench.rivals.apps import quorate_app as app

    def awaits_signal(handle: quorate.Handle[int]) -> bool:
        workflow = handle.info().workflow
        return workflow is not None and app.RESUME.name in (workflow.waiting_for or "")

    with BenchCluster(directory, modules=[app.__name__]) as cluster, quorate.Client(cluster.urls) as client:
        yield Engine(
            submit=lambda name, length: client.submit(getattr(app, name), length),
            result=lambda handle: handle.result(),
            awaits_signal=awaits_signal,
            signal=lambda handle, value: handle.signal(app.RESUME, value),
        )


@contextmanager
def start_dbos(_directory: Path) -> Iterator[Engine]:
    from dbos import DBOS

    from bench.rivals.apps import dbos_app as app
    from tests.live.postgres import PostgresServer

    def awaits_signal(handle: Any) -> bool:
        # `DBOS.recv` records its timeout as a sleep just before it blocks.
        steps = DBOS.list_workflow_steps(handle.workflow_id, load_output=False)
        return any(step["function_name"] == "DBOS.sleep" for step in steps)

    with PostgresServer(fsync=True) as postgres:
        url = f"postgresql://postgres@127.0.0.1:{postgres.port}/bench"
        DBOS(config={"name": "bench", "system_database_url": url, "log_level": "ERROR"})
        DBOS.launch()
        yield Engine(
            submit=lambda name, length: DBOS.start_workflow(getattr(app, name), length),
            result=lambda handle: handle.get_result(),
            awaits_signal=awaits_signal,
            signal=lambda handle, value: DBOS.send(handle.workflow_id, value),
        )


@contextmanager
def start_restate_engine(directory: Path) -> Iterator[Engine]:
    from bench.rivals.restate_cluster import start_cluster

    with start_cluster(directory) as (_, client):
        yield Engine(client.submit, client.result, client.awaits_signal, client.signal)


SYSTEMS: dict[str, Callable[[Path, Setup], AbstractContextManager[System]]] = {
    "quorate": start_quorate,
    "celery": start_celery,
    "dramatiq": start_dramatiq,
    "restate": start_restate,
}
WORKFLOW_ENGINES: dict[str, Callable[[Path], AbstractContextManager[Engine]]] = {
    "quorate": start_quorate_engine,
    "dbos": start_dbos,
    "restate": start_restate_engine,
}


@contextmanager
def _start_redis(directory: Path, setup: Setup) -> Iterator[ProcessLauncher]:
    """Start a Redis server that flushes every write, and yield the launcher so that the caller can add workers."""
    [port] = free_ports(1)
    os.environ[REDIS_URL_VARIABLE] = f"redis://127.0.0.1:{port}"
    options = ["--port", str(port), "--bind", "127.0.0.1", "--appendonly", "yes", "--appendfsync", "always"]
    preload = {"LD_PRELOAD": str(_build_flush_delay(directory))} if setup == "slow-disk" else {}
    with ProcessLauncher(directory) as servers:
        try:
            servers.start("redis", ["redis-server", *options], cwd=directory, env={**os.environ, **preload})
            _wait_until_ready(servers, "redis", lambda: "Ready to accept connections" in servers.read_log("redis"))
            yield servers
        finally:
            # The launcher kills only its own children, and the worker processes would survive that.
            for server in servers.values():
                with suppress(ProcessLookupError):
                    os.killpg(server.pid, signal.SIGKILL)


def _build_flush_delay(directory: Path) -> Path:
    """Compile the library that delays the flushes of a program that is not written in Python."""
    source, library = Path(slow_disk.__file__).with_suffix(".c"), directory / "slow_disk.so"
    delay = f"-DDELAY_NS={round(FLUSH_DELAY_S * 1e9)}"
    subprocess.run(["cc", "-shared", "-fPIC", "-O2", delay, "-o", library, source], check=True)
    return library


def _wait_until_ready(servers: ProcessLauncher, name: str, is_ready: Callable[[], bool]) -> None:
    wait_until(lambda: servers.exit_code(name) is not None or is_ready(), READY_TIMEOUT_S, f"{name} to start")
    if (code := servers.exit_code(name)) is not None:
        raise RuntimeError(f"{name} exited with code {code}:\n{servers.read_log(name)[-LOG_TAIL_CHARS:]}")

"""Transactional submissions with real peers, real databases and processes that exit, fork or are killed."""

import socket
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest

import quorate
from tests.live import transaction_handlers as handlers
from tests.live.postgres import PostgresServer
from tests.live.processes import ROOT, LiveCluster
from tests.live.transaction_app import FRAMEWORKS
from tests.live.transaction_drill import DATABASES, open_database, run_drill
from tests.polling import eventually

pytestmark = pytest.mark.slow

SETTINGS = """
INSTALLED_APPS = ["quorate.contrib.django"]
DATABASES = {{"default": {{"ENGINE": "django.db.backends.sqlite3", "NAME": "{directory}/site.sqlite3"}}}}
"""
DJANGO = """
import os, sys, threading, types, django
django.setup()
from django.db import connection, transaction
import quorate
from quorate.contrib.django import backlog
from tests.live.transaction_handlers import echo
"""
SQLALCHEMY = """
import asyncio, os, sys
from sqlalchemy import MetaData, create_engine
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
import quorate
from quorate.contrib.sqlalchemy import TransactionalSubmissions
from tests.live.transaction_handlers import echo
submissions = TransactionalSubmissions(metadata := MetaData())
engine = create_engine("sqlite:///alchemy.sqlite3")
metadata.create_all(engine)
"""


@pytest.mark.parametrize("database", DATABASES)
@pytest.mark.parametrize("framework", FRAMEWORKS)
def test_each_commit_gives_one_task_while_processes_are_killed(tmp_path: Path, framework: str, database: str) -> None:
    run_drill(tmp_path, framework, database, transactions=300, rounds=2, peers="a")


@pytest.mark.parametrize("database", ["postgresql", "mysql"])
@pytest.mark.parametrize("framework", ["django", "sqlalchemy"])
def test_relays_neither_wait_for_an_open_transaction_nor_deadlock(
    tmp_path: Path, framework: str, database: str
) -> None:
    with open_database(database, tmp_path) as url:
        command = [sys.executable, "-m", "tests.live.relay_locks", framework, url]
        ran = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=240, check=False)
    assert ran.returncode == 0, ran.stderr


def run_program(cluster: LiveCluster, program: str) -> "subprocess.CompletedProcess[str]":
    environment = cluster.environment(
        {"DJANGO_SETTINGS_MODULE": "site_settings", "QUORATE_ENDPOINTS": cluster.url("a")}
    )
    command = [sys.executable, "-c", program]
    ran = subprocess.run(command, cwd=cluster.directory, env=environment, capture_output=True, text=True, check=False)
    assert ran.returncode == 0, ran.stderr
    return ran


def create_site(directory: Path, *modules: str) -> LiveCluster:
    cluster = LiveCluster(directory, "a", f"modules: [{', '.join(modules)}]\nworkers: {{processes: 1}}\n")
    (directory / "site_settings.py").write_text(SETTINGS.format(directory=directory))
    run_program(cluster, DJANGO + "from django.core.management import call_command; call_command('migrate')")
    return cluster


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LiveCluster]:
    """A peer that does not relay, so only the programs of the tests deliver their rows."""
    with create_site(tmp_path_factory.mktemp("site"), handlers.__name__).running() as cluster:
        yield cluster


@pytest.mark.parametrize(
    "program",
    [
        DJANGO + "with transaction.atomic(): print(echo.submit('done').id)",
        SQLALCHEMY + "with engine.begin() as connection: print(submissions.submit(connection, echo, 'done').id)",
    ],
    ids=["django", "sqlalchemy"],
)
def test_command_delivers_its_rows_before_it_exits(site: LiveCluster, program: str) -> None:
    ran = run_program(site, program)
    with quorate.Client(site.url("a")) as client:
        assert client.task(ran.stdout.strip()).result(60) == "done"


@pytest.mark.parametrize("command", [("task", "show"), ("task", "wait")])
def test_cli_accepts_the_id_of_a_submission(site: LiveCluster, command: tuple[str, ...]) -> None:
    submission = run_program(site, DJANGO + "print(echo.submit('found').id)").stdout.strip()
    arguments = [*command, submission, "-o", "json"]
    assert "found" in run_program(site, f"from quorate.cli import main; raise SystemExit(main({arguments}))").stdout


def test_forked_process_starts_its_own_relay(site: LiveCluster) -> None:
    program = """
assert echo.submit(1).result(60) == 1
connection.close()
if (child := os.fork()) == 0:
    assert echo.submit(2).result(60) == 2
    os._exit([thread.name for thread in threading.enumerate()].count("quorate-relay") + 10)
assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 11
"""
    run_program(site, DJANGO + program)


WEB_APPLICATION = """
import asyncio, os, pathlib, threading
from sqlalchemy import MetaData, create_engine
from sqlalchemy.ext.asyncio import create_async_engine
from quorate.contrib.sqlalchemy import TransactionalSubmissions

submissions = TransactionalSubmissions(metadata := MetaData())
engine = create_engine("sqlite:///web.sqlite3")

def list_threads():
    return " ".join(thread.name for thread in threading.enumerate())

os.register_at_fork(before=lambda: pathlib.Path("threads").write_text(list_threads()))

def serve(environ, start_response):
    engine.connect().close()
    start_response("200 OK", [])
    return [list_threads().encode()]

def create_app():
    submissions.start(engine)
    metadata.create_all(engine)
    return serve

async def prepare():
    submissions.start(async_engine := create_async_engine("sqlite+aiosqlite:///web.sqlite3"))
    async with async_engine.begin() as connection:
        await connection.run_sync(metadata.create_all)
    await async_engine.dispose()
"""
LEAVE_ROW = """
import os, sys, types
sys.modules["uwsgi"] = types.SimpleNamespace(has_threads=0)  # No relay runs.
from tests.live.transaction_handlers import echo
from web import engine, metadata, submissions
metadata.create_all(engine)
with engine.begin() as connection:
    print(submissions.submit(connection, echo, "left behind").id, flush=True)
os._exit(0)
"""


def has_task(client: quorate.Client, submission: str) -> bool:
    try:
        return bool(client.task(submission).result(60) == "left behind")
    except quorate.NotFoundError:
        return False


@pytest.mark.parametrize(
    ("setup", "arguments"),
    [
        ("create_app(); asyncio.run(prepare())", ["--preload", "web:serve"]),
        ("", ["--preload", "--threads=2", "web:create_app()"]),
        ("", ["web:create_app()"]),
    ],
    ids=["preloaded-module", "preloaded-factory", "factory"],
)
def test_relay_runs_in_a_worker_of_gunicorn_but_not_in_its_master(
    site: LiveCluster, tmp_path: Path, setup: str, arguments: list[str]
) -> None:
    web = LiveCluster(tmp_path, "a")  # It only provides a directory and a launcher.
    (tmp_path / "web.py").write_text(WEB_APPLICATION + setup)
    submission = run_program(web, LEAVE_ROW).stdout.strip()
    environment = web.environment({"QUORATE_ENDPOINTS": site.url("a"), "HOME": str(tmp_path)})
    with socket.create_server(("127.0.0.1", 0)) as listener:
        command = [sys.executable, "-m", "gunicorn", f"--bind=fd://{listener.fileno()}", "--timeout=0", *arguments]
        url = f"http://127.0.0.1:{listener.getsockname()[1]}"
        server = subprocess.Popen(command, cwd=tmp_path, env=environment, pass_fds=[listener.fileno()])
    try:
        with urllib.request.urlopen(url, timeout=60) as response:
            assert b"quorate-relay" in response.read()
        if "--preload" in arguments:
            assert "quorate-relay" not in (tmp_path / "threads").read_text()
        with quorate.Client(site.url("a")) as client:
            eventually(lambda: has_task(client, submission), 60, "the worker has delivered the row")
    finally:
        server.terminate()
        server.wait(60)


def test_peer_forks_its_workers_and_relays_in_them_if_an_import_starts_the_relay(tmp_path: Path) -> None:
    cluster = LiveCluster(tmp_path, "a", f"modules: [web, {handlers.__name__}]\nworkers: {{processes: 1}}\n")
    application = WEB_APPLICATION.replace("///web", f"///{tmp_path}/web").replace('"threads"', f'"{tmp_path}/threads"')
    (tmp_path / "web.py").write_text(application + "create_app()")
    submission = run_program(cluster, LEAVE_ROW).stdout.strip()
    with cluster.running({"QUORATE_ENDPOINTS": cluster.url("a")}), quorate.Client(cluster.url("a")) as client:
        eventually(lambda: has_task(client, submission), 60, "the peer has delivered the row")
    assert (tmp_path / "threads").read_text() == "MainThread"
    assert "fork_unsafe" not in cluster.log("a")


def test_async_handle_works_before_and_after_the_delivery(site: LiveCluster) -> None:
    program = """
async def main():
    engine = create_async_engine("sqlite+aiosqlite:///alchemy.sqlite3")
    async with AsyncSession(engine) as session:
        large = await submissions.asubmit(session, echo, b"x" * 300_000)
        dependent = await submissions.asubmit(session, echo, large.output)
        assert await dependent.state() == "scheduled"
        await session.commit()
    assert await asyncio.gather(dependent.result(60), echo.ahandle(large.id).result(60)) == [b"x" * 300_000] * 2
    async with quorate.AsyncClient() as client:
        assert (await client.task(large.id).result(60), await large.cancel()) == (b"x" * 300_000, False)
    await engine.dispose()

asyncio.run(main())
"""
    run_program(site, SQLALCHEMY + program)


def test_coroutines_that_wait_for_a_delivery_do_not_block_other_calls(site: LiveCluster) -> None:
    program = """
from quorate.client import threads
threads.MAX_THREADS = 2

async def main():
    engine = create_async_engine("sqlite+aiosqlite:///alchemy.sqlite3")
    async with AsyncSession(engine) as session, session.begin():
        handles = [await submissions.asubmit(session, "not.deployed") for _ in range(4)]
    waits = [asyncio.create_task(handle.exception()) for handle in handles[:2]]
    calls = [asyncio.create_task(handle.read("status")) for handle in handles[2:]]
    await asyncio.sleep(0)
    async with asyncio.timeout(25):
        assert await (await echo.asubmit(1)).result() == 1
    assert not any(each.done() for each in waits + calls)
    for each in waits + calls:
        each.cancel()
    async with engine.begin() as connection:
        await connection.execute(submissions.table.delete())
    await engine.dispose()

asyncio.run(main())
"""
    run_program(site, SQLALCHEMY + program)


WAITS_WITH_DJANGO = """
from asgiref.sync import async_to_sync
handle = echo.submit(1)
with transaction.atomic():
    report(lambda: handle.result(5))
    report(handle.cancel)
    report(lambda: async_to_sync(echo.ahandle(handle.id).result)(5))
"""
WAITS_WITH_SQLALCHEMY = """
from concurrent.futures import ThreadPoolExecutor
from sqlalchemy.orm import Session
write = submissions.table.delete().where(submissions.table.c.id == "")
with engine.connect() as connection:
    handle = submissions.submit(connection, echo, 1)
    connection.commit()
    connection.execute(write)
    report(lambda: handle.result(5))
with Session(engine) as session:
    session.execute(write)
    report(lambda: echo.handle(handle.id).result(5))
    ThreadPoolExecutor().submit(report, lambda: handle.result(0.01)).result()
    session.commit()
    session.execute(submissions.table.select()).all()
    report(lambda: handle.result(0.01))
"""
WAITS_WITH_IMPLICIT_TRANSACTIONS = """
import sqlite3

class AlwaysInTransaction(sqlite3.Connection):  # Like the option `autocommit=False`, which needs Python 3.12.
    in_transaction = True

engine = create_engine("sqlite:///alchemy.sqlite3", connect_args={"factory": AlwaysInTransaction})
with engine.connect() as connection:
    handle = submissions.submit(connection, echo, 1)
    connection.commit()
    report(lambda: handle.result(0.01))
    connection.execute(submissions.table.select()).all()
    report(lambda: handle.result(5))
"""
WAITS_WITH_ASYNC_SQLALCHEMY = """
async def main():
    engine = create_async_engine("sqlite+aiosqlite:///alchemy.sqlite3")
    async with AsyncSession(engine) as session:
        handle = await submissions.asubmit(session, echo, 1)
        await session.commit()
        unrelated = asyncio.create_task(handle.result(0.5))
        await session.execute(submissions.table.delete().where(submissions.table.c.id == ""))
        errors = await asyncio.gather(handle.result(5), unrelated, return_exceptions=True)
        print(*[type(error).__name__ for error in errors], flush=True)
    await engine.dispose()

asyncio.run(main())
"""
REPORT = """
def report(wait):
    try:
        wait()
    except (RuntimeError, TimeoutError) as error:
        print(type(error).__name__, flush=True)
"""


@pytest.mark.parametrize(
    ("program", "errors"),
    [
        (DJANGO + WAITS_WITH_DJANGO, ["RuntimeError"] * 3),
        (SQLALCHEMY + WAITS_WITH_SQLALCHEMY, ["RuntimeError"] * 2 + ["TimeoutError"] * 2),
        (SQLALCHEMY + WAITS_WITH_IMPLICIT_TRANSACTIONS, ["TimeoutError", "RuntimeError"]),
        (SQLALCHEMY + WAITS_WITH_ASYNC_SQLALCHEMY, ["RuntimeError", "TimeoutError"]),
    ],
    ids=["django", "sqlalchemy", "implicit-transactions", "async-sqlalchemy"],
)
def test_wait_fails_at_once_if_the_callers_transaction_locks_the_relay_out(
    tmp_path: Path, program: str, errors: list[str]
) -> None:
    """No peer runs, so the row stays pending, and a wait that could end with a peer times out."""
    assert run_program(create_site(tmp_path), REPORT + program + "os._exit(0)").stdout.split() == errors


TENANTS = """
import os, django, sqlalchemy
from django.conf import settings
database = {{"ENGINE": "django.db.backends.postgresql", "HOST": "127.0.0.1", "PORT": {port}, "USER": "postgres"}}
database["NAME"] = "postgres"
settings.configure(INSTALLED_APPS=["quorate.contrib.django"], DATABASES={{"default": database}})
django.setup()
from django.db import connection, transaction
from quorate.contrib.sqlalchemy import TransactionalSubmissions
from tests.live.transaction_handlers import echo
submissions = TransactionalSubmissions(metadata := sqlalchemy.MetaData())
engine = sqlalchemy.create_engine("postgresql+psycopg://postgres@127.0.0.1:{port}/postgres")
metadata.create_all(engine)
connection.cursor().execute("CREATE SCHEMA a; CREATE SCHEMA b; CREATE TABLE b.quorate_submission "
                            "(LIKE quorate_submission INCLUDING ALL)")

def attempt(submit):
    try:
        submit()
        print("written", flush=True)
    except RuntimeError as error:
        print("refused" if "search_path" in str(error) else error, flush=True)

for tenant in "aba":
    with transaction.atomic():
        connection.cursor().execute(f"SET LOCAL search_path = {{tenant}}, public")
        attempt(lambda: echo.submit(1))
    with engine.begin() as caller:
        caller.exec_driver_sql(f"SET LOCAL search_path = {{tenant}}, public")
        attempt(lambda: submissions.submit(caller, echo, 1))

connection.cursor().execute("ALTER TABLE public.quorate_submission RENAME TO earlier")
with transaction.atomic():
    connection.cursor().execute("SET LOCAL search_path = b")
    attempt(lambda: echo.submit(1))
with engine.begin() as caller:
    caller.exec_driver_sql("SET LOCAL search_path = b")
    attempt(lambda: submissions.submit(caller, echo, 1))
os._exit(0)
"""


def test_submission_is_refused_if_the_search_path_selects_a_table_that_no_relay_reads(tmp_path: Path) -> None:
    with PostgresServer() as server:
        ran = run_program(LiveCluster(tmp_path, "a"), TENANTS.format(port=server.port))
        assert ran.stdout.split() == ["written"] * 2 + ["refused"] * 2 + ["written"] * 2 + ["refused"] * 2
        assert server.query("SELECT count(*) FROM public.earlier") == [4]
        assert server.query("SELECT count(*) FROM b.quorate_submission") == [0]


FAILOVER = """
import sqlalchemy
from quorate.node.invocation.libraries.sqlalchemy_sessions import SessionScope
engine = sqlalchemy.create_engine("postgresql+psycopg://postgres@127.0.0.1:{port}/postgres", pool_pre_ping=True)
with engine.connect() as first, engine.connect() as second:
    for demoted in (first, second):
        demoted.exec_driver_sql("SET default_transaction_read_only = on")
        demoted.commit()
for is_in_test_mode in (True, False, False):
    try:
        with SessionScope(is_in_test_mode=is_in_test_mode), engine.begin() as connection:
            connection.exec_driver_sql("CREATE TABLE written ()")
        print("written")
    except sqlalchemy.exc.InternalError:
        print("refused")
"""


def test_engine_replaces_its_connections_when_an_attempt_finds_the_server_read_only(tmp_path: Path) -> None:
    with PostgresServer() as server:
        ran = run_program(LiveCluster(tmp_path, "a"), FAILOVER.format(port=server.port))
    assert ran.stdout.split() == ["refused", "refused", "written"]


def test_peer_delivers_what_a_process_has_left_behind(tmp_path: Path) -> None:
    cluster = create_site(tmp_path, "quorate.contrib.django", handlers.__name__)
    during_outage = """
kept = echo.submit("kept")
assert (kept.state, kept.done()) == ("scheduled", False)
assert b'quorate_transactional_submissions{state="pending"} 1.0' in backlog.render_metrics()
try:
    with transaction.atomic():
        kept.result()
except RuntimeError as error:
    print(kept.id, "would never see its delivery" in str(error))
"""
    kept, has_explained = run_program(cluster, DJANGO + during_outage).stdout.split()
    assert has_explained == "True"
    without_threads = """
sys.modules["uwsgi"] = types.SimpleNamespace(has_threads=0)
print(echo.submit("uwsgi").id)
assert threading.active_count() == 1
"""
    ran = run_program(cluster, DJANGO + without_threads)
    assert "enable-threads" in ran.stderr
    environment = {"DJANGO_SETTINGS_MODULE": "site_settings", "QUORATE_ENDPOINTS": cluster.url("a")}
    with cluster.running(environment), quorate.Client(cluster.url("a")) as client:
        eventually(lambda: len(list(client.tasks())) == 2, 60, "the peer has delivered the rows")
        assert [client.task(task).result(60) for task in (kept, ran.stdout.strip())] == ["kept", "uwsgi"]

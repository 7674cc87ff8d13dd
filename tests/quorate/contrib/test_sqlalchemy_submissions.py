"""Which SQLAlchemy transactions deliver their submissions. `tests/live/test_transactions.py` has real peers."""

import gc
import sqlite3
import subprocess
import sys
import weakref
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest
from flask import Flask
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy import Engine, MetaData, create_engine
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session, scoped_session, sessionmaker
from sqlalchemy.schema import CreateIndex, CreateTable

import quorate
from quorate.client.transactional.rows import Row
from quorate.client.transactional.table import MemoryDatabase, SubmissionTable
from quorate.contrib.sqlalchemy import TransactionalSubmissions
from quorate.testing import Cluster, override_mode, submitted_tasks
from tests.live import transaction_handlers
from tests.live.transaction_handlers import LAST, collect, confirm, number

submissions = TransactionalSubmissions(MetaData())


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with Cluster(peers=1) as cluster:
        cluster.register(transaction_handlers)
        yield cluster


@pytest.fixture
def engine() -> Iterator[Engine]:
    engine = create_engine("sqlite://")
    yield engine
    engine.dispose()


@pytest.fixture(params=["session", "scoped_session", "connection"])
def caller(request: pytest.FixtureRequest, engine: Engine) -> Iterator[Any]:
    openers: dict[str, Any] = {
        "session": lambda: Session(engine),
        "scoped_session": lambda: scoped_session(sessionmaker(engine)),
        "connection": engine.connect,
    }
    opened = openers[request.param]()
    yield opened
    opened.close()


def list_orders(cluster: Cluster) -> list[int]:
    return sorted(task.args["order"] for task in cluster.tasks())


def test_only_committed_submissions_become_tasks(cluster: Cluster, caller: Any) -> None:
    discarded = submissions.submit(caller, confirm, 1)
    caller.rollback()
    with caller.begin_nested() as outer:
        with caller.begin_nested():
            submissions.submit(caller, confirm, 2)
        outer.rollback()
    kept = submissions.submit(caller, confirm, 3)
    with caller.begin_nested():
        submissions.submit(caller, confirm, 4)
        with caller.begin_nested() as inner:
            submissions.submit(caller, confirm, 5)
            inner.rollback()
    assert list_orders(cluster) == []
    with pytest.raises(RuntimeError, match="until its transaction commits"):
        confirm.handle(kept.id).result()
    caller.commit()
    assert (list_orders(cluster), kept.result()) == ([3, 4], 3)
    with pytest.raises(quorate.NotFoundError):
        discarded.result()


async def test_async_session_sends_tasks_and_signals(cluster: Cluster) -> None:
    engine = create_async_engine("sqlite+aiosqlite://")
    async with AsyncSession(engine) as session, session.begin():
        workflow = await submissions.asignal_with_start(session, collect.options(unique_key="c"), number, 1)
        await submissions.asignal(session, workflow, number, 2)
        await submissions.asignal(session, workflow.id, number, LAST)
        task = await submissions.asubmit(session, confirm, 3)
        with pytest.raises(TypeError, match="begins with `a`"):
            submissions.submit(session, confirm, 3)  # type: ignore[call-overload]
    await engine.dispose()
    assert (await workflow.result(), await task.result()) == ([1, 2], 3)


def test_test_notices_a_rejection_at_the_commit(cluster: Cluster, engine: Engine) -> None:
    with (
        pytest.raises(quorate.RequestRejectedError, match="ever registered"),
        Session(engine) as session,
        session.begin(),
    ):
        submissions.submit(session, "orders.missing")


def test_flask_session_submits_when_it_commits(cluster: Cluster) -> None:
    app = Flask(__name__)
    app.config["SQLALCHEMY_DATABASE_URI"] = "sqlite://"
    db = SQLAlchemy(app)
    with app.app_context():
        handle = TransactionalSubmissions(db.metadata).submit(db.session, confirm, 1)
        assert list_orders(cluster) == []
        db.session.commit()
        db.engine.dispose()
    assert handle.result() == 1


def test_table_has_a_column_for_each_field() -> None:
    assert set(submissions.table.columns.keys()) == {"ordinal", *Row.__struct_fields__}


@pytest.mark.parametrize("reverse", [False, True])
def test_search_among_held_streams_is_linear_in_any_order_of_the_indexes(engine: Engine, reverse: bool) -> None:
    streams, steps = 300, list[None]()
    with closing(MemoryDatabase()) as database:
        connection: sqlite3.Connection = database._connection
        connection.execute("DROP TABLE quorate_submission")
        indexes = sorted(submissions.table.indexes, key=lambda index: str(index.name), reverse=reverse)
        connection.execute(str(CreateTable(submissions.table).compile(engine)))
        for index in indexes:
            connection.execute(str(CreateIndex(index).compile(engine)))
        table = SubmissionTable(database)
        for n in range(2 * streams):
            stream, due_ms = str(n % streams), 2 if n < streams else 0
            row = Row(id=str(n), handler="h", stream=stream, body="", size_bytes=0, created_ms=0, due_ms=due_ms)
            table.insert(row, database.execute)
        connection.set_progress_handler(lambda: steps.append(None), 100)
        assert table.list_due(1) == []
    assert len(steps) < streams


def test_async_driver_can_resolve_a_host_name_while_the_process_exits() -> None:
    pytest.importorskip("psycopg")
    program = """
import atexit, concurrent.futures.thread
from sqlalchemy import MetaData, Table
from sqlalchemy.ext.asyncio import create_async_engine
from quorate.contrib.sqlalchemy.database import EngineDatabase
engine = create_async_engine("postgresql+psycopg://localhost:1/none").sync_engine
atexit.register(EngineDatabase(engine, Table("t", MetaData())).execute, "SELECT 1", {})
"""
    ran = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert "OperationalError" in ran.stderr  # The driver has tried to connect.


def test_inline_task_runs_when_a_session_in_an_external_transaction_commits(engine: Engine) -> None:
    with override_mode("inline"), engine.connect() as connection, connection.begin() as outer:
        submissions.start(engine)
        with Session(connection, join_transaction_mode="create_savepoint") as session:
            submissions.submit(session, confirm, 1)
            assert submitted_tasks() == []
            session.commit()
        assert [task.result for task in submitted_tasks()] == [1]
        outer.rollback()


@pytest.mark.parametrize("ending", ["commit", "rollback", "close"])
def test_closing_a_session_warns_of_its_discarded_submissions(
    cluster: Cluster, engine: Engine, caplog: pytest.LogCaptureFixture, ending: str
) -> None:
    with Session(engine) as session:
        submissions.submit(session, confirm, 1)
        session.begin_nested().rollback()
        getattr(session, ending)()
    assert (f"discarded its transactional submissions ({confirm.name})" in caplog.text) is (ending == "close")
    assert list_orders(cluster) == [1] * (ending == "commit")


def test_factory_can_add_the_table_repeatedly() -> None:
    metadata = MetaData(schema="shop")
    first, second = TransactionalSubmissions(metadata), TransactionalSubmissions(metadata)
    assert first.table is second.table
    assert len(second.table.indexes) == 3


def test_submission_in_a_transaction_of_another_database_is_rejected() -> None:
    own = TransactionalSubmissions(MetaData())
    own.start(create_engine("sqlite:///:memory:"))
    other = create_engine("sqlite://")
    with Session(other) as session:
        with pytest.raises(RuntimeError, match="on sqlite://, because the relay reads"):
            own.submit(session, confirm, 1)
        with override_mode("inline"):  # A test may replace the application's engine.
            handle = own.submit(session, confirm, 2)
            session.commit()
            assert handle.result() == 2
    other.dispose()


def test_engine_of_a_finished_test_is_released() -> None:
    engine = create_engine("sqlite://")
    own = TransactionalSubmissions(MetaData())
    with override_mode("inline"), Session(engine) as session:
        own.start(engine)
        own.submit(session, confirm, 1)
        session.commit()
    engine.dispose()
    reference = weakref.ref(engine)
    del engine, session, own
    gc.collect()
    assert reference() is None


def test_handler_knows_the_id_of_its_submission(engine: Engine) -> None:
    @quorate.task("orders.identify")
    def identify() -> str:
        return quorate.current().key

    with override_mode("inline"), Session(engine) as session:
        handle = submissions.submit(session, identify)
        session.commit()
        assert handle.result() == handle.id

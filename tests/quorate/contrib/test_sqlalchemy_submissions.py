"""Which SQLAlchemy transactions deliver their submissions. `tests/live/test_transactions.py` has real peers."""

from collections.abc import Iterator
from typing import Any

import pytest
from flask import Flask
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy import Engine, MetaData, create_engine
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session, scoped_session, sessionmaker

import quorate
from quorate.client.transactional.rows import Row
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
    assert set(submissions.table.columns.keys()) == {"ordinal", "backend", *Row.__struct_fields__}


def test_inline_task_runs_when_a_session_in_an_external_transaction_commits(engine: Engine) -> None:
    with override_mode("inline"), engine.connect() as connection, connection.begin() as outer:
        submissions.start(engine)
        with Session(connection, join_transaction_mode="create_savepoint") as session:
            submissions.submit(session, confirm, 1)
            assert submitted_tasks() == []
            session.commit()
        assert [task.result for task in submitted_tasks()] == [1]
        outer.rollback()

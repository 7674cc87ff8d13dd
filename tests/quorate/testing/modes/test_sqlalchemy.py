"""Handlers in a test mode work in the external transaction to which the test has joined its sessions."""

import asyncio
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from flask import Flask, current_app
from sqlalchemy import Connection, create_engine, event, select
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, scoped_session, sessionmaker

import quorate
from quorate.contrib.sqlalchemy import TransactionalSubmissions
from quorate.testing import override_mode, run_tasks, submitted_tasks
from quorate.testing.modes.catalog import HandlerCatalog


class Base(DeclarativeBase):
    pass


class Book(Base):
    __tablename__ = "book"
    title: Mapped[str] = mapped_column(primary_key=True)
    pages: Mapped[int] = mapped_column(default=0)


session = scoped_session(sessionmaker(join_transaction_mode="create_savepoint"))
submissions = TransactionalSubmissions(Base.metadata)


@quorate.task("modes.count_pages")
def count_pages(title: str) -> None:
    session.get_one(Book, title).pages = len(title)
    session.commit()


@pytest.fixture
def connection() -> Iterator[Connection]:
    engine = create_engine("sqlite://", isolation_level="AUTOCOMMIT")  # Only this thread may use its connection.
    event.listen(engine, "begin", lambda connection: connection.exec_driver_sql("BEGIN"))
    with engine.connect() as connection, connection.begin():
        Base.metadata.create_all(connection)
        session.configure(bind=connection)
        yield connection
        session.remove()
    engine.dispose()


def test_task_sees_uncommitted_rows_and_leaves_the_session_open(connection: Connection) -> None:
    session.add(book := Book(title="Emma"))
    session.flush()
    with override_mode("inline"):
        count_pages.submit("Emma")
    assert book in session
    assert book.pages == 4


def test_transactional_submission_runs_when_the_session_commits(connection: Connection) -> None:
    with override_mode("inline"):
        session.add(book := Book(title="Emma"))
        submissions.submit(session, count_pages, "Emma")
        assert submitted_tasks() == []
        session.commit()
    assert book.pages == 4


def test_rolled_back_submission_is_not_recorded(connection: Connection) -> None:
    with override_mode("manual"):
        session.add(book := Book(title="Emma"))
        savepoint = session.begin_nested()
        submissions.submit(session, count_pages, "Lost")
        savepoint.rollback()
        submissions.submit(session, count_pages, "Emma")
        session.commit()
        assert [task.args for task in submitted_tasks()] == [{"title": "Emma"}]
        run_tasks()
    assert book.pages == 4


def test_task_runs_when_a_begin_block_commits(connection: Connection) -> None:
    with override_mode("inline"), session.begin():
        session.add(book := Book(title="Emma"))
        submissions.submit(session, count_pages, "Emma")
    assert book.pages == 4


def test_task_runs_inside_an_after_commit_listener(connection: Connection) -> None:
    session.add(book := Book(title="Emma"))
    event.listen(session(), "after_commit", lambda _: count_pages.submit("Emma"))
    with override_mode("inline"):
        session.commit()
    assert book.pages == 4


def test_task_that_does_not_commit_leaves_an_idle_session_unchanged(connection: Connection) -> None:
    @quorate.task("modes.forget_commit")
    def forget_commit() -> None:
        session.get_one(Book, "Emma").pages = 1

    session.add(book := Book(title="Emma"))
    session.commit()
    with override_mode("inline"):
        forget_commit.submit()
    with session.begin():
        assert book.pages == 0


def test_task_uses_the_connection_that_only_the_session_of_the_test_has(connection: Connection) -> None:
    session.configure(bind=None)
    session(bind=connection).add(book := Book(title="Emma"))
    session.commit()
    with override_mode("inline"):
        count_pages.submit("Emma")
    assert book.pages == 4


@quorate.task("modes.name_application")
def name_application() -> str:
    return current_app.name


def test_task_that_runs_after_its_request_has_an_application_context() -> None:
    with override_mode("manual"):
        with Flask("shop").test_request_context():
            handle = name_application.submit()
        assert handle.result() == "shop"


def test_listed_module_does_not_replace_the_application_of_the_test(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "flask_worker.py").write_text(
        "import flask, quorate\nflask.Flask('production').app_context().push()\n@quorate.task\ndef ship(): pass\n"
    )
    monkeypatch.syspath_prepend(tmp_path)
    with Flask("test").app_context():
        HandlerCatalog(["flask_worker"], {}).list_hooks()
        del sys.modules["flask_worker"]
        assert current_app.name == "test"


FIRST_COMMIT = """
import quorate, quorate.testing, sqlalchemy, sqlalchemy.orm
from quorate.contrib.sqlalchemy import TransactionalSubmissions

@quorate.task("first")
def first(): pass

with quorate.testing.override_mode("inline"), sqlalchemy.orm.Session(sqlalchemy.create_engine("sqlite://")) as session:
    TransactionalSubmissions(sqlalchemy.MetaData()).submit(session, first)
    session.commit()
"""


def test_first_task_of_a_process_can_run_inside_a_commit() -> None:
    subprocess.run([sys.executable, "-c", FIRST_COMMIT], check=True)


async def test_async_task_shares_the_connection_of_an_async_test() -> None:
    engine = create_async_engine("sqlite+aiosqlite://")
    sessions = async_sessionmaker[Any]()

    @quorate.task("modes.count_pages_async")
    async def count_pages_async(title: str) -> None:
        async with asyncio.timeout(200), sessions.begin() as own:
            (await own.get_one(Book, title)).pages = len(title)

    async with engine.connect() as connection, connection.begin():
        await connection.run_sync(Base.metadata.create_all)
        sessions.configure(bind=connection)
        with override_mode("inline"):
            async with sessions.begin() as own:
                own.add(Book(title="Emma"))
                await submissions.asubmit(own, count_pages_async, "Emma")
        pages = await connection.scalar(select(Book.pages))
    await engine.dispose()
    assert pages == 4

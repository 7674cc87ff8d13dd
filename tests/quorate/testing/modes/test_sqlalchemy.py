"""Handlers in a test mode work in the external transaction to which the test has joined its sessions."""

import asyncio
from collections.abc import Iterator
from typing import Any

import pytest
from sqlalchemy import Connection, create_engine, event, select
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, scoped_session, sessionmaker

import quorate
from quorate.contrib.sqlalchemy import TransactionalSubmissions
from quorate.testing import override_mode, run_tasks, submitted_tasks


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

"""The Flask application context and the SQLAlchemy sessions of attempts that share a thread or an event loop."""

import asyncio
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import flask
import pytest
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy import Engine, NullPool, create_engine, select
from sqlalchemy.ext.asyncio import async_scoped_session, async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, scoped_session, sessionmaker

import quorate
from quorate.node.handlers.context import Context
from quorate.node.handlers.effects import DEFAULT_STAGING
from quorate.node.invocation.calls import copy_variables, invoke_async_handler, invoke_handler
from quorate.scheduling.model.task import Attempt, AttemptOutcome, Failed, Succeeded, TaskId


class Base(DeclarativeBase): ...


class Sale(Base):
    __tablename__ = "sale"
    id: Mapped[int] = mapped_column(primary_key=True)


@pytest.fixture
def engine(tmp_path: Path) -> Iterator[Engine]:
    engine = create_engine(f"sqlite:///{tmp_path}/shop.db")
    Base.metadata.create_all(engine)
    yield engine
    engine.dispose()


def list_sales(engine: Engine) -> list[int]:
    with Session(engine) as session:
        return list(session.scalars(select(Sale.id)))


def create_context() -> Context:
    attempt = Attempt(TaskId("0" * 26), "shop.work", b"", 1, 1, 0, 0, {}, "default", "default", "", {}, "")
    return Context(attempt, DEFAULT_STAGING)


def run(function: Any, *, is_in_test_mode: bool = False) -> AttemptOutcome:
    context = create_context()
    context.is_in_test_mode = is_in_test_mode
    return copy_variables().run(invoke_handler, quorate.task("shop.work")(function).handler, context)


async def sell_beside_a_rollback(session: Any) -> list[AttemptOutcome]:
    """Run an attempt that rolls back while another has added a row and not yet committed it."""
    added, rolled_back = asyncio.Event(), asyncio.Event()

    async def complete(result: Any) -> None:
        await (result or asyncio.sleep(0))

    async def sell() -> None:
        session.add(Sale(id=1))
        added.set()
        await rolled_back.wait()
        await complete(session.commit())

    async def give_up() -> None:
        await added.wait()
        await complete(session.rollback())
        rolled_back.set()

    handlers = [quorate.task("shop.work")(function).handler for function in (sell, give_up)]
    return await asyncio.gather(*[invoke_async_handler(handler, create_context()) for handler in handlers])


@pytest.fixture
def flask_session(engine: Engine) -> Iterator[Any]:
    app = flask.Flask("shop")
    app.config["SQLALCHEMY_DATABASE_URI"] = str(engine.url)
    database = SQLAlchemy(app)
    with app.app_context():
        yield database.session
        database.session.remove()
        database.engine.dispose()


def test_attempt_has_its_own_application_context_and_tears_it_down() -> None:
    app = flask.Flask("shop")
    errors: list[Any] = []
    app.teardown_appcontext(errors.append)

    def remember() -> bool:
        was_set, flask.g.user = "user" in flask.g, "ada"
        return was_set

    with app.app_context():
        assert [getattr(run(remember), "result", None) for _ in range(2)] == [b"false", b"false"]
        run(lambda: 1 / 0)
        assert [type(error) for error in errors] == [type(None), type(None), ZeroDivisionError]


def test_rollback_does_not_discard_the_flask_session_of_another_attempt(engine: Engine, flask_session: Any) -> None:
    asyncio.run(sell_beside_a_rollback(flask_session))
    assert list_sales(engine) == [1]


async def test_async_attempts_do_not_share_a_scoped_session(engine: Engine) -> None:
    await sell_beside_a_rollback(scoped_session(sessionmaker(engine)))
    assert list_sales(engine) == [1]


async def test_async_scoped_session_is_separate_and_closed(engine: Engine) -> None:
    async_engine = create_async_engine(engine.url.set(drivername="sqlite+aiosqlite"), poolclass=NullPool)
    session = async_scoped_session(async_sessionmaker(async_engine), scopefunc=lambda: "one scope")
    used = []

    async def forget() -> None:
        session.add(Sale(id=2))
        await session.flush()
        used.append(session())

    outcome = await invoke_async_handler(quorate.task("shop.work")(forget).handler, create_context())
    assert isinstance(outcome, Succeeded)
    assert not used[0].in_transaction()
    await sell_beside_a_rollback(session)
    assert list_sales(engine) == [1]


@pytest.mark.parametrize("is_scoped", [True, False])
def test_next_attempt_on_a_thread_does_not_commit_what_an_earlier_one_has_left(engine: Engine, is_scoped: bool) -> None:
    session: Any = scoped_session(sessionmaker(engine)) if is_scoped else Session(engine)

    def fail() -> None:
        session.add(Sale(id=1))
        session.flush()
        raise ConnectionError

    def sell() -> None:
        session.add(Sale(id=2))
        session.commit()

    assert [type(run(fail)), type(run(sell))] == [Failed, Succeeded]
    assert list_sales(engine) == [2]


async def test_attempt_fails_if_another_rolls_back_their_shared_session(engine: Engine) -> None:
    sale, _ = await sell_beside_a_rollback(Session(engine))
    assert isinstance(sale, Failed)
    assert "two attempts are using one SQLAlchemy session" in sale.error.message


async def test_transaction_of_an_asyncio_task_that_outlives_its_attempt_is_kept(engine: Engine) -> None:
    has_returned, started = asyncio.Event(), []

    async def sell_later() -> None:
        with Session(engine) as session:
            session.add(Sale(id=1))
            await has_returned.wait()
            session.commit()

    async def start() -> None:
        started.append(asyncio.create_task(sell_later()))
        await asyncio.sleep(0)

    await invoke_async_handler(quorate.task("shop.work")(start).handler, create_context())
    has_returned.set()
    await started[0]
    assert list_sales(engine) == [1]


@pytest.mark.parametrize("is_in_test_mode", [True, False])
def test_session_of_the_caller_survives_and_is_shared_only_in_a_test_mode(
    flask_session: Any, is_in_test_mode: bool
) -> None:
    flask_session.add(sale := Sale(id=1))
    outcome = run(lambda: sale in flask_session, is_in_test_mode=is_in_test_mode)
    assert isinstance(outcome, Succeeded)
    assert (outcome.result == b"true") is is_in_test_mode
    assert sale in flask_session

"""The web process of `tests.live.transaction_drill`.

It handles every `PROCESSES`th order, beginning after the last one that its predecessor has committed.
"""

import asyncio
import contextlib
import importlib
import os
import random
import signal
import sys
import threading
from collections.abc import Callable
from typing import Any

from sqlalchemy import Column, Integer, MetaData, String, Table, create_engine, event, func, make_url, select
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

from tests.live.transaction_handlers import collect, confirm, number

PROCESSES = 2
SAVEPOINT_EVERY = 7
SIGNAL_EVERY = 13

metadata = MetaData()
orders = Table(
    "orders", metadata, Column("number", Integer, primary_key=True, autoincrement=False), Column("task", String(100))
)


class RollbackError(Exception):
    pass


def is_rolled_back(order: int) -> bool:
    return order // PROCESSES % 10 == 4


def name_collector(order: int) -> str:
    return f"process-{order % PROCESSES}"


def set_up_django(url: str) -> None:
    import django
    from django.conf import settings

    parts = make_url(url)
    engine = parts.get_backend_name().replace("sqlite", "sqlite3")
    if engine == "mysql":
        importlib.import_module("pymysql").install_as_MySQLdb()  # Django's own driver would need a compiler.
    database = {"NAME": parts.database, "HOST": parts.host, "PORT": parts.port, "USER": parts.username}
    options = {"timeout": 60} if engine == "sqlite3" else {}
    settings.configure(
        INSTALLED_APPS=["quorate.contrib.django"],
        DATABASES={"default": {"ENGINE": f"django.db.backends.{engine}", "OPTIONS": options, **database}},
    )
    django.setup()


def serve_with_django(url: str) -> Callable[[int], None]:
    set_up_django(url)
    from django.core.signals import request_started
    from django.db import connection, transaction

    def handle(order: int) -> None:
        with contextlib.suppress(RollbackError), transaction.atomic(), connection.cursor() as cursor:
            # On SQLite, a deferred transaction that reads first would fail whenever a relay writes.
            cursor.execute("SELECT task FROM orders WHERE number = %s", [order])
            assert not cursor.fetchall()
            if order % SAVEPOINT_EVERY == 0:
                with contextlib.suppress(RollbackError), transaction.atomic():
                    confirm.submit(-order)
                    raise RollbackError
            cursor.execute("INSERT INTO orders VALUES (%s, %s)", [order, confirm.submit(order).id])
            if order % SIGNAL_EVERY == 0:
                collect.options(unique_key=name_collector(order)).signal_with_start(number, order)
            if is_rolled_back(order):
                raise RollbackError

    request_started.send(None)
    return handle


def define_submissions() -> Any:
    from quorate.contrib.sqlalchemy import TransactionalSubmissions

    return TransactionalSubmissions(metadata)


def _use_real_transactions(engine: Any) -> None:
    """Apply SQLAlchemy's recipe, without which SQLite's driver commits when a savepoint is released."""
    if engine.dialect.name == "sqlite":
        event.listen(engine, "connect", lambda connection, _: setattr(connection, "isolation_level", None))
        event.listen(engine, "begin", lambda connection: connection.exec_driver_sql("BEGIN IMMEDIATE"))


def serve_with_sqlalchemy(url: str) -> Callable[[int], None]:
    submissions, engine = define_submissions(), create_engine(url)
    _use_real_transactions(engine)
    submissions.start(engine)

    def handle(order: int) -> None:
        with contextlib.suppress(RollbackError), Session(engine) as session, session.begin():
            if order % SAVEPOINT_EVERY == 0:
                with contextlib.suppress(RollbackError), session.begin_nested():
                    submissions.submit(session, confirm, -order)
                    raise RollbackError
            session.execute(orders.insert().values(number=order, task=submissions.submit(session, confirm, order).id))
            if order % SIGNAL_EVERY == 0:
                submissions.signal_with_start(session, collect.options(unique_key=name_collector(order)), number, order)
            if is_rolled_back(order):
                raise RollbackError

    return handle


def serve_with_async_sqlalchemy(url: str) -> Callable[[int], None]:
    submissions = define_submissions()
    engine = create_async_engine(url.replace("sqlite:", "sqlite+aiosqlite:").replace("pymysql", "aiomysql"))
    _use_real_transactions(engine.sync_engine)
    submissions.start(engine)

    async def handle(order: int) -> None:
        with contextlib.suppress(RollbackError):
            async with AsyncSession(engine) as session, session.begin():
                if order % SAVEPOINT_EVERY == 0:
                    async with session.begin_nested() as savepoint:
                        await submissions.asubmit(session, confirm, -order)
                        await savepoint.rollback()
                submitted = await submissions.asubmit(session, confirm, order)
                await session.execute(orders.insert().values(number=order, task=submitted.id))
                if order % SIGNAL_EVERY == 0:
                    collector = collect.options(unique_key=name_collector(order))
                    await submissions.asignal_with_start(session, collector, number, order)
                if is_rolled_back(order):
                    raise RollbackError

    runner = asyncio.Runner()
    return lambda order: runner.run(handle(order))


FRAMEWORKS = {
    "django": serve_with_django,
    "sqlalchemy": serve_with_sqlalchemy,
    "async-sqlalchemy": serve_with_async_sqlalchemy,
}


def create_tables(framework: str, url: str) -> None:
    if framework == "django":
        set_up_django(url)
        from django.core.management import call_command

        call_command("migrate", verbosity=0)
    else:
        define_submissions()
    metadata.create_all(create_engine(url))


def serve(framework: str, url: str, process: int, end: int, ending: str) -> None:
    """Handle the orders below `end`. Then `exit`, `stay` as a relay, or, with `crash`, die a little earlier."""
    engine = create_engine(url)
    with engine.connect() as connection:
        last = connection.scalar(select(func.max(orders.c.number)).where(orders.c.number % PROCESSES == process))
    engine.dispose()
    handle = FRAMEWORKS[framework](url)
    numbers = range(process if last is None else last + PROCESSES, end, PROCESSES)
    for order in numbers:
        if ending == "crash" and order == numbers[-min(len(numbers), 10)]:
            threading.Timer(random.uniform(0, 0.1), os.kill, (os.getpid(), signal.SIGKILL)).start()
        handle(order)
    if ending == "stay" or (ending == "crash" and numbers):
        threading.Event().wait()


if __name__ == "__main__":
    if sys.argv[3] == "create":
        create_tables(*sys.argv[1:3])
    else:
        serve(sys.argv[1], sys.argv[2], int(sys.argv[3]), int(sys.argv[4]), sys.argv[5])

"""The Django app that has the table of transactional submissions."""

from collections.abc import Iterator
from typing import Any

from django.apps import AppConfig
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.core.signals import request_started
from django.db import connections, router
from django.db.backends.signals import connection_created

from quorate.contrib.django.backend import APP_NAME, find_relay, find_transactions
from quorate.contrib.django.transactions import watch_commit_callbacks


class QuorateConfig(AppConfig):
    name = APP_NAME
    label = "quorate"

    def ready(self) -> None:
        # No thread starts here, because a server may still fork, and most management commands need none.
        request_started.connect(_start_relay)
        connection_created.connect(_lock_sqlite_early)
        checks.register(_check_databases)
        watch_commit_callbacks()


def _start_relay(**_: object) -> None:
    if (relay := find_relay()) is not None:
        relay.start()


def _check_databases(**_: object) -> list[checks.CheckMessage]:
    try:
        transactions = find_transactions()
    except ImproperlyConfigured:  # The backend's own check reports its options.
        return []
    if transactions is None:
        return []
    return [checks.Error(problem, id="quorate.E006") for problem in _list_database_problems(transactions.alias)]


def _list_database_problems(own_alias: str) -> Iterator[str]:
    if not router.allow_migrate(own_alias, "quorate", model_name="submission"):
        yield f"Quorate stores submissions in the database {own_alias!r}; let the routers migrate its app there"
    for alias, entry in connections.settings.items():
        if not entry["AUTOCOMMIT"]:
            yield f"DATABASES[{alias!r}]: tasks cannot commit with a manual transaction; turn AUTOCOMMIT on"
        if entry["ATOMIC_REQUESTS"] and alias != own_alias:
            yield f"DATABASES[{alias!r}]: tasks can commit only with {own_alias!r}; turn ATOMIC_REQUESTS off here"


def _lock_sqlite_early(connection: Any, **_: object) -> None:
    """Make `IMMEDIATE` the default transaction mode of a SQLite file to which a relay writes.

    A deferred transaction that reads and then writes fails at once with "database is locked" if another connection
    writes in between. An immediate one waits for its turn.
    """
    if connection.vendor != "sqlite" or connection.transaction_mode is not None or connection.is_in_memory_db():
        return
    if (transactions := find_transactions()) is not None and transactions.alias == connection.alias:
        connection.transaction_mode = "IMMEDIATE"

"""The Django app that has the table of transactional submissions."""

from typing import Any

from django.apps import AppConfig
from django.core.signals import request_finished, request_started
from django.db.backends.signals import connection_created

from quorate.contrib.django.backend import APP_NAME, list_relays
from quorate.contrib.django.transactions import DjangoDatabase, note_request, watch_commit_callbacks


class QuorateConfig(AppConfig):
    name = APP_NAME
    label = "quorate"

    def ready(self) -> None:
        # No thread starts here, because a server may still fork, and most management commands need none.
        request_started.connect(_start_relays)
        request_started.connect(note_request)
        request_finished.connect(note_request)
        connection_created.connect(_lock_sqlite_early)
        watch_commit_callbacks()


def _start_relays(**_: object) -> None:
    for relay in list_relays():
        relay.start()


def _lock_sqlite_early(connection: Any, **_: object) -> None:
    """Make `IMMEDIATE` the default transaction mode of a SQLite file to which a relay writes.

    A deferred transaction that reads and then writes fails at once with "database is locked" if another connection
    writes in between. An immediate one waits for its turn.
    """
    if connection.vendor != "sqlite" or connection.transaction_mode is not None or connection.is_in_memory_db():
        return
    if any(relay.database == DjangoDatabase(connection.alias) for relay in list_relays()):
        connection.transaction_mode = "IMMEDIATE"

"""Submission after a Django transaction commits. This module uses Django only if the application has imported it.

Invariant: a task that is submitted inside a transaction starts only after the commit, unless the caller waits for it.
"""

import contextlib
import copy
import logging
import os
import sys
import threading
import weakref
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

from quorate.api.tasks import TaskInfo
from quorate.client.handle import Handle
from quorate.client.sync import Client
from quorate.conversion.requests import find_converter
from quorate.errors import ConflictError, QuorateError

_held = weakref.WeakValueDictionary[str, "DeferredHandle"]()
"""The handles whose tasks are held until their transaction commits, by task ID."""


def find_transactions() -> list[Any]:
    """Return this thread's database connections that are in an `atomic` block whose end commits."""
    connections = getattr(sys.modules.get("django.db"), "connections", None)
    if connections is None or not sys.modules["django.conf"].settings.configured:
        return []
    return [
        connection
        for connection in connections.all(initialized_only=True)
        # Django's `TestCase` never commits, so a task that waited for it would never run.
        if connection.in_atomic_block and connection.commit_on_exit and not connection.atomic_blocks[0]._from_testcase
    ]


def call_on_commit(function: Callable[[], object], transactions: Sequence[Any]) -> None:
    """Call a function when the transactions of the given connections have all committed."""
    pending = {connection.alias for connection in transactions}

    def on_commit(alias: str) -> None:
        pending.discard(alias)
        if not pending:
            function()

    for connection in transactions:
        connection.on_commit(partial(on_commit, connection.alias))


class DeferredHandle(Handle[Any]):
    """The handle of a task that is submitted when a transaction commits.

    Only the cluster can assign an ID. If the caller needs it earlier, the task is submitted as held, and the end of the
    transaction makes it ready or cancels it.
    """

    __slots__ = ("_client", "_is_pending", "_request", "_task")

    def __init__(self, client: Client, request: Mapping[str, Any], transactions: Sequence[Any]) -> None:
        super().__init__(client._runner, "", "", find_converter(request))
        self._client = client
        # The caller may modify its objects before the commit.
        self._request = {name: (copy.deepcopy if name == "args" else copy.copy)(item) for name, item in request.items()}
        self._is_pending = True
        start = self._start
        call_on_commit(start, transactions)
        # Django has no rollback hook, but a rollback drops the only references to the commit callback.
        weakref.finalize(start, self._discard, os.getpid()).atexit = False

    @property
    def id(self) -> str:
        if not self._task:
            if not self._is_pending:
                raise RuntimeError("the task has no ID, because its transaction or its submission failed")
            if self._request.get("key") or self._request.get("unique_key"):
                # A rollback would cancel a task that later submissions with the same key rely on.
                raise RuntimeError(
                    "a task with a `key` or `unique_key` has no ID until the transaction commits; use its handle after "
                    "the `atomic` block or in `transaction.on_commit`"
                )
            self._submit({**self._request, "held": True})
            _held[self._task] = self
        return self._task

    @id.setter  # noqa: A003
    def id(self, task: str) -> None:
        self._task = task

    def _submit(self, request: Mapping[str, Any]) -> None:
        handle = self._client.submit(request)
        self._task, self.key = handle.id, handle.key

    def _start(self) -> None:
        if not self._is_pending:
            return
        for dependency in self._request.get("after") or ():
            if isinstance(handle := _held.get(dependency) if isinstance(dependency, str) else dependency, Handle):
                handle._start()
        self._is_pending = False
        if not self._task:
            self._submit(self._request)
        elif not self._request.get("held"):
            with contextlib.suppress(ConflictError):  # The task was cancelled or has expired.
                self._client.ready(self._task)

    def _discard(self, pid: int) -> None:
        was_pending, self._is_pending = self._is_pending, False
        if not was_pending or not self._task or pid != os.getpid():
            return
        if self._runner.is_simulated:
            self._cancel_held()
        else:  # A finalizer can run while its thread holds a lock of the client.
            threading.Thread(target=self._cancel_held, name="quorate-rollback").start()

    def _cancel_held(self) -> None:
        try:
            self.cancel("the transaction was rolled back, or an earlier commit callback failed")
        except QuorateError as error:
            logging.getLogger("quorate.client").warning("Task %s may stay held after a rollback: %s", self._task, error)

    def _wait(self, timeout: float | None) -> TaskInfo:
        self._start()
        return super()._wait(timeout)

    def __repr__(self) -> str:
        return super().__repr__() if self._task else "<handle of a task that has not been submitted>"

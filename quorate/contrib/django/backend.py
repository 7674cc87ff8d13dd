"""The backend for Django's Tasks API, and the clients and relays that its settings describe."""

import atexit
import sys
from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime
from pathlib import PurePath
from typing import TYPE_CHECKING, Any

import msgspec
from django.apps import apps
from django.conf import settings
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.db import DEFAULT_DB_ALIAS, connections, router
from django.utils import timezone

from quorate.api.types import Identifier
from quorate.client import default
from quorate.client.blobs import load_value
from quorate.client.core import MIDDLEWARE_FINDERS
from quorate.client.sync import Client
from quorate.client.transactional.backlog import Backlog
from quorate.client.transactional.relay import RELAY_FINDERS, Relay, create_id
from quorate.connections.callers import TRANSACTION_CHECKS
from quorate.contrib.django import catalog, payload
from quorate.contrib.django.api import (
    BaseTaskBackend,
    InvalidTask,
    Task,
    TaskError,
    TaskResult,
    TaskResultDoesNotExist,
    TaskResultStatus,
    signals,
    task_backends,
)
from quorate.contrib.django.transactions import DjangoTransactions, list_open_transactions, may_be_in_transaction
from quorate.conversion.converter import join_arguments
from quorate.conversion.durations import convert_durations
from quorate.conversion.requests import encode_untyped_arguments
from quorate.conversion.untyped import decode_untyped
from quorate.errors import NotFoundError
from quorate.scheduling.model.addresses import is_submission_id
from quorate.scheduling.model.task import State
from quorate.scheduling.model.ulid import is_task_id
from quorate.scheduling.policy.graph import map_references

if TYPE_CHECKING:
    from quorate.api.tasks import TaskInfo

APP_NAME = "quorate.contrib.django"
MISSING_APP = (
    f"tasks cannot commit with a transaction, because {APP_NAME!r} is not in INSTALLED_APPS; add it and run `migrate`, "
    "or set the backend's option TRANSACTIONAL to False to submit tasks at once"
)
SECOND_BACKEND = (
    "only the first Quorate backend can submit tasks in transactions; set this one's option TRANSACTIONAL to False, or "
    "remove it"
)
_STATUSES = {
    State.RUNNING: TaskResultStatus.RUNNING,
    State.SUCCEEDED: TaskResultStatus.SUCCESSFUL,
    State.FAILED: TaskResultStatus.FAILED,
    State.CANCELLED: TaskResultStatus.FAILED,
}
"""Django's status for each task state. All other states are `READY`."""


class BackendOptions(msgspec.Struct, frozen=True, forbid_unknown_fields=True, rename="upper"):
    """The `OPTIONS` of a backend. None selects the default of `Client`."""

    endpoints: str | tuple[str, ...] | None = None
    token: str | None = None
    ca: str | None = None
    cert: str | None = None
    key: str | None = None
    timeout: float | None = None
    connect_timeout: float | None = None
    namespace: Identifier = "default"
    transactional: bool = True

    def __repr__(self) -> str:
        return "<BackendOptions>"  # Django's error pages show local variables, and the token is a secret.


_clients: dict[BackendOptions, Client] = {}
"""One client per configuration. Django creates a backend for every thread, but a client is thread-safe."""


class QuorateBackend(BaseTaskBackend):
    """A backend for Django's Tasks API that runs tasks on a Quorate cluster.

    `get_result` can raise the same connection and rejection errors as `quorate.Client`.
    """

    supports_defer = True
    supports_async_task = True
    supports_get_result = True
    supports_priority = True

    def validate_task(self, task: Task) -> None:
        """Check that the cluster can run a task. Django calls this for every task that it declares or copies."""
        super().validate_task(task)
        if problem := catalog.task_problem(task):
            raise InvalidTask(problem)
        catalog.add(task)

    def enqueue(self, task: Task, args: Sequence[Any], kwargs: Mapping[str, Any]) -> TaskResult:
        """Write a task in the current transaction, without waiting for the cluster.

        Raises:
            TypeError: The arguments do not match the function's signature, or are not JSON-serializable.
            ValueError: An argument is NaN, infinite, or bytes that are not UTF-8.
        """
        self.validate_task(task)
        _check_arguments(task, args, kwargs)
        result = payload.new_result(task, "", payload.copy_as_json(args), payload.copy_as_json(kwargs))
        options = self._parse_options()
        payload.update_result(result, enqueued_at=timezone.now())
        if (transactions := find_transactions(self.alias)) is None:
            payload.update_result(result, id=_shared_client(options).submit(self._build_request(result, options)).id)
        else:
            relay, transaction = transactions.locate()
            payload.update_result(result, id=create_id(relay.find_runner(), options.namespace))
            relay.write_task(transaction, self._build_request(result, options), result.id)
        signals.task_enqueued.send(type(self), task_result=result)
        return result

    def _build_request(self, result: TaskResult, options: BackendOptions) -> dict[str, Any]:
        task = result.task
        request = {
            "handler": task.module_path,
            "args": encode_untyped_arguments(join_arguments((), payload.encode_arguments(result))),
            "namespace": options.namespace,
            "queue": task.queue_name,
            "priority": int(task.priority),
        }
        if task.run_after is not None:
            request["not_before"] = payload.to_aware(task.run_after)
        return request

    def get_result(self, result_id: str) -> TaskResult:
        """Read the current state of a task from the cluster or, before its delivery, from its row.

        Raises:
            TaskResultDoesNotExist: The task was rolled back, has expired from history or is not a Django task.
        """
        options = self._parse_options()
        client = _shared_client(options)
        info = _find_task(client, options.namespace, str(result_id))
        task = None if info is None else catalog.find(info.handler)
        if info is None or task is None:
            raise TaskResultDoesNotExist(result_id)
        stored = info.args or {}, info.result
        args, value = client._runner.run(lambda core: load_value(core.transport, stored))
        arguments: Any = map_references(args, lambda reference: reference.value)
        arguments = {name: decode_untyped(data) for name, data in dict(arguments).items()}
        result = payload.decode_arguments(task, info.id, info.queue, arguments, self.alias)
        peers, started_at = _attempts(client, info)
        # `enqueue` reported the time of the caller's clock. Only a task that Django did not submit lacks it.
        payload.update_result(result, enqueued_at=result.enqueued_at or payload.from_aware(info.submitted_at))
        payload.update_result(
            result,
            status=_STATUSES.get(info.state, TaskResultStatus.READY),
            started_at=payload.after_enqueue(result, started_at),
            last_attempted_at=payload.after_enqueue(result, info.started_at),
            finished_at=payload.after_enqueue(result, info.ended_at),
            errors=_errors(info),
            worker_ids=peers,
            _return_value=decode_untyped(value),
        )
        return result

    def check(self, **_kwargs: Any) -> Iterator[checks.CheckMessage]:
        """Report invalid settings to Django's system check framework, without contacting the cluster."""
        try:
            _connect(self._parse_options())
        except ImproperlyConfigured as error:
            yield checks.Error(str(error), id="quorate.E001")
        except ValueError as error:
            yield checks.Error(f"TASKS[{self.alias!r}] has invalid connection settings: {error}", id="quorate.E002")
        for problem in filter(None, map(catalog.queue_problem, sorted(self.queues))):
            yield checks.Error(f"TASKS[{self.alias!r}]['QUEUES']: {problem}", id="quorate.E003")
        if self.options.get("TRANSACTIONAL", True):
            yield from self._check_transactions()

    def _check_transactions(self) -> Iterator[checks.CheckMessage]:
        if not apps.is_installed(APP_NAME):
            if connections[DEFAULT_DB_ALIAS].vendor != "unknown":
                yield checks.Error(f"TASKS[{self.alias!r}]: {MISSING_APP}", id="quorate.E004")
        elif self.alias != next(_list_aliases()):
            yield checks.Error(f"TASKS[{self.alias!r}]: {SECOND_BACKEND}", id="quorate.E005")

    def _parse_options(self) -> BackendOptions:
        options = {name: str(value) if isinstance(value, PurePath) else value for name, value in self.options.items()}
        try:
            return msgspec.convert(convert_durations(options), BackendOptions)
        except msgspec.ValidationError as error:
            names = ", ".join(BackendOptions.__struct_encode_fields__)
            raise ImproperlyConfigured(
                f"TASKS[{self.alias!r}]['OPTIONS'] is invalid: {error}; the options are {names}"
            ) from None


def get_client(alias: str | None = None) -> Client:
    """Get the client that this process shares between its threads. Do not close it.

    Args:
        alias: Name of a Quorate backend in the `TASKS` setting. Defaults to the first one. If there is none, the client
            is configured by the `QUORATE_*` environment variables.

    Returns:
        The client.

    Raises:
        ImproperlyConfigured: The alias does not name a Quorate backend, or its options are invalid.
    """
    return _shared_client(_options_of(alias) or BackendOptions())


def find_default_client() -> tuple[Client, dict[str, str]] | None:
    """Return the client and the namespace of the first Quorate backend, if any, for `quorate.client.default`."""
    options = _options_of(None)
    return None if options is None else (_shared_client(options), {"namespace": options.namespace})


default.register_django_finder(find_default_client)


def find_transactions(alias: str | None = None) -> DjangoTransactions | None:
    """Return where a backend, by default the first, writes its submissions. Return None if it submits directly.

    Raises:
        ImproperlyConfigured: The caller is in a transaction, but the app that has the table is not installed. Or the
            backend is transactional, but is not the first.
    """
    if not (settings.configured and apps.models_ready):
        return None
    options = _options_of(alias)
    if options is not None and not options.transactional:
        return None
    if not apps.is_installed(APP_NAME):
        if options is not None and list_open_transactions():
            raise ImproperlyConfigured(MISSING_APP)
        return None
    if alias is not None and alias != next(_list_aliases()):
        raise ImproperlyConfigured(f"TASKS[{alias!r}]: {SECOND_BACKEND}")
    return DjangoTransactions(router.db_for_write(apps.get_model("quorate", "Submission")))


def find_relay() -> Relay | None:
    """Return the relay, unless the project submits directly."""
    if not (settings.configured and apps.models_ready and apps.is_installed(APP_NAME)):
        return None
    transactions = find_transactions()
    return None if transactions is None else transactions.relay


default.transaction_finders.append(find_transactions)
TRANSACTION_CHECKS.append(may_be_in_transaction)
RELAY_FINDERS.append(find_relay)
MIDDLEWARE_FINDERS.append(catalog.list_submit_middleware)

backlog = Backlog(find_relay)
"""The project's undelivered transactional submissions."""


def _list_aliases() -> Iterator[str]:
    backends = task_backends.settings
    is_tasks_api = isinstance(backends, Mapping) and all(isinstance(each, Mapping) for each in backends.values())
    # An older project may use the name `TASKS` for something else.
    names = [name for name in backends if "BACKEND" in backends[name]] if is_tasks_api else []
    return (name for name in names if isinstance(task_backends[name], QuorateBackend))


def _options_of(alias: str | None) -> BackendOptions | None:
    for name in _list_aliases() if alias is None else [alias]:
        if isinstance(backend := task_backends[name], QuorateBackend):
            return backend._parse_options()
    if alias is not None:
        raise ImproperlyConfigured(f"TASKS[{alias!r}] is not a Quorate backend")
    return None


def _shared_client(options: BackendOptions) -> Client:
    return default.find_test_client() or _connect(options)


def _connect(options: BackendOptions) -> Client:
    if options not in _clients:
        arguments = msgspec.structs.asdict(options)
        del arguments["namespace"], arguments["transactional"]
        client = Client(**{name: value for name, value in arguments.items() if value is not None})
        atexit.register(client.close)
        _clients.setdefault(options, client)
    return _clients[options]


def _check_arguments(task: Task, args: Sequence[Any], kwargs: Mapping[str, Any]) -> None:
    if payload.RESERVED_ARGUMENT in kwargs:
        raise TypeError(f"{task.module_path}: the argument name {payload.RESERVED_ARGUMENT!r} is reserved")
    context = [None] if task.takes_context else []
    try:
        payload.function_signature(task).bind(*context, *args, **kwargs)
    except TypeError as error:
        raise TypeError(f"{task.module_path}: {error}") from None


def _find_task(client: Client, namespace: str, result_id: str) -> "TaskInfo | None":
    if not (is_task_id(result_id) or is_submission_id(result_id)):
        return None
    try:
        info = client.task(result_id).info()
    except NotFoundError:
        return None
    return info if info.namespace == namespace else None


def _attempts(client: Client, info: "TaskInfo") -> tuple[list[str], datetime | None]:
    """Return the peer of each attempt, or "" if the timeline no longer has it, and the start of the first attempt."""
    peers = {info.attempt: info.peer}
    started_at = info.started_at
    if info.attempt > 1:
        events = [event for event in client.diagnostics.timeline(info.id) if event.attempt and event.peer]
        peers = {event.attempt: event.peer for event in reversed(events)} | peers
        started_at = events[0].at if events else started_at
    return [peers.get(attempt) or "" for attempt in range(1, info.attempt + 1)], started_at


def _errors(info: "TaskInfo") -> list[TaskError]:
    if info.state is State.CANCELLED:
        return [TaskError(exception_class_path="quorate.TaskCancelledError", traceback=info.reason or "")]
    if (error := info.error) is None or not error.type:
        return []
    traceback = error.traceback or f"{error.type}: {error.message}"
    return [TaskError(exception_class_path=exception_class_path(error.classes), traceback=traceback)]


def exception_class_path(classes: Sequence[str]) -> str:
    """Return the import path of an error's class, if this process has imported it.

    Django imports the path, so it must not name any other module. Errors that are not Python exceptions, such as a
    timeout that the cluster enforced, map to `TaskFailedError`.
    """
    module, _, name = classes[0].partition(":") if classes else ("", "", "")
    return f"{module}.{name}" if name in getattr(sys.modules.get(module), "__dict__", ()) else "quorate.TaskFailedError"

"""The client for programs without an event loop.

Law: every call ends within its timeout and says which it is: done, `Refused` (surely not), or `Unknown`. A client may
be used from any number of threads; it talks to one peer and goes to the next when that one fails.
"""

import os
import threading
import weakref
from collections.abc import Callable, Coroutine, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future
from datetime import datetime
from types import TracebackType
from typing import Any, ParamSpec, Self, TypeVar, Unpack, overload

from quorate.client.coordination.clients import Coordinating
from quorate.client.core import CONNECT_TIMEOUT_S, TIMEOUT_S, ClientCore
from quorate.client.handle import Handle, make_batch_handles
from quorate.client.protocol import completion_token
from quorate.client.protocol.filters import Consistency, StreamFilters, TaskFilters, build_query
from quorate.client.protocol.responses import Event, TaskInfo
from quorate.client.protocol.settings import resolve_settings
from quorate.client.protocol.tasks import RequestFactory, TaskOptions, TypedHandler, build_task_request
from quorate.client.resources.breakers import BreakerInfo, breakers, reset_breaker
from quorate.client.resources.bulk import Bulk
from quorate.client.resources.cluster import Operations
from quorate.client.resources.configs import Configs
from quorate.client.resources.groups import Groups
from quorate.client.resources.kv import CheckpointInfo, KeyValues, checkpoints, restore
from quorate.client.resources.members import MemberChange, MemberRole, remove_member, set_member
from quorate.client.resources.namespaces import Namespaces, PauseInfo, PauseKind, pause, pauses, resume
from quorate.client.resources.outbox import OutboxEntries
from quorate.client.resources.reconciliation import Reconciliations
from quorate.client.resources.rollouts import Rollouts
from quorate.client.resources.schedules import Schedules
from quorate.client.transport.loop_thread import LoopThread

P = ParamSpec("P")
R = TypeVar("R")
T = TypeVar("T")


class Submitter:
    """Ways to submit, under the same options."""

    def __init__(self, client: "Client", options: TaskOptions) -> None:
        self._client = client
        self._options = options

    @overload
    def submit(
        self, handler: TypedHandler[P, Coroutine[Any, Any, R]], /, *args: P.args, **kwargs: P.kwargs
    ) -> Handle[R]: ...
    @overload
    def submit(self, handler: TypedHandler[P, R], /, *args: P.args, **kwargs: P.kwargs) -> Handle[R]: ...
    @overload
    def submit(self, handler: RequestFactory[P], /, *args: P.args, **kwargs: P.kwargs) -> Handle[Any]: ...
    @overload
    def submit(self, handler: str, /, *args: Any, **kwargs: Any) -> Handle[Any]: ...
    def submit(self, handler: Any, /, *args: Any, **kwargs: Any) -> Handle[Any]:
        """A task for a handler, by name or by the function under `@quorate.task`; a majority has it on disk then.

        Raises Refused (with the field), NoQuorum, CannotConnect, or Unknown; TypeError if the arguments do not fit.
        """
        return self._client.submit_task(build_task_request(handler, args, kwargs, self._options))

    @overload
    def run(self, handler: TypedHandler[P, Coroutine[Any, Any, R]], /, *args: P.args, **kwargs: P.kwargs) -> R: ...
    @overload
    def run(self, handler: TypedHandler[P, R], /, *args: P.args, **kwargs: P.kwargs) -> R: ...
    @overload
    def run(self, handler: RequestFactory[P], /, *args: P.args, **kwargs: P.kwargs) -> Any: ...
    @overload
    def run(self, handler: str, /, *args: Any, **kwargs: Any) -> Any: ...
    def run(self, handler: Any, /, *args: Any, **kwargs: Any) -> Any:
        """Submit and wait for the result, in one request where it comes soon.

        Raises as `submit`, and TaskFailed, TaskCancelled.
        """
        return self._client.run_task(build_task_request(handler, args, kwargs, self._options))

    @overload
    def map(self, handler: TypedHandler[[T], Coroutine[Any, Any, R]], items: Iterable[T], /) -> Iterator[R]: ...
    @overload
    def map(self, handler: TypedHandler[[T], R], items: Iterable[T], /) -> Iterator[R]: ...
    @overload
    def map(self, handler: RequestFactory[[T]], items: Iterable[T], /) -> Iterator[Any]: ...
    @overload
    def map(self, handler: str, items: Iterable[Any], /) -> Iterator[Any]: ...
    def map(self, handler: Any, items: Iterable[Any], /) -> Iterator[Any]:
        """One task per item, each with the item as its one argument; the results in the order of the items.

        All are submitted before this returns, in batches of which each task stands for itself. Raises as `submit`; the
        iterator raises TaskFailed or TaskCancelled where the result of such a task would come.
        """
        handles = self._client.submit_stream(build_task_request(handler, (item,), {}, self._options) for item in items)
        return (handle.result() for handle in handles)


class Client(Submitter, Coordinating):
    """endpoints: `host:port` or URLs, the first is asked first (else QUORATE_ENDPOINTS, else the example's). Who names
    more than one stays with the cluster when its machines are replaced; who names one means that peer alone.

    token, ca, cert, key: who asks, and PEM files (else QUORATE_TOKEN, QUORATE_CA, QUORATE_CERT, QUORATE_KEY). timeout:
    seconds for each call, over all peers it is tried on. connect_timeout: the same once all were
    tried and none was reached. Raises ValueError.
    """

    def __init__(
        self,
        endpoints: str | Sequence[str] | None = None,
        *,
        token: str | None = None,
        ca: str | None = None,
        cert: str | None = None,
        key: str | None = None,
        timeout: float = TIMEOUT_S,
        connect_timeout: float = CONNECT_TIMEOUT_S,
    ) -> None:
        super().__init__(self, {})
        self._settings = resolve_settings(endpoints, token=token, ca=ca, cert=cert, key=key)
        self._settings.ssl_context()  # an unreadable file is told now, not at the first call
        self._timeouts = timeout, connect_timeout
        self._start_lock = threading.Lock()
        self._runtime: _Runtime | None = None
        self._island: tuple[str, ...] = ()
        """As it was when the client was closed."""
        self._closed = False

    @property
    def endpoints(self) -> tuple[str, ...]:
        """The peers it may ask: those that were named, and behind them other members it has learned of."""
        running = self._runtime
        return self._settings.endpoints if running is None else running.core.transport.endpoints

    @property
    def island(self) -> tuple[str, ...]:
        """Of the peer that answered last, if it is cut off from the majority: the peers that are so together with it.
        Empty: it reaches the majority."""
        running = self._runtime
        return self._island if running is None else running.core.transport.island

    # --- submitting ---------------------------------------------------------------------------------------------------

    def options(self, **options: Unpack[TaskOptions]) -> Submitter:
        """`client.options(priority=5, after=[first]).submit(...)`: how the tasks submitted through it are to be run."""
        return Submitter(self, options)

    def submit_task(self, task: Mapping[str, Any]) -> Handle[Any]:
        """One task object, as `POST /v1/tasks` takes it. Raises as `submit`."""
        return self.submit_many([task])[0]

    def submit_many(self, tasks: Iterable[Mapping[str, Any]]) -> list[Handle[Any]]:
        """Up to 10,000 task objects (`charge.request("o-1", 999)` makes one), all or none. Raises as `submit`."""
        running = self._start()
        prepared = running.core.prepare(tasks)
        return make_batch_handles(self, running.run(running.core.submit(prepared)), prepared.keys)

    def submit_stream(self, tasks: Iterable[Mapping[str, Any]]) -> list[Handle[Any]]:
        """Any number of task objects, each for itself. The first refusal is raised; those before it are accepted."""
        running = self._start()
        prepared = running.core.prepare(tasks)
        return make_batch_handles(self, running.run(running.core.submit_stream(prepared)), prepared.keys)

    def run_task(self, task: Mapping[str, Any]) -> Any:
        """Submit one task object and wait for its result. Raises as `run`."""
        running = self._start()
        ended = running.run(running.core.run(running.core.prepare([task])))
        if failure := ended.failure():
            raise failure
        return ended.result

    # --- tasks --------------------------------------------------------------------------------------------------------

    def handle(self, token: str) -> Handle[Any]:
        """The handle whose `token` this is, made by whichever process. Raises ValueError if it is none."""
        return Handle(self, *completion_token.decode(token))

    def task(self, task: str, consistency: Consistency = "linearizable") -> TaskInfo:
        """Raises NotFound for an id that never was, or that history no longer keeps."""
        return self._run(lambda talk: talk.transport.task(task, query={"consistency": consistency}))

    def tasks(self, **filters: Unpack[TaskFilters]) -> Iterator[TaskInfo]:
        """Live ones and history, newest first, fetched page by page."""
        query = build_query(filters)
        while True:
            page = self._run(lambda talk, query=query: talk.transport.page(query))  # type: ignore[misc]  # mypy: default of a lambda
            yield from page.tasks
            if not page.cursor:
                return
            query = {**query, "cursor": page.cursor}

    def timeline(self, task: str) -> list[dict[str, Any]]:
        """What happened to it, oldest first: `kind`, `at`, `attempt`, `peer`, `detail`."""
        return self._run(lambda talk: talk.transport.timeline(task))

    def why(self, task: str) -> dict[str, Any]:
        """Why it is where it is: `why` in words, and the same as fields (`docs/guide/why.md`)."""
        return self._run(lambda talk: talk.transport.why(task))

    def placement(self, task: str) -> dict[str, Any]:
        """Which peers should run it: `recommended` with scores, `unsuitable` with what each lacks, `expected_start`."""
        return self._run(lambda talk: talk.transport.placement(task))

    def ready(self, task: str, not_before: datetime | str | None = None) -> TaskInfo:
        """Let a held task go, perhaps with another earliest time (with a zone). Raises Conflict if it is not held."""
        return self._run(lambda talk: talk.transport.ready(task, not_before))

    def cancel(self, task: str, reason: str = "") -> TaskInfo:
        """Raises Conflict if it has ended otherwise; cancelled again it is as before."""
        return self._run(lambda talk: talk.transport.cancel(task, reason))

    def retry(self, task: str) -> TaskInfo:
        """A fresh round of attempts for a failed task. Raises Conflict if it has not failed."""
        return self._run(lambda talk: talk.transport.retry(task))

    @property
    def bulk(self) -> Bulk:
        """`client.bulk.cancel(queue="slow")`: one action on everything that a filter matches."""
        return Bulk(self._run)

    @property
    def groups(self) -> Groups:
        """Tasks that belong together: `client.groups.map_reduce(days, map=sales, reduce=total).result()`."""
        return Groups(self._run)

    @property
    def namespaces(self) -> Namespaces:
        """Tenants: `client.namespaces.set("shop", weight=3, running=100)`."""
        return Namespaces(lambda call: self._run(lambda talk: call(talk.transport)))

    def pauses(self) -> list[PauseInfo]:
        """What is paused, by kind and name."""
        return self._run(lambda talk: pauses(talk.transport))

    def pause(self, kind: PauseKind, name: str = "", *, reason: str = "") -> PauseInfo:
        """Start nothing more of it; what runs goes on. A queue is named `namespace/queue`, the cluster not at all."""
        return self._run(lambda talk: pause(talk.transport, kind, name, reason))

    def resume(self, kind: PauseKind, name: str = "") -> None:
        """End a pause, whether or not it is there."""
        self._run(lambda talk: resume(talk.transport, kind, name))

    @property
    def operations(self) -> Operations:
        """Who leads, and what peers take on: `client.operations.transfer_leadership("b")`."""
        run = self._run
        return Operations(lambda call: run(lambda talk: call(talk.transport)))

    @property
    def schedules(self) -> Schedules:
        """Recurring tasks: `client.schedules.set("nightly", "30 2 * * *", report, zone="Europe/Berlin")`."""
        run = self._run
        return Schedules(lambda call: run(lambda talk: call(talk.transport)), lambda task, key: Handle(self, task, key))

    @property
    def configs(self) -> Configs:
        """Named configurations: `client.configs.put("nightly", max_parallel=4, retries=3)`."""
        return Configs(self._run)

    @property
    def rollouts(self) -> Rollouts:
        """Canaries: `client.rollouts.start("orders.charge", "2", percent=5)`, `client.rollouts.roll_back(...)`."""
        return Rollouts(self._run)

    @property
    def kv(self) -> KeyValues:
        """Kept values: `client.values.put("rate", 5)`, `client.values.get("rate").value`."""
        return KeyValues(lambda call: self._run(lambda talk: call(talk.transport)))

    @property
    def outbox(self) -> OutboxEntries:
        """Work that the peer beside you takes in while it reaches no majority: `client.outbox.put(task)`."""
        return OutboxEntries(lambda call: self._run(lambda talk: call(talk.transport)))

    @property
    def reconciliations(self) -> Reconciliations:
        """What peers that had been cut off have brought back: `client.reconciliations.conflicts(phase="open")`."""
        return Reconciliations(lambda call: self._run(lambda talk: call(talk.transport)))

    def checkpoints(self, task: str) -> list[CheckpointInfo]:
        """What a task has saved of its progress, newest first."""
        return self._run(lambda talk: checkpoints(talk.transport, task))

    def restore(self, task: str, checkpoint: int) -> list[CheckpointInfo]:
        """The next attempt begins from that checkpoint. Raises NotFound naming those there are."""
        return self._run(lambda talk: restore(talk.transport, task, checkpoint))

    # --- the cluster --------------------------------------------------------------------------------------------------

    def cluster(self) -> dict[str, Any]:
        """Peers, leader, term, commit index, as one peer sees them."""
        return self._run(lambda talk: talk.transport.cluster())

    def add_member(self, peer: str, role: MemberRole = "voter", raft: str = "") -> MemberChange:
        """Make a peer a member, or change its role or address. raft: `host:port` for other peers."""
        return self._run(lambda talk: set_member(talk.transport, peer, role, raft))

    def remove_member(self, peer: str) -> MemberChange:
        """Raises NotFound if it is none."""
        return self._run(lambda talk: remove_member(talk.transport, peer))

    def breakers(self) -> list[BreakerInfo]:
        """Circuit breakers that are not at rest."""
        return self._run(lambda talk: breakers(talk.transport))

    def reset_breaker(self, kind: str, name: str) -> None:
        """Close the breaker of a `handler` or a `peer` now. Raises NotFound if it has none."""
        self._run(lambda talk: reset_breaker(talk.transport, kind, name))

    def openapi(self) -> dict[str, Any]:
        """What the peers accept and answer (OpenAPI)."""
        return self._run(lambda talk: talk.transport.openapi())

    def events(self, after: str = "", **filters: Unpack[StreamFilters]) -> Iterator[Event]:
        """What happens from now on, or from behind the event with the id `after`; endless, across peers that fail.

        Raises CannotConnect or NoQuorum when for `timeout` seconds no peer would send any.
        """
        running = self._start()
        stream = running.core.transport.events(after, build_query(filters))
        try:
            while True:
                yield from running.run(anext(stream))
        finally:
            if not self._closed:
                running.run(stream.aclose())

    # --- the loop behind ----------------------------------------------------------------------------------------------

    def watch(self, futures: Sequence[tuple[str, Future[TaskInfo]]]) -> None:
        """For handles: settle each future with the end of its task."""
        running = self._start()
        running.thread.call(lambda: running.core.watch(futures))

    def close(self) -> None:
        """Ends the waits that are under way; the tasks go on."""
        with self._start_lock:
            running, self._runtime, self._closed = self._runtime, None, True
        if running is not None:
            self._island = running.core.transport.island
            running.finalizer()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"<client of {', '.join(self.endpoints)}>"

    def _run(self, call: Callable[[ClientCore], Coroutine[Any, Any, T]]) -> T:
        running = self._start()
        return running.run(call(running.core))

    def _start(self) -> "_Runtime":
        running = self._runtime
        if running is not None and running.pid == os.getpid():
            return running
        with self._start_lock:
            if self._closed:
                raise RuntimeError("this client was closed; make another")
            if self._runtime is None or self._runtime.pid != os.getpid():
                self._runtime = _Runtime(self, ClientCore(self._settings, *self._timeouts))
            return self._runtime


class _Runtime:
    """What a client has once it was used: a loop in a thread, and the talk in it."""

    def __init__(self, owner: Client, talk: ClientCore) -> None:
        self.pid = os.getpid()
        self.core = talk
        self.thread = LoopThread("quorate-client")
        self.run = self.thread.run
        self.finalizer = weakref.finalize(owner, self.thread.stop, talk.close)

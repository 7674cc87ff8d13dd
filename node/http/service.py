"""The dependencies and state that all request handlers share."""

import asyncio
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field

import msgspec
from prometheus_client import CollectorRegistry

from quorate.api.shards import ShardStatusInfo
from quorate.api.tasks import PREFERRED_PEER_HEADER, TaskInfo
from quorate.consensus.fsm import SeqRange, TaskFilter
from quorate.consensus.peer import Peer
from quorate.consensus.replica.lookup import HISTORY_INCOMPLETE
from quorate.consensus.status import ReadinessCheck
from quorate.node.admission.defaults import TaskDefaults
from quorate.node.admission.errors import ProblemError, no_such_task, not_found, problem_from_outcome
from quorate.node.http.blob_gateway import BlobGateway
from quorate.node.http.event_info import EventFrames
from quorate.node.http.gateway import PeerGateway, WaiterPool
from quorate.node.http.monitoring.monitor import ClusterTimeline, Monitor
from quorate.node.http.overload import AdmissionControl
from quorate.node.http.request import HttpRequest
from quorate.node.http.response import ResponseBuilder
from quorate.node.http.retry_advice import advise_retry
from quorate.node.http.serialization import OMITTED
from quorate.node.http.settings import CountEnded, HistoryList, HttpSettings, Reload, SummarizeFailures
from quorate.node.http.shards.sharding import Sharding
from quorate.node.http.task_info import render_task
from quorate.node.task_logs.store import TelemetryExchange
from quorate.node.transport.websocket import WebSocketLinks
from quorate.scheduling.model.declaration import Declaration, Signature
from quorate.scheduling.model.failures import has_failed_for_caller
from quorate.scheduling.model.history import RetentionFloor
from quorate.scheduling.model.task import Retry, State, Task, TaskId

STACK_WAIT_S = 1.0
STACK_POLL_S = 0.01
STAGING_POLL_S = 0.02


def _still_being_created() -> ProblemError:
    detail = "the cluster is still creating the tasks that a handler has submitted; retry shortly"
    return ProblemError(503, "history_incomplete", detail, retry_after_s=1)


@dataclass(slots=True)
class HttpService:
    peer: Peer
    settings: HttpSettings
    history: HistoryList
    count_ended: CountEnded
    failures: SummarizeFailures
    monitor: Monitor
    gateway: PeerGateway
    blobs: BlobGateway
    waiters: WaiterPool
    responses: ResponseBuilder
    registry: CollectorRegistry
    extra_checks: Callable[[], Mapping[str, ReadinessCheck]]
    """Returns further readiness checks, such as disk space and event-loop lag."""
    admission: AdmissionControl
    event_frames: EventFrames
    timeline: ClusterTimeline
    shards: Sharding
    telemetry: TelemetryExchange | None = None
    """Fetches task logs and progress. A simulated peer has none."""
    reload: Reload | None = None
    """Only a standalone peer can reload its application."""
    worker_links: WebSocketLinks | None = None
    """Carries the connections of workers. A simulated peer has none."""
    shard_probes: dict[str, asyncio.Task[ShardStatusInfo]] = field(default_factory=dict)
    """The latest request for the status of each other shard."""
    starting_peers: dict[str, tuple[int, float]] = field(default_factory=dict)
    """For each peer that had no session, its incarnation and the time until which submissions may wait for it."""
    channel_watches: int = 0
    """The number of tasks whose results the channels have yet to push."""
    ndjson_streams: int = 0
    event_streams: int = 0
    event_stream_bytes: int = 0
    """The total size of the events that the streams have not sent yet."""

    @property
    def defaults(self) -> TaskDefaults:
        """The sources of default task options on this peer."""
        return TaskDefaults(self.find_declaration, self._namespace_retry, self.settings.task_defaults)

    def find_declaration(self, handler: str) -> Declaration | None:
        """Return the options and signature that a handler declares, preferring this peer's own copy of the handler.

        The copy in the replicated state is missing until a peer has registered the handler, and it may lack newer
        fields until the whole cluster has been upgraded.
        """
        local = self.settings.handlers.get(handler)
        record = self.peer.machine.handlers.get(handler)
        return local if local is not None or record is None else record.declared

    def find_signatures(self, handler: str) -> Iterable[Signature | None]:
        """Return the signatures that peers declare for a handler. A task's arguments must fit one of them."""
        return self.peer.machine.router.signatures(handler, self.settings.handlers.get(handler))

    def _namespace_retry(self, name: str) -> Retry | None:
        record = self.peer.machine.namespaces.get(name)
        return msgspec.msgpack.decode(record.retry, type=Retry) if record is not None and record.retry else None

    async def wait_for_stacks(self, tasks: Sequence[TaskId]) -> None:
        """Wait briefly for the stacks of tasks that were ended while they ran, so that the response includes them."""
        for _ in range(round(STACK_WAIT_S / STACK_POLL_S)):
            stopping = self.peer.machine.stopping
            if not stopping or not any(task in stopping and stopping[task].needs_stack for task in tasks):
                return
            await asyncio.sleep(STACK_POLL_S)

    async def wait_for_staged_tasks(self, request: HttpRequest, ids: Iterable[TaskId] | None = None) -> None:
        """Wait until the staged tasks that have committed so far exist, so that a read sees all of them or none.

        A request that concerns only some `ids` waits only if one of them is affected. Raise 503 at its timeout.
        """
        committed = self.peer.machine.list_committed_stagings()
        if not committed or (ids is not None and not any(map(self.peer.machine.is_being_created, ids))):
            return
        deadline = self.peer.now() + request.timeout_s()
        while committed & self.peer.machine.list_committed_stagings():
            if self.peer.now() >= deadline:
                raise _still_being_created()
            await asyncio.sleep(STAGING_POLL_S)

    def require_task(self, request: HttpRequest, task: TaskId | None = None) -> Task:
        """Return the task in the request's path, or `task`, if the caller may access it. Raise 404 if it is unknown."""
        task = task or request.task_id
        found = self.peer.find(task)
        if found is None:
            self.require_history()
            raise _still_being_created() if self.peer.machine.is_being_created(task) else no_such_task(task)
        request.authorize_object(found.namespace)
        return found

    def seconds_until(self, elapsed_ms: int) -> float:
        """Return the time until a deadline on the cluster's monotonic clock, or 0 if it has passed."""
        return max(0, elapsed_ms - self.peer.replica.cluster_time.elapsed()) / 1000

    def require_raft_port(self) -> None:
        """Raise `ProblemError` on a lone peer, to which a new member could not connect."""
        if self.settings.is_lone:
            detail = "a lone peer has no Raft port for other members; restart it with a cluster file that gives it one"
            raise ProblemError(409, "join_disabled", detail)

    async def read_history(
        self, task_filter: TaskFilter, window: SeqRange, limit: int, floor: RetentionFloor
    ) -> Sequence[Task]:
        """List finished tasks, and wait until the event loop has time for the caller to process them."""
        rows = await self.history(task_filter, window, limit, floor)
        await self.admission.background.enter()
        return rows

    def require_history(self) -> None:
        """Raise `ProblemError` (503) if finished tasks may be missing from this peer's history."""
        if not self.peer.replica.history_complete:
            raise problem_from_outcome(HISTORY_INCOMPLETE)

    def require_member(self, peer_id: str, field: str) -> str:
        """Return `peer_id` if it is a cluster member, or raise `ProblemError` (404)."""
        status = self.peer.status()
        if any(member.id == peer_id for member in status.members):
            return peer_id
        members = ", ".join(sorted(member.id for member in status.permanent))
        workers = ", and the workers in `quorate member list`" if len(status.permanent) < len(status.members) else ""
        raise not_found(field, f"peer {peer_id[:64]!r} not found; the members are {members}{workers}")

    @contextmanager
    def reserve_task_stream(self) -> Iterator[None]:
        """Reserve a slot for a streaming submission or bulk action. Raise `ProblemError` (429) if none is free."""
        limit = self.settings.limits.ndjson_streams
        if self.ndjson_streams >= limit:
            detail = (
                f"this peer has reached its limit of {limit} concurrent streaming submissions and bulk "
                "actions; retry shortly"
            )
            raise ProblemError(429, "too_many", detail, retry_after_s=1)
        self.ndjson_streams += 1
        try:
            yield
        finally:
            self.ndjson_streams -= 1

    def suggest_leader(self, request: HttpRequest) -> None:
        """Name the leader in the response to a submission, if the client should send the next one there."""
        leader = self.peer.raft.leader
        if leader is None or leader == self.peer.id or "accept" in request.query:  # An outbox belongs to one peer.
            return
        session = self.peer.machine.sessions.get(leader)
        # A client stays in its region, because the `geographic` strategy starts from the peer that accepts a task.
        if session is not None and session.info.region == self.settings.region:
            request.response_headers[PREFERRED_PEER_HEADER] = leader

    def render_task(self, request: HttpRequest, task: Task | None = None, *, has_args: bool = True) -> TaskInfo:
        """Render `task`, or the current state of the task in the request's path."""
        task = task or self.require_task(request)
        info = render_task(task, self.peer.machine, request.caller)
        if task.state is State.FAILED:
            advice = advise_retry(self.peer.replica, task, request.caller)
            info.failed_workflow = advice.failed_workflow or OMITTED
            info.has_failed_for_caller = has_failed_for_caller(task) or OMITTED
            if info.workflow and advice.effect:
                info.workflow.retry_effect = advice.effect.description
                info.workflow.retry_needs = advice.effect.needs
                info.workflow.retry_effect_from_start = advice.effect.from_start
        if not has_args:
            info.args = OMITTED
        return info

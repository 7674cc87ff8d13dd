"""The interfaces through which the HTTP server uses a peer. `Peer` implements them, and tests substitute a fake.

Invariant: the server calls `Wake` after every call that may give the peer work. The driver then steps the peer once for
all calls in that event loop iteration.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Protocol

from quorate.consensus.fsm import Breaker, PeerEligibility, SeqRange, TaskExplanation, TaskFilter, TaskSelection
from quorate.consensus.fsm.queries.coordination import CoordinationQueries
from quorate.consensus.fsm.queries.groups import GroupQueries
from quorate.consensus.fsm.queries.kv import KvQueries
from quorate.consensus.fsm.queries.reconciliation import ReconciliationQueries
from quorate.consensus.fsm.queries.schedules import ScheduleQueries
from quorate.consensus.fsm.records.core import PeerSession
from quorate.consensus.fsm.records.join_tokens import JoinTokenRecord
from quorate.consensus.fsm.records.namespaces import NamespaceRecord, PauseRecord
from quorate.consensus.fsm.records.peer_failures import PeerFailure
from quorate.consensus.fsm.records.rollouts import RolloutRecord
from quorate.consensus.protocol.commands import Limits, Outcome
from quorate.scheduling.model.configs import TaskConfigRecord
from quorate.scheduling.model.declaration import Declaration
from quorate.scheduling.model.task import State, Task, TaskId

Reply = Callable[[Outcome, int], None]
Wake = Callable[[], None]
HistoryFloor = tuple[int, int]
"""The retention boundary of history, as an end sequence number and a wall-clock time in milliseconds."""


HistoryFilter = TaskFilter

HistoryList = Callable[[HistoryFilter, SeqRange, int, HistoryFloor], Awaitable[Sequence[Task]]]
"""Queries finished tasks, given a filter, a window, a limit and the retention boundary."""


class HandlerView(Protocol):
    @property
    def declared(self) -> Declaration | None: ...


class MachineView(Protocol):
    @property
    def index(self) -> int: ...
    @property
    def elapsed(self) -> int: ...
    @property
    def tasks(self) -> Mapping[TaskId, Task]: ...
    @property
    def sessions(self) -> Mapping[str, PeerSession]: ...
    @property
    def handlers(self) -> Mapping[str, HandlerView]: ...
    @property
    def namespaces(self) -> Mapping[str, NamespaceRecord]: ...
    @property
    def breakers(self) -> Mapping[tuple[str, str], Breaker]: ...

    @property
    def rollouts(self) -> Mapping[str, RolloutRecord]: ...

    @property
    def last_seq(self) -> int: ...
    @property
    def end_seq(self) -> int: ...
    @property
    def stamp(self) -> int: ...
    @property
    def groups(self) -> GroupQueries: ...
    @property
    def configs(self) -> Mapping[str, TaskConfigRecord]: ...

    @property
    def join_tokens(self) -> Mapping[str, JoinTokenRecord]: ...
    @property
    def failures(self) -> Mapping[int, PeerFailure]: ...
    @property
    def kv(self) -> KvQueries: ...
    @property
    def schedules(self) -> ScheduleQueries: ...
    @property
    def coordination(self) -> CoordinationQueries: ...
    @property
    def reconciliation(self) -> ReconciliationQueries: ...
    @property
    def limits(self) -> Limits: ...

    def history_floor(self) -> HistoryFloor: ...

    def blocking_reason(self, task: Task) -> str: ...

    def explain(self, task: Task) -> TaskExplanation: ...

    def reserving_peer(self, task: Task) -> str: ...

    def peer_eligibility(self, task: Task) -> tuple[PeerEligibility, ...]: ...

    def held_by(self, peer: str) -> Mapping[str, int]: ...

    def count_by_blocking_reason(self) -> Mapping[str, int]: ...

    def expected_ms(self, handler: str) -> int: ...

    def select_newest(self, task_filter: TaskFilter, below: int, limit: int) -> TaskSelection: ...

    @property
    def pauses(self) -> Mapping[tuple[str, str], PauseRecord]: ...
    @property
    def live_namespaces(self) -> Sequence[str]: ...

    def live_in(self, namespace: str) -> int: ...

    def running_in(self, namespace: str) -> int: ...

    def counts(self) -> Mapping[str, Mapping[State, int]]: ...


CertificatePrincipal = Callable[[Mapping[str, object]], str | None]
"""Maps a verified client certificate to its principal, or to None if it grants no access."""

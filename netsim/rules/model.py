"""What the rules remember of tasks, workflows, peers and the history.

The model ignores how the state machine stores and indexes its records, and how it spreads its work over log entries.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator
from typing import Any, NamedTuple

from msgspec import Struct, field

from quorate.consensus.fsm import StateMachine
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol.commands import PeerDescriptor
from quorate.scheduling.model.history import ArchivedRecord, HistoryRow
from quorate.scheduling.model.journal import Called, Raised
from quorate.scheduling.model.lifecycle import RETRIED_HOLDS
from quorate.scheduling.model.options import DEFAULT_OPTIONS, TaskOptions, Throttle
from quorate.scheduling.model.task import TERMINAL_STATES, NewTask, State, Task, UniqueKey, unique_key_of
from quorate.scheduling.model.types import TaskId

HELD, SCHEDULED, BLOCKED, READY, RUNNING, SUCCEEDED, FAILED, CANCELLED = State
LOOKUP_SLACK_MS = 5_000
"""How far the cluster's age, as a peer estimates it for a search of its history, can be ahead of the log."""

Timer = tuple[int, bool]
"""A time, and whether it is an age of the cluster rather than a Unix time."""
Entry = tuple[object, ...]
"""The type of a journal entry, followed by the fields that the rules compare."""


class Change(NamedTuple):
    """A task event that has a cause, with its effect on the model."""

    kind: str
    state: State | None
    """None stands for the state that the task's dependencies and start time give it."""
    fields: dict[str, Any]
    """The new values of some attributes of `TaskModel`."""
    is_optional: bool = False


class Update(Struct, eq=False):
    key: str
    name: str
    value: bytes
    first_run: "TaskModel"
    row: HistoryRow | None = None
    """Its place in the history, once it is settled."""
    is_purged: bool = False


class Signal(Struct, eq=False):
    name: str
    value: bytes
    update: Update | None = None
    start: NewTask | None = None
    """The submission from which a next run is created."""
    child: str = ""
    position: int | None = None
    """Its place in the journal, once it has been seen there."""
    is_backlog: bool = False
    follows_cancellation: bool = False


class Journal(Struct, eq=False):
    """One journal of a workflow. A restart, or a retry from the start, begins a new one."""

    is_started: bool = False
    is_closed: bool = False
    seen: int = 0
    next_number: int = 0
    calls: dict[TaskId, Called] = {}
    failure: Raised | None = None
    children: list[TaskId] = []
    """The calls whose outcomes the journal has yet to receive."""
    earlier_children: list[TaskId] = []
    unfinished: list[TaskId] = []
    """The children at the time when it was closed."""
    has_choice: bool = False
    owed: Counter[Entry] = field(default_factory=Counter)
    """The entries, other than signals, that must be appended by the end of the step."""
    checked_length: int = 0
    last_ms: int = 0

    inbox: list[Signal] = []
    """The signals that were not withdrawn, in their order of arrival."""
    unplaced: list[Signal] = []
    """Those that have not been seen in the journal yet."""
    scanned_length: int = 0
    has_signals: bool = False
    read: Counter[str] = field(default_factory=Counter)
    noticed: set[str] = set()
    inherited: set[Signal] = set()
    inherited_fate: str = "drop"


class TaskModel(Struct, eq=False):
    """A task since its submission or its latest retry. Most fields are named after those of the replicated record."""

    request: NewTask
    """The submission, with the options that apply now."""
    parent: TaskId | None = None
    seq: int = 0
    own_options: frozenset[str] = frozenset()
    state: State | None = None
    expected: list[Change] = []
    """The events that the current command must cause."""
    is_adopted: bool = False
    """Whether the current step reconciles a partition. The model then copies the task instead of predicting it."""
    was_adopted: bool = False

    reason: str = ""
    error: str = ""
    result: bytes | None = None
    attempts: int = 0
    fence: int = 0
    peer: str = ""
    failures: int = 0
    peer_failures: int = 0
    snoozes: int = 0
    is_failing: bool = False
    """Whether its attempts now run its failure handler."""
    was_retried: bool = False

    start: Timer = (0, False)
    debounce_limit: int = 0
    wake: Timer | None = None
    ready_at: int = 0
    timeout_at: int = 0
    total_at: int = 0
    expiry: Timer | None = None
    is_escalated: bool = False
    stalled_age: int | None = None

    awaits_dependencies: bool = False
    unnoticed_failures: set[TaskId] = set()
    awaits_turn: bool = False
    """Whether it waits behind another task with its unique key, or another run of its schedule."""
    throttle: Throttle | None = None
    has_declared_throttle: bool = False
    """Whether a claim has given it that throttle, which a debounced submission then does not replace."""
    held_throttle: str | None = None

    journal: Journal = field(default_factory=Journal)
    has_journal: bool = False
    has_run: bool = False
    """Whether it has started as a workflow since its submission or its retry."""
    start_rank: int = 0
    """The fencing token with which its current run, or that of its workflow, has started."""
    restarts: int = 0
    suspended_at: int | None = None
    """The length of the journal at the suspension."""
    awaited_children: list[TaskId] = []
    must_wake: bool = False
    hold: str = ""
    cached_fence: int = 0
    has_timed_out: bool = False
    raised_type: str | None = None
    cancellation: str | None = None
    is_cancellation_new: bool = False
    has_total_timeout_error: bool = False
    """Whether its total timeout has requested the cancellation, so that it fails after its cleanup."""
    has_obstacle: bool = False
    """Whether a retry can only start again."""
    dropped_signals: int = 0
    updates: dict[str, Update] = {}
    published: dict[str, bytes] = {}

    abandoned: list[TaskId] = []
    """The children that it has left at an end, and that have not stopped yet."""
    abandoned_throttle: str | None = None
    is_orphan: bool = False
    """Whether it must be cancelled, because its workflow has ended."""
    withheld: Entry | None = None
    """Its outcome, while its workflow must not receive that yet."""
    is_ignored: bool = False
    failed_while_awaited: bool = False
    is_needed_for_retry: bool = False
    is_superseded: bool = False
    kept_dependencies: frozenset[TaskId] = frozenset()
    row: Task | None = None

    @property
    def id(self) -> TaskId:
        return self.request.id

    @property
    def options(self) -> TaskOptions:
        return self.request.options or DEFAULT_OPTIONS

    @property
    def unique_key(self) -> UniqueKey | None:
        return unique_key_of(self.request)

    @property
    def has_ended(self) -> bool:
        return self.state in TERMINAL_STATES

    @property
    def is_held(self) -> bool:
        """Whether an operator can release it."""
        return self.state is HELD or (self.state is not RUNNING and self.reason in RETRIED_HOLDS)

    @property
    def current_handler(self) -> str:
        on_failure = self.options.on_failure
        return on_failure.handler if on_failure and self.is_failing else self.request.handler

    @property
    def queued_throttle(self) -> Throttle | None:
        """The throttle that must admit its next attempt."""
        return self.throttle if self.throttle and self.throttle.key != self.held_throttle else None


class Attempt(NamedTuple):
    """An attempt whose handler may be running, with what it holds."""

    task: TaskModel
    fence: int
    peer: str
    throttle: Throttle | None
    options: TaskOptions
    needs_stack: bool = False


class Session(Struct):
    incarnation: int
    opened_index: int
    slots: int
    info: PeerDescriptor
    release: int


class Client(NamedTuple):
    """A client session. The fields are named after those of the replicated record."""

    opened_index: int
    ttl_ms: int
    state: str = "live"
    silent_at: int | None = None
    left_ms: int = 0
    predates_recovery: bool = False


class NextRun(NamedTuple):
    """A workflow that must be created for unread signals. Its ID is not known before that."""

    task: TaskModel
    must_fail: bool


class KeyUse(NamedTuple):
    """The first use of an idempotency key. Without a `row`, the key lasts as long as its task."""

    task: TaskId
    digest: bytes
    row: HistoryRow | None = None


class Model:
    """The state that several rules share. `machine` and `store` are the state machine that is being checked."""

    machine: StateMachine
    store: Store

    def __init__(self) -> None:
        self.tasks: dict[TaskId, TaskModel] = {}
        self.live: dict[TaskId, TaskModel] = {}
        self.changed: dict[TaskId, None] = {}
        """The tasks that the current step has changed."""
        self.dependents: defaultdict[TaskId, dict[TaskId, None]] = defaultdict(dict)
        self.keys: dict[tuple[str, str], KeyUse] = {}
        self.key_holders: defaultdict[UniqueKey, dict[TaskId, None]] = defaultdict(dict)
        self.newest_with_key: dict[UniqueKey, TaskId] = {}
        self.promised: dict[TaskId, TaskModel] = {}
        """The staged and scheduled tasks that must be created by housekeeping, unless they are duplicates."""
        self.next_runs: list[NextRun] = []

        self.sessions: dict[str, Session] = {}
        self.running: dict[TaskId, Attempt] = {}
        self.stopping: dict[TaskId, Attempt] = {}
        self.throttle_holders: dict[TaskId, None] = {}
        """The workflows that have held a throttle between their attempts, and may still do so."""
        self.throttle_changes: dict[str, int] = {}
        """For each handler, the `seq` of the last task before a deploy changed its throttle."""
        self.tokens: dict[str, tuple[int, int]] = {}
        """The thousandths of a task that each namespace could submit, and when."""
        self.last_fence = 0
        self.has_versions = False
        """Whether any peer has offered several versions of a handler, or another signature than a live peer."""

        self.clients: dict[str, Client] = {}
        self.lease_requests = Counter[str]()
        """The number of lock tickets and barrier arrivals that each lease owns. `lease_values` counts its keys."""
        self.lease_values = Counter[str]()
        self.last_version = 0

        self.rows: dict[int, HistoryRow] = {}
        self.may_evict_blobs = False
        """Whether the space for blobs has been so short that the history may have had to delete rows."""
        self.deleted: set[int] = set()
        self.revived: list[TaskModel] = []
        """The ended tasks that run again since the current step, whose rows must be deleted."""
        self.is_reconciling = False
        """Whether the current step may apply results from a minority partition."""

    @property
    def elapsed(self) -> int:
        return self.store.now.elapsed

    def is_due(self, timer: Timer | None) -> bool:
        return timer is not None and timer[0] <= (self.store.age if timer[1] else self.store.scheduling_ms)

    def expect(self, task: TaskModel, change: Change | None) -> None:
        """Require that the current command causes an event, if one is given."""
        self.changed[task.id] = None
        if change is not None:
            task.expected.append(change)

    def owe(self, task: TaskModel, *entry: object) -> None:
        """Require that the current step appends an entry to a journal."""
        self.changed[task.id] = None
        task.journal.owed[entry] += 1

    def find_attempt(self, task: TaskId, fence: int) -> TaskModel | None:
        """Return a task if its running attempt has this fencing token."""
        attempt = self.running.get(task)
        return attempt.task if attempt and attempt.fence == fence else None

    def list_attempts(self) -> list[Attempt]:
        return [*self.running.values(), *self.stopping.values()]

    def list_key_holders(self, key: UniqueKey | None, ending: str = "") -> list[TaskModel]:
        """List the unfinished tasks with a unique key, other than `ending`, in the order of their turns."""
        holders = [self.live[task] for task in self.key_holders.get(key, ()) if task != ending] if key else []
        return sorted(holders, key=lambda task: (task.awaits_turn, task.seq))

    def find_receiver(self, key: UniqueKey | None, ending: str = "") -> TaskModel | None:
        """Return the run that reads the signals which are sent to a unique key."""
        return next((task for task in self.list_key_holders(key, ending) if not task.is_failing), None)

    def find_caller(self, task: TaskModel) -> TaskModel | None:
        parent = self.live.get(task.parent) if task.parent else None
        return parent if parent and task.id in parent.journal.children else None

    def find_root(self, task: TaskModel) -> TaskModel:
        while task.parent is not None and task.parent in self.tasks:
            task = self.tasks[task.parent]
        return task

    def iter_dependencies(self, task: TaskModel) -> Iterator[TaskModel]:
        """Yield a task's dependencies, except for the stored results on which the merge of a conflict depends."""
        return (self.tasks[each] for each in task.request.after if each in self.tasks)

    def hold_throttle(self, task: TaskModel) -> None:
        """Let a workflow hold its throttle, if it has one, until it ends."""
        if task.throttle and task.held_throttle is None:
            task.held_throttle = task.throttle.key
            self.throttle_holders[task.id] = None

    def list_throttle_holders(self, namespace: str, key: str) -> set[TaskId]:
        holders = {
            each.task.id
            for each in self.list_attempts()
            if each.throttle and (each.task.request.namespace, each.throttle.key) == (namespace, key)
        }
        for task in [self.tasks[each] for each in self.throttle_holders]:
            held = None if task.has_ended else task.held_throttle, task.abandoned_throttle if task.abandoned else None
            if not any(held):
                del self.throttle_holders[task.id]
            elif key in held and task.request.namespace == namespace:
                holders.add(task.id)
        return holders

    def next_row(self, namespace: str) -> HistoryRow:
        """Return a record that expires no later than the next ordinary row of a namespace."""
        age = max(0, self.store.age - self.store.now.adjustments.revoked_ms)
        return ArchivedRecord(self.store.now.end_seq + 1, age, namespace, False, TaskId(""), "", b"")

    def is_retained(self, row: HistoryRow | None) -> bool:
        """Return whether every peer must still find a row."""
        if row is None or row.end_seq in self.deleted:
            return False
        return self.machine.history_floor(self.store.age + LOOKUP_SLACK_MS).retains(row)

    def has_archive(self, task: TaskModel) -> bool:
        """Return whether the journal, the checkpoints and the dependencies of an ended task must still be there."""
        archive = task.row and task.row.archive
        return bool(archive and self.is_retained(self.rows.get(archive.first_seq)))

    def is_lookup_stale(self, lookup_index: int) -> bool:
        return lookup_index < self.store.now.lookup_floor

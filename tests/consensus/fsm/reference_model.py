"""A simple reference implementation of the task lifecycle, without the state machine's optimizations.

The model follows the specification directly. If it disagrees with the state machine, one of the two has a bug.
"""

from dataclasses import dataclass, field

from quorate.scheduling.policy.priority import is_promotion_turn

LIVE = ("held", "scheduled", "blocked", "ready", "running")
GRACE_MS = 5_000


@dataclass
class ModelTask:
    number: int
    after: tuple[int, ...]
    priority: int
    not_before_ms: int
    timeout_ms: int
    retries: int
    run_after_failure: bool
    state: str = "held"
    waits: set[int] = field(default_factory=set)
    attempt: int = 0
    fence: int = 0
    failures: int = 0
    peer_losses: int = 0
    peer: str = ""
    due: int = 0
    by_elapsed: bool = False
    ready_ms: int = 0
    promoted: bool = False
    inherited_priority: int = -100
    """Highest priority among the task's direct and indirect dependents."""


@dataclass
class ModelSession:
    incarnation: int
    ttl_ms: int
    expires: int
    slots: int


@dataclass
class ModelPeerLoss:
    counted: list[int]
    awaited: set[str]


class Model:
    """The reference model. Each command method corresponds to one log entry."""

    def __init__(self, poison_limit: int) -> None:
        self.poison_limit = poison_limit
        self.tasks: dict[int, ModelTask] = {}
        self.sessions: dict[str, ModelSession] = {}
        self.peer_losses: list[ModelPeerLoss] = []
        self.stopping: dict[int, str] = {}
        """The peer of each task whose revoked attempt has not stopped."""
        self.elapsed = 0
        self.wall_ms = 0
        self.fence = 0
        self.stale_priorities: list[int] = []

    def record_activity(self, peer: str, incarnation: int) -> None:
        session = self.sessions.get(peer)
        if session is not None and session.incarnation == incarnation:
            for loss in self.peer_losses:
                loss.awaited.discard(peer)

    def open(self, peer: str, incarnation: int, ttl_ms: int, slots: int) -> None:
        session = self.sessions.get(peer)
        if session is not None and session.incarnation != incarnation:
            self.lose(peer)
        self.sessions[peer] = ModelSession(incarnation, ttl_ms, self.elapsed + ttl_ms, slots)

    def renew(self, peer: str) -> None:
        session = self.sessions[peer]
        session.expires = self.elapsed + session.ttl_ms

    def close(self, peer: str) -> None:
        for task in self.held_by(peer):
            self.requeue(task)
        self.drop_session(peer)

    def drop_session(self, peer: str) -> None:
        del self.sessions[peer]
        self.stopping = {number: other for number, other in self.stopping.items() if other != peer}

    def revoke(self, task: ModelTask) -> None:
        if task.state == "running":
            self.stopping[task.number] = task.peer

    def submit(self, task: ModelTask, held: bool) -> None:
        self.tasks[task.number] = task
        self.begin(task, held)
        if task.state in LIVE:
            self.propagate_priority(task)

    def propagate_priority(self, task: ModelTask) -> None:
        """Pass the task's priority on to its dependencies."""
        for other in [self.tasks[number] for number in task.after]:
            if (
                other.state in LIVE
                and other.state != "running"
                and max(other.priority, other.inherited_priority) < max(task.priority, task.inherited_priority)
            ):
                other.inherited_priority = max(task.priority, task.inherited_priority)
                self.propagate_priority(other)

    def begin(self, task: ModelTask, held: bool) -> None:
        ended = [dependency for dependency in task.after if self.tasks[dependency].state not in LIVE]
        task.waits = set(task.after) - set(ended)
        if any(self.tasks[dependency].state != "succeeded" for dependency in ended) and not task.run_after_failure:
            self.end(task, "failed")
        elif held:
            task.state = "held"
        else:
            self.enqueue(task)

    def enqueue(self, task: ModelTask) -> None:
        if task.waits:
            task.state = "blocked"
        elif task.not_before_ms > self.wall_ms:
            task.state, task.due, task.by_elapsed = "scheduled", task.not_before_ms, False
        else:
            task.state, task.ready_ms = "ready", self.elapsed
            task.promoted = False

    def may_claim(self, number: int, attempt: int, peer: str) -> bool:
        task = self.tasks.get(number)
        return (
            task is not None
            and task.state == "ready"
            and number not in self.stopping
            and task.attempt == attempt
            and len(self.held_by(peer)) < self.sessions[peer].slots
        )

    def claim(self, number: int, peer: str) -> None:
        task = self.tasks[number]
        self.fence += 1
        task.state, task.peer, task.fence, task.attempt = "running", peer, self.fence, task.attempt + 1
        task.due = self.elapsed + task.timeout_ms + GRACE_MS
        if is_promotion_turn(self.fence) and not task.promoted:
            self.promote_oldest_below(task)

    def promote_oldest_below(self, started: ModelTask) -> None:
        ready = [task for task in self.tasks.values() if task.state == "ready" and task.number not in self.stopping]
        lower = [task for task in ready if self.sort_key(task)[0] > self.sort_key(started)[0]]
        oldest = min(lower, key=lambda task: self.sort_key(task)[1:], default=None)
        if oldest is not None and self.sort_key(oldest)[1] < self.elapsed - 5_000:
            oldest.promoted = sum(task.promoted for task in ready) < 8

    def fail(self, task: ModelTask, delay_ms: int) -> None:
        task.failures += 1
        if task.failures > task.retries:
            self.end(task, "failed")
        else:
            task.state, task.due, task.by_elapsed = "scheduled", self.elapsed + delay_ms, True

    def end(self, task: ModelTask, state: str) -> None:
        task.state = state
        self.stale_priorities += task.after
        for other in self.tasks.values():
            if task.number in other.waits and other.state in LIVE:
                other.waits.discard(task.number)
                if state != "succeeded" and not other.run_after_failure:
                    self.end(other, "failed")
                elif other.state == "blocked" and not other.waits:
                    self.enqueue(other)

    def make_ready(self, task: ModelTask) -> None:
        task.peer_losses = 0
        self.enqueue(task)

    def retry(self, task: ModelTask) -> None:
        task.failures = task.peer_losses = 0
        task.state = "blocked"
        for other in self.tasks.values():
            if task.number in other.after and other.state in LIVE and other.waits:
                other.waits.add(task.number)
        self.begin(task, held=False)

    def expire_session(self) -> None:
        """Expire the most overdue session, as the leader does in one log entry."""
        due = sorted((s.expires, peer) for peer, s in self.sessions.items() if s.expires <= self.elapsed)
        for _, peer in due[:1]:
            self.lose(peer)

    def pass_time(self) -> None:
        """Fire timers, as the state machine does at the end of each log entry."""
        for task in list(self.tasks.values()):
            if task.state == "running" and task.timeout_ms and task.due <= self.elapsed:
                self.revoke(task)
                self.fail(task, 1_000)
        for task in self.tasks.values():
            now = self.elapsed if task.by_elapsed else self.wall_ms
            if task.state == "scheduled" and task.due <= now:
                task.state, task.ready_ms = "ready", self.elapsed
                task.promoted = False
        self.recompute_priorities()

    def recompute_priorities(self) -> None:
        """Recompute inherited priorities, so that no task keeps a priority inherited from a finished dependent."""
        live = [task for task in self.tasks.values() if task.state in LIVE]
        while self.stale_priorities:
            task = self.tasks[self.stale_priorities.pop()]
            offered = [max(other.priority, other.inherited_priority) for other in live if task.number in other.after]
            inherited = max([priority for priority in offered if priority > task.priority], default=-100)
            if task.state in LIVE and inherited != task.inherited_priority:
                task.inherited_priority = inherited
                self.stale_priorities += task.after

    def lose(self, peer: str) -> None:
        lost = self.held_by(peer)
        self.drop_session(peer)
        shared = [loss for loss in self.peer_losses if peer in loss.awaited]
        for loss in shared:
            for number in loss.counted:
                self.uncount_loss(self.tasks[number])
            loss.counted = []
            loss.awaited.discard(peer)
        for task in lost:
            self.requeue(task)
            task.peer_losses += not shared
            if task.peer_losses >= self.poison_limit and not shared:
                task.state = "held"
        if not shared:
            self.peer_losses.append(ModelPeerLoss([task.number for task in lost], set(self.sessions)))

    def uncount_loss(self, task: ModelTask) -> None:
        if task.state not in LIVE or not task.peer_losses:
            return
        task.peer_losses -= 1
        if task.state == "held" and task.attempt and task.peer_losses < self.poison_limit:
            task.state = "ready"

    def requeue(self, task: ModelTask) -> None:
        task.state, task.peer = "ready", ""

    def held_by(self, peer: str) -> list[ModelTask]:
        return [task for task in self.tasks.values() if task.state == "running" and task.peer == peer]

    def ready_in_order(self) -> list[int]:
        ready = [task for task in self.tasks.values() if task.state == "ready" and task.number not in self.stopping]
        return [task.number for task in sorted(ready, key=self.sort_key)]

    def sort_key(self, task: ModelTask) -> tuple[int, int, int]:
        priority = 101 if task.promoted else max(task.priority, task.inherited_priority)
        return -priority, task.ready_ms + min(task.failures, 30) * 1_000, task.number

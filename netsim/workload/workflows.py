"""A simulated client that submits one scripted workflow, signals it, and cancels, releases or retries it.

Invariant: each request is repeated with its idempotency key until the cluster gives a final answer. A signal is sent
only after the previous one was acknowledged, so the workflow must read the values 1, 2, 3 and so on.
"""

from collections.abc import Callable
from functools import partial

import msgspec
from msgspec.structs import replace

from quorate.consensus.protocol.commands import (
    Cancel,
    Command,
    Done,
    IdempotentCommand,
    MakeReady,
    Outcome,
    Refused,
    SendSignal,
)
from quorate.consensus.replica.keys import find_update
from quorate.consensus.replica.proposer import Reply
from quorate.netsim.scenario.operations import WorkflowParams, WorkflowRetry
from quorate.netsim.workload.base import Connection, SimClient
from quorate.netsim.world.workflows import ASYNC_WORKFLOW, CHANGE_S, SIGNAL, SYNC_WORKFLOW, UPDATE, WorkflowScript
from quorate.scheduling.model.options import Throttle
from quorate.scheduling.model.task import TERMINAL_STATES, NewTask, StartSignal, State, TaskId, TaskOptions

RESEND_S = 0.7
OPERATOR_POLL_S = 0.3
SIGNAL_GAP_S = 0.4
TIMEOUT_MS = 800
"""The timeout of an attempt. It is short, so that faults and series of steps often exceed it."""
FINAL_REJECTIONS = (
    "already_ended",
    "not_found",
    "not_failed",
    "already_retried",
    "needs_choice",
    "call_of_workflow",
)
FAILURE_POLL_S = 0.02
REPEAT_AFTER_S = 17.0
"""The time after which a key has left the replicated state, and is only in the history."""
PURGED = Refused("not_found", "an operator has purged the workflow")
UNFINISHED = "requests for workflows have not succeeded"

Send = Callable[[Connection, Reply], None]


class WorkflowClient(SimClient):
    def start(self) -> None:
        self._params = self.operation.params_as(WorkflowParams)
        self._started_at = self.world.now
        self.via = "any"
        self._repeated: set[str] = set()
        self._begin()

    def _begin(self) -> None:
        self._request(0.0, self._submit, self._on_submitted)

    def _request(
        self,
        delay_s: float,
        send: Send,
        on_done: Callable[[Done], None] = lambda _done: None,
        on_rejected: Callable[[], None] = lambda: None,
    ) -> Callable[[], None]:
        """Send a request after a delay. Return a function that ends the delay early."""
        self.shared.pending[UNFINISHED] += 1
        is_open = True
        is_delayed = True

        def end_delay() -> None:
            nonlocal is_delayed
            if is_delayed:
                is_delayed = False
                try_once()

        def try_once() -> None:
            if is_open:
                self.world.after(RESEND_S, try_once)
                if connection := self.connect():
                    send(connection, connection.track(on_reply))

        def on_reply(outcome: Outcome, _index: int) -> None:
            nonlocal is_open
            is_rejected = isinstance(outcome, Refused) and outcome.reason in FINAL_REJECTIONS
            if is_open and (is_rejected or isinstance(outcome, Done)):
                is_open = False
                self.shared.pending[UNFINISHED] -= 1
                if isinstance(outcome, Done):
                    on_done(outcome)
                else:
                    on_rejected()

        self.world.after(delay_s, end_delay)
        return partial(self.world.after, 0.0, end_delay)

    def _repeat_late(self, label: str, send: Send, first: Done) -> None:
        """Send an acknowledged request again through every peer, once its key is only in the history."""
        if not self._params.repeats_keys or label in self._repeated:
            return
        self._repeated.add(label)

        def send_and_record(connection: Connection, reply: Reply) -> None:
            def record(outcome: Outcome, index: int) -> None:
                if isinstance(outcome, Done) or (isinstance(outcome, Refused) and outcome.reason in FINAL_REJECTIONS):
                    self.record.late_repetitions.append((f"{label} of {self.key}", first, outcome))
                reply(outcome, index)

            send(connection, record)

        def send_to_all() -> None:
            for host in self.world.live():
                connection = Connection(self.shared, host, (self.operation.do, self.key))
                send_and_record(connection, connection.track())

        self.world.after(REPEAT_AFTER_S - 1.0, self.world.append_empty_entry, RESEND_S)
        self.world.after(REPEAT_AFTER_S, send_to_all)
        self._request(REPEAT_AFTER_S, send_and_record)

    def _submit(self, connection: Connection, reply: Reply) -> None:
        params = self._params
        stop_ms = max(1, round(self._params.stop_s * 1000))
        changed_at = self._started_at + params.change_s if params.change_s else -CHANGE_S
        deadline_ms = self.world.wall_start_ms + round((self._started_at + params.stop_s) * 1000)
        script = WorkflowScript(
            params.actions, params.is_saga, params.run_s, changed_at, params.needs_operator, throttle=params.throttle
        )
        script = replace(script, loses_worker=params.loses_worker, reports_error=params.reports_error)
        throttle = Throttle(params.throttle, running=1) if params.throttle else None
        if "send" in params.actions:
            script = replace(script, key=self.key)
        total_timeout_ms = stop_ms if params.stop in ("total_timeout", "revive") else 0
        task = NewTask(
            connection.peer.new_id(),
            ASYNC_WORKFLOW if params.is_async else SYNC_WORKFLOW,
            script.encode_arguments(),
            key=self.key,
            priority=params.priority,
            timeout_ms=TIMEOUT_MS,
            deadline_ms=deadline_ms * (params.stop == "deadline"),
            options=TaskOptions(at_deadline="cancel", total_timeout_ms=total_timeout_ms, throttle=throttle),
        )
        connection.peer.submit(connection.upload_arguments([task]), connection.deadline, reply)

    def _on_submitted(self, done: Done) -> None:
        self._task = TaskId(done.value[0])
        params = self._params
        self._signal_after(0)
        if params.needs_operator or "lose_response" in params.actions:
            self._release_when_held()
        if params.stop in ("cancel", "force"):
            self._plan_cancellation()
        elif params.stop in ("retry", "revive"):
            self._request(params.stop_s, self._retry, self._on_retried)
        for retry in params.retries:
            self._after_failures(retry.failures, partial(self._plan_retry, retry))

    def _after_failures(self, count: int, callback: Callable[[], None], seen: frozenset[int] = frozenset()) -> None:
        """Call a function once the client has seen a number of failures. `seen` has the `end_seq` of those so far."""
        task = self.world.find_on_leader(self._task)
        if task is not None and task.state is State.FAILED:
            seen |= {task.end_seq}
        if len(seen) >= count:
            callback()
        elif task is None or task.state not in (State.SUCCEEDED, State.CANCELLED):
            has_failed = task is not None and task.state is State.FAILED
            poll_s = OPERATOR_POLL_S if has_failed else FAILURE_POLL_S
            self.world.after(poll_s, self._after_failures, count, callback, seen)

    def _plan_retry(self, retry: WorkflowRetry) -> None:
        leader = self.world.leader()
        if retry.request == "single" or leader is None:
            self._request_retry(self._task, retry)
        elif retry.request == "bulk":
            send = partial(self._request_retry, self._task, retry, leader.machine.end_seq)
            send()
            send()
            self._after_failures(2, send)
        else:
            executions = [each for each in self.world.workflows.executions if each.task == self._task]
            for child in dict.fromkeys([child for each in executions for child in each.children.values()]):
                if (found := leader.find(child)) is not None and found.state is State.FAILED:
                    self._request_retry(child, retry)

    def _request_retry(self, task: TaskId, retry: WorkflowRetry, ended_by: int | None = None) -> None:
        def send(connection: Connection, reply: Reply) -> None:
            def reply_unless_early(outcome: Outcome, index: int) -> None:
                is_early = isinstance(outcome, Refused) and outcome.reason == "not_ended"
                reply(Refused("not_failed", "the client does not wait") if is_early else outcome, index)

            connection.peer.retry(task, connection.deadline, reply_unless_early, choice=retry.choice, ended_by=ended_by)

        self._request(retry.after_s, send, lambda _done: self.record.retried_tasks.append(task))

    def _on_retried(self, done: Done) -> None:
        self._repeat_late("the retry", self._retry, done)
        if self._params.stop == "revive":
            self._cancel()

    def _plan_cancellation(self) -> None:
        if self._params.stop_at is None:
            self._cancel()
        else:
            self.world.workflows.watch(self._task, self._params.stop_at, self._cancel)

    def _cancel(self) -> None:
        self._request(self._params.stop_s, partial(_propose, Cancel(self._task, force=self._params.stop == "force")))

    def _release_when_held(self) -> None:
        """Act as the operator for the rest of the run, because a retry can revive the workflow."""
        self.world.after(OPERATOR_POLL_S, self._release_when_held)
        task = self.world.find_on_leader(self._task)
        if task is None or task.state is not State.HELD or task.reason not in ("needs_intervention", "diverged"):
            return
        if connection := self.connect():
            connection.propose(MakeReady(task.id, accept="lose_response" if task.reason == "diverged" else ""))

    def _retry(self, connection: Connection, reply: Reply) -> None:
        found = connection.peer.find(self._task)
        if found is None and self._task in self.record.purge_requested:
            reply(PURGED, 0)
        elif found is None or found.state not in TERMINAL_STATES:
            reply(Refused("no_quorum", "the client waits for the workflow to end"), 0)
        else:
            connection.peer.retry(self._task, connection.deadline, reply, f"retry of {self.key}")

    def _signal_after(self, previous: int) -> None:
        """Note that the signal `previous` was acknowledged, and send the next one or repeat an earlier one."""
        number = previous + (not previous or self.rng.with_probability(0.7))
        acknowledged, sent = self.record.signals.get(self._task, (0, 0))
        self.record.signals[self._task] = max(acknowledged, previous), max(sent, min(number, self._params.signals))
        if number <= self._params.signals:
            signal = msgspec.msgpack.encode(SendSignal(self._task, SIGNAL, b"%d" % number))
            send = partial(_propose, IdempotentCommand(f"{self.key}/{number}", signal))
            on_done = partial(self._on_signalled, number, send)
            send_now = self._request(self.rng.random() * SIGNAL_GAP_S, send, on_done, self._signal_after_retry)
            if self.rng.with_probability(0.5):  # The signal then races with a suspension, a restart or the end.
                self.world.workflows.watch(self._task, self.world.workflows.count_reached(self._task), send_now)

    def _signal_after_retry(self) -> None:
        """Send all signals again when the workflow that has rejected one is retried, by whichever request."""
        task = self.world.find_on_leader(self._task)
        if task is None or task.state is State.FAILED:
            self.world.after(OPERATOR_POLL_S, self._signal_after_retry)
        elif task.state not in TERMINAL_STATES:
            self._signal_after(0)

    def _on_signalled(self, number: int, send: Send, done: Done) -> None:
        self._repeat_late(f"signal {number}", send, done)
        self._signal_after(number)


class UpdateClient(WorkflowClient):
    """Sends the values 1, 2, 3 and so on with start, and stops the first run. Two of three values are updates."""

    def _begin(self) -> None:
        self._send_later(1)

    def _send_later(self, number: int) -> None:
        delay_s = self.rng.random() * self._params.run_s
        self._request(delay_s, partial(self._send, number), partial(self._on_sent, number))

    def _send(self, number: int, connection: Connection, reply: Reply) -> None:
        params = self._params
        total_timeout_ms = max(1, round(params.stop_s * 1000)) if params.stop == "total_timeout" else 0
        task = NewTask(
            connection.peer.new_id(),
            ASYNC_WORKFLOW if params.is_async else SYNC_WORKFLOW,
            WorkflowScript(params.actions, params.is_saga, params.run_s).encode_arguments(),
            key=f"{self.key}/{number}",
            options=TaskOptions(unique_key=self.key, total_timeout_ms=total_timeout_ms),
            signal=StartSignal(UPDATE, b"%d" % number, is_update=number % 3 > 0),
        )
        connection.peer.submit(connection.upload_arguments([task]), connection.deadline, reply)

    def _on_sent(self, number: int, done: Done) -> None:
        task = TaskId(done.value[0])
        params = self._params
        if number % 3:
            self._await_reply(task, number)
        if (self.key, number) in self.record.start_signals:
            return
        self.record.start_signals[self.key, number] = task
        self._request(params.stop_s, partial(self._send, number), partial(self._on_sent, number))
        self._repeat_late(f"signal with start {number}", partial(self._send, number), done)
        if number % 3 and params.repeats_keys:
            update = SendSignal(task, UPDATE, b"%d" % number, f"{self.key}/{number}")
            self._repeat_late(f"update {number}", partial(_propose, update), Done())
            self._await_reply(task, number, REPEAT_AFTER_S)
        if number < params.signals:
            self._send_later(number + 1)
        if number == 1:
            self._task = task
            if params.stop in ("cancel", "force"):
                self._plan_cancellation()
            elif params.stop == "retry":
                self._request(params.stop_s, self._retry)

    def _await_reply(self, task: TaskId, number: int, delay_s: float = 0.0) -> None:
        outcomes = self.record.update_outcomes.setdefault((self.key, number), set())

        def poll(connection: Connection, reply: Reply) -> None:
            update = find_update(connection.peer.replica, task, f"{self.key}/{number}")
            # The outcome of an update is purged with the run that had it last, which may not be `task`.
            if update is None and self.key in self.shared.purged_unique_keys:
                reply(PURGED, 0)
            elif update is None or update.state == "pending":
                reply(Refused("no_quorum", "the client waits for the reply"), 0)
            else:
                outcomes.add((update.state, update.result))
                reply(Done(), 0)

        self._request(delay_s, poll)


def _propose(command: Command, connection: Connection, reply: Reply) -> None:
    connection.peer.propose(command, connection.deadline, reply)

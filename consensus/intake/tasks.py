"""Submit and retry tasks, adding the data that the state machine needs from the history.

Invariant: `apply` never reads the history. This module looks up idempotency keys, finished dependencies and tasks to
retry, and the command carries the log index of the lookup. If a task ended after that index and has already left the
replicated state, the lookup may have missed it. The state machine then rejects the command with `stale_lookup` and the
lookup is repeated.
"""

from collections.abc import Callable, Sequence
from functools import partial

from msgspec.structs import replace

from quorate.consensus.execution.attempts import AttemptManager
from quorate.consensus.execution.plugins import TaskAnnotator
from quorate.consensus.fsm.codec import read_command
from quorate.consensus.protocol.commands import (
    ChangeValue,
    Command,
    Done,
    IdempotentCommand,
    Outcome,
    Refused,
    Release,
    RestoreCheckpoint,
    SendSignal,
    Submit,
    TriggerSchedule,
    Withdraw,
)
from quorate.consensus.protocol.commands.coordination import CloseClientSession
from quorate.consensus.protocol.levels import pack
from quorate.consensus.replica.archives import restore_archives
from quorate.consensus.replica.keys import KeyedCommand, find_outcome
from quorate.consensus.replica.lookup import (
    HISTORY_INCOMPLETE,
    READ_FAILED,
    SubmissionLookup,
    look_up_current,
    look_up_retry,
    needs_lookup,
    reject_unknown_dependency,
)
from quorate.consensus.replica.proposer import Reply
from quorate.consensus.replica.replica import Replica
from quorate.consensus.replica.ticker import Wait, WaitList
from quorate.scheduling.model.effects import PutValue
from quorate.scheduling.model.retries import RetryFrom
from quorate.scheduling.model.task import NewTask, State, TaskId

MAX_DEFERRED = 1_000
"""The maximum number of requests that can wait while this peer fetches missing task history from other peers."""


RELEASE_COMMANDS = (Release, Withdraw, CloseClientSession)
"""Commands that free resources. They use reserved space in the proposal queue, so overload cannot block them."""


def _unwrap(command: Command) -> Command | None:
    return read_command(command.command) if isinstance(command, IdempotentCommand) else command


def _adds_data(command: Command | None) -> bool:
    """Return whether a client can keep enlarging the state with this kind of command, as it can with submissions."""
    if isinstance(command, ChangeValue):
        return isinstance(command.change, PutValue)
    return isinstance(command, SendSignal | TriggerSchedule)


class Intake(WaitList):
    """Accepts client writes, adds plugin decisions and data from the history, and proposes them.

    Requests that need the history wait here until it is complete.
    """

    def __init__(self, replica: Replica, attempts: AttemptManager, annotator: TaskAnnotator) -> None:
        super().__init__(replica.ticker)
        self._replica = replica
        self._attempts = attempts
        self._annotator = annotator

    def propose(self, command: Command, deadline: float, reply: Reply) -> None:
        """Replicate a client command. If it repeats an idempotency key, reply with the first outcome instead."""
        replica = self._replica
        if replica.reject_if_unavailable(reply, needs_space=replica.is_disk_full() and _adds_data(_unwrap(command))):
            return
        if isinstance(command, IdempotentCommand) or (isinstance(command, SendSignal) and command.update_key):
            on_outcome = self._repeat_if_stale(deadline, partial(self.propose, command, deadline, reply), reply)
            self._with_history(deadline, reply, partial(self._propose_once, command, deadline, on_outcome))
            return
        propose = replica.propose_reserved if isinstance(command, RELEASE_COMMANDS) else replica.propose
        propose(self._annotator.annotate_command(command), deadline, reply)
        self._claim_signalled(command)

    def _propose_once(self, command: KeyedCommand, deadline: float, reply: Reply, *, is_current: bool = False) -> None:
        """Propose a command unless its key is in use. A replica that finds the key catches up and looks again."""
        replica = self._replica

        def on_read(index: int | None) -> None:
            if index is None:
                reply(READ_FAILED, 0)
            else:
                look_again = partial(self._propose_once, command, deadline, reply, is_current=True)
                self._with_history(deadline, reply, look_again)

        outcome = find_outcome(replica, command)
        if outcome is None:
            looked_up = replace(command, lookup_index=replica.machine.index)
            replica.propose(self._annotator.annotate_command(looked_up), deadline, reply)
            self._claim_signalled(command)
        elif is_current:
            reply(outcome, replica.machine.index)
        else:
            replica.read(deadline, on_read)

    def _claim_signalled(self, command: Command) -> None:
        request = _unwrap(command)
        if isinstance(request, SendSignal):
            self._attempts.claim_with_signal(request.task)

    def _with_history(self, deadline: float, reply: Reply, proceed: Callable[[], None]) -> None:
        """Call `proceed` once the local history is complete, or reject the request at its deadline."""
        if self._replica.history_complete:
            proceed()
        elif len(self.waits) >= MAX_DEFERRED:
            reply(HISTORY_INCOMPLETE, 0)
        else:
            self.add(
                Wait(lambda: self._replica.history_complete, deadline, proceed, partial(reply, HISTORY_INCOMPLETE, 0))
            )

    def _repeat_if_stale(self, deadline: float, repeat: Callable[[], None], reply: Reply) -> Reply:
        """Return a callback that calls `repeat` instead of `reply` if the command's lookup was outdated."""

        def on_outcome(outcome: Outcome, index: int) -> None:
            if isinstance(outcome, Refused) and outcome.reason == "stale_lookup" and self._replica.now() < deadline:
                repeat()
            else:
                reply(outcome, index)

        return on_outcome

    # --- submissions

    def submit(self, tasks: Sequence[NewTask], deadline: float, reply: Reply, *, is_awaited: bool = False) -> None:
        """Submit tasks atomically. The result lists their IDs, with the original ID for a repeated idempotency key.

        `is_awaited` means that each task has a caller who is blocked on its result, which favors running it here.
        """
        if not self._replica.reject_if_unavailable(reply, needs_space=True):
            self.deliver(self._annotator.annotate(tasks), deadline, reply, is_awaited)

    def deliver(self, tasks: tuple[NewTask, ...], deadline: float, reply: Reply, is_awaited: bool = False) -> None:
        """Propose tasks that this peer has already accepted."""
        replica = self._replica
        if replica.settings.shard and replica.machine.shards.local is None:
            # The state machine cannot check the ownership of namespaces yet.
            reply(Refused("no_quorum", "this peer has not yet caught up with its shard; retry the request"), 0)
            return

        def on_lookup(lookup: SubmissionLookup | Refused) -> None:
            if isinstance(lookup, Refused) or lookup.missing:
                reply(lookup if isinstance(lookup, Refused) else reject_unknown_dependency(lookup.missing), 0)
                return

            def on_outcome(outcome: Outcome, index: int) -> None:
                if isinstance(outcome, Done) and lookup.duplicates:
                    ids = dict(zip((task.id for task in lookup.new_tasks), outcome.value, strict=True))
                    outcome = Done([lookup.duplicates.get(task.id) or ids[task.id] for task in tasks])
                reply(outcome, index)

            if not lookup.new_tasks:
                # After a restart, the history can be ahead of the state machine, which starts from a snapshot.
                on_outcome(Done(), max(replica.machine.index, replica.ports.history.readable_index()))
                return
            on_applied = self._repeat_if_stale(deadline, partial(self.deliver, tasks, deadline, reply), on_outcome)
            replica.propose(Submit(lookup.new_tasks, replica.machine.index, lookup.found), deadline, on_applied)
            self._attempts.claim_with_submission(lookup.new_tasks, is_awaited=is_awaited)
            if len(tasks) == 1 and tasks[0].signal is not None:
                receiver = replica.machine.workflows.find_receiver(tasks[0])
                if receiver is not None:
                    self._attempts.claim_with_signal(receiver)

        if any(map(needs_lookup, tasks)):
            self._with_history(deadline, reply, partial(look_up_current, replica, tasks, deadline, on_lookup))
        else:
            replica.propose(Submit(tasks), deadline, reply)
            self._attempts.claim_with_submission(tasks, is_awaited=is_awaited)

    # --- manual retries

    def retry(
        self,
        task: TaskId,
        deadline: float,
        reply: Reply,
        key: str = "",
        *,
        choice: RetryFrom | None = None,
        ended_by: int | None = None,
    ) -> None:
        """Retry a failed task with a fresh retry budget. `key` is an optional idempotency key. See `RetryTask`."""
        replica = self._replica

        def look_up() -> None:
            if replica.find(task) is None:
                replica.read(deadline, lambda index: reply(READ_FAILED, 0) if index is None else propose())
            else:
                propose()

        def propose() -> None:
            if (record := replica.find(task)) is None:
                reply(Refused("not_found", f"task {task} does not exist"), 0)
                return
            if record.state is State.FAILED and replica.machine.needs_restore(record):
                restore_archives(replica, [record], deadline, lambda problem: reply(problem, 0) if problem else start())
                return
            retry = look_up_retry(replica, record, choice, ended_by)
            on_outcome = self._repeat_if_stale(deadline, start, reply)
            if key:
                self._propose_once(IdempotentCommand(key, pack(retry)), deadline, on_outcome)
            else:
                replica.propose(retry, deadline, on_outcome)

        start = partial(self._with_history, deadline, reply, look_up)
        if not replica.reject_if_unavailable(reply):
            start()

    def restore_checkpoint(self, command: RestoreCheckpoint, deadline: float, reply: Reply) -> None:
        """Select the checkpoint from which a task resumes. Those of a failed task are restored from its archive."""
        replica = self._replica

        def look_up(index: int | None) -> None:
            if index is None:
                reply(READ_FAILED, 0)
            else:
                task = replica.find(command.task)
                restore_archives(replica, [] if task is None else [task], deadline, propose)

        def propose(problem: Refused | None) -> None:
            if problem is None:
                replica.propose(command, deadline, reply)
            else:
                reply(problem, 0)

        if not replica.reject_if_unavailable(reply):
            self._with_history(deadline, reply, partial(replica.read, deadline, look_up))

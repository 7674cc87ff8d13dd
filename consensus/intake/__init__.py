"""Client writes: task submissions, manual retries and session keepalives."""

from collections.abc import Sequence

from quorate.consensus.execution import Execution
from quorate.consensus.intake.keepalive import KeepaliveBatcher
from quorate.consensus.intake.tasks import TaskSubmitter
from quorate.consensus.protocol.commands import CloseClientSession, Command, Release, Withdraw
from quorate.consensus.replica.proposer import Reply
from quorate.consensus.replica.replica import Replica
from quorate.scheduling.model.task import NewTask, TaskId

RELEASE_COMMANDS = (Release, Withdraw, CloseClientSession)
"""Commands that free resources. They use reserved space in the proposal queue, so overload cannot block them."""


class Intake:
    """Accepts client writes and proposes them to Raft.

    It first checks that this peer is available, and adds plugin decisions and data from the task history to each
    command.
    """

    def __init__(self, replica: Replica, execution: Execution) -> None:
        self._replica = replica
        self._annotator = execution.annotator
        self.submitter = TaskSubmitter(replica, execution.attempts)
        self.keepalives = KeepaliveBatcher(replica)

    def submit(self, tasks: Sequence[NewTask], deadline: float, reply: Reply, *, is_awaited: bool) -> None:
        if not self._replica.reject_submission_if_unavailable(reply):
            self.submitter.submit(self._annotator.annotate(tasks), deadline, reply, is_awaited=is_awaited)

    def retry(self, task: TaskId, deadline: float, reply: Reply, key: str) -> None:
        if not self._replica.reject_write_if_unavailable(reply):
            self.submitter.retry(task, key, deadline, reply)

    def propose(self, command: Command, deadline: float, reply: Reply) -> None:
        if self._replica.reject_write_if_unavailable(reply):
            return
        command = self._annotator.annotate_command(command)
        if isinstance(command, RELEASE_COMMANDS):
            self._replica.propose_reserved(command, deadline, reply)
        else:
            self._replica.propose(command, deadline, reply)

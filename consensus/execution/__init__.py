"""Task execution: the peer's session, choosing and claiming tasks, and committing their outcomes."""

from quorate.consensus.execution.attempts import AttemptManager
from quorate.consensus.execution.drain import DrainDeadline
from quorate.consensus.execution.handler_rpc import HandlerRpcService
from quorate.consensus.execution.journals import JournalService
from quorate.consensus.execution.load import LoadMeter
from quorate.consensus.execution.plugins import TaskAnnotator
from quorate.consensus.execution.proctor import Proctor
from quorate.consensus.replica.replica import Replica


class Execution:
    """Holds this peer's session, claims tasks and serves the running handlers."""

    def __init__(self, replica: Replica) -> None:
        self.annotator = TaskAnnotator(replica)
        self.meter = LoadMeter(replica.now())
        self.proctor = Proctor(replica)
        self.attempts = AttemptManager(replica, self.proctor, self.meter, self.annotator)
        self.drain = DrainDeadline(replica, self.attempts)
        self.journals = JournalService(replica, self.attempts, self.annotator)
        self.handler_rpc = HandlerRpcService(replica, self.journals)

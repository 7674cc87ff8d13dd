"""The component of a peer that keeps working in a minority partition."""

from quorate.consensus.execution.execution import Execution
from quorate.consensus.intake.intake import Intake
from quorate.consensus.islands.island_mode import Island
from quorate.consensus.islands.outbox import Outbox
from quorate.consensus.islands.upload import ResultUploader
from quorate.consensus.replica.replica import Replica


class Islands:
    """Accepts and runs tasks without a quorum, and uploads the tasks and results when the network partition heals."""

    def __init__(self, replica: Replica, execution: Execution, intake: Intake) -> None:
        self.outbox = Outbox(replica, intake.submitter)
        self.island = Island(replica, execution.proctor, execution.attempts, self.outbox)
        self.uploader = ResultUploader(replica, execution.attempts, self.outbox, self.island)

"""Accept and run tasks in a minority partition (an island), and reconcile afterwards. See `DESIGN.md`."""

from quorate.consensus.execution import Execution
from quorate.consensus.fsm.resources.blobs import blobs_in
from quorate.consensus.intake import Intake
from quorate.consensus.islands.island_mode import Island
from quorate.consensus.islands.outbox import Outbox
from quorate.consensus.islands.upload import ResultUploader
from quorate.consensus.replica.replica import Replica
from quorate.conversion.blobs import BlobId


class Islands:
    """Accepts and runs tasks without a quorum, and uploads the tasks and results when the network partition heals."""

    def __init__(self, replica: Replica, execution: Execution, intake: Intake) -> None:
        self.outbox = Outbox(replica, intake.submitter)
        self.island = Island(replica, execution.proctor, execution.attempts, self.outbox)
        self.uploader = ResultUploader(replica, execution.attempts, self.outbox, self.island)

    def list_blobs(self) -> set[BlobId]:
        """Return the blobs of the submissions and results that have not reached the cluster."""
        entries = [entry for entry in self.outbox.entries.values() if entry.state == "waiting"]
        results = [result for episode in self.island.offline_log.episodes.values() for result in episode.results]
        return set(
            blobs_in(
                *results,
                *[task for entry in entries for task in entry.tasks],
                *[entry.remote.body for entry in entries if entry.remote],
            )
        )

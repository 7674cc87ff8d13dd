"""The leader's duties: batching and timestamping entries, firing cron schedules and transferring leadership."""

from quorate.consensus.execution.load import LoadMeter
from quorate.consensus.execution.plugins import PriorityOffsets
from quorate.consensus.leader.cron import CronScheduler
from quorate.consensus.leader.leader import Leader
from quorate.consensus.leader.status_reports import StatusReporter
from quorate.consensus.leader.transfer import ManualTransfers
from quorate.consensus.replica.replica import Replica


class Leadership:
    """Builds log entries, fires schedules, exchanges status reports and transfers leadership."""

    def __init__(self, replica: Replica, priority_offsets: PriorityOffsets, meter: LoadMeter) -> None:
        self.leader = Leader(replica)
        self.cron = CronScheduler(replica, self.leader, priority_offsets)
        self.reporter = StatusReporter(replica, self.leader, meter)
        self.transfers = ManualTransfers(replica, self.leader.transfer_policy)

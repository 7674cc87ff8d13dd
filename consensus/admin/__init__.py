"""Cluster administration: membership, rolling upgrades, backup and restore."""

from quorate.consensus.admin.backup import BackupService
from quorate.consensus.admin.clones import CloneGuard
from quorate.consensus.admin.membership import MembershipManager
from quorate.consensus.admin.supersession import SupersessionDetector
from quorate.consensus.admin.upgrade import UpgradeManager
from quorate.consensus.execution import Execution
from quorate.consensus.replica.replica import Replica


class Admin:
    """Handles rolling upgrades, membership changes, backups and the detection of clones and of a superseded cluster."""

    def __init__(self, replica: Replica, execution: Execution) -> None:
        self.upgrades = UpgradeManager(replica, execution.proctor)
        self.membership = MembershipManager(replica, self.upgrades)
        self.backups = BackupService(replica)
        self.clones = CloneGuard(replica)
        self.supersession = SupersessionDetector(replica)

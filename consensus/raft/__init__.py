"""Raft for one peer, built around PySyncObj 0.3.17.

Labels such as S1 and L1 refer to the table of PySyncObj defects in `consensus/DESIGN.md`.
"""

from quorate.consensus.raft.core.identity import ForeignDataDirError
from quorate.consensus.raft.core.recovery import MissingSnapshotError, StartupRecovery
from quorate.consensus.raft.core.settings import RaftSettings
from quorate.consensus.raft.raft import Raft
from quorate.consensus.storage.wal_recovery import CorruptWalError

__all__ = ["CorruptWalError", "ForeignDataDirError", "MissingSnapshotError", "Raft", "RaftSettings", "StartupRecovery"]

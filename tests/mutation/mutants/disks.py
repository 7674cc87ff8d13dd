"""Deliberate bugs in the handling of hung disks and of restarts without a quorum."""

from math import inf

from quorate.consensus.raft.core.log import RaftLog
from quorate.consensus.raft.disk_watchdog import DiskWatchdog
from quorate.consensus.raft.raft import Raft
from tests.mutation.mutants.replication import always
from tests.mutation.patch import Patcher


def keep_leading_with_hung_disk(patch: Patcher) -> None:
    """Let a leader keep its leadership while its flush hangs."""
    patch.setattr(DiskWatchdog, "_hand_over", always(False))


def forget_commit_index(patch: Patcher) -> None:
    """Do not store the commit index, so that a restarted peer applies nothing until it finds a leader."""
    patch.setattr(RaftLog, "save_commit", lambda log: setattr(log, "save_commit_at", inf))


def ignore_unapplied_pauses(patch: Patcher) -> None:
    """Let a peer without a quorum ignore a pause in its log until it learns that the pause was committed."""
    patch.setattr(Raft, "unapplied_entries", always([]))

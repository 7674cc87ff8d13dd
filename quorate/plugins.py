"""The types and functions that placement, priority, recovery and storage plugins use."""

from quorate.consensus.protocol.ports import Create, Disk, DiskOp, NoDescriptorError, Remove, Rename, Sync, Write
from quorate.scheduling.placement.score import Candidate, PeerLoad, PlacementRequest, Score, Weights, score_candidates
from quorate.scheduling.policy.priority import PriorityInputs, PriorityPolicy
from quorate.scheduling.policy.recovery import FailureContext, RecoveryDecision, RecoveryStrategy

__all__ = [
    "Candidate",
    "Create",
    "Disk",
    "DiskOp",
    "FailureContext",
    "NoDescriptorError",
    "PeerLoad",
    "PlacementRequest",
    "PriorityInputs",
    "PriorityPolicy",
    "RecoveryDecision",
    "RecoveryStrategy",
    "Remove",
    "Rename",
    "Score",
    "Sync",
    "Weights",
    "Write",
    "score_candidates",
]

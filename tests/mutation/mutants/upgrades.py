"""Deliberate bugs in how a cluster enables new features while its peers run different versions of Quorate."""

from typing import Any

from quorate.consensus.admin.upgrade import UpgradeManager
from quorate.consensus.fsm.history import archive
from quorate.consensus.peer import Peer
from quorate.consensus.replica.divergence import DivergenceDetector
from quorate.consensus.replica.proposer import Proposer
from quorate.consensus.replica.quarantine import Quarantine
from tests.mutation.patch import Patcher
from tests.mutation.scenarios.upgrades import TRIAL_LEVEL


def propose_above_feature_level(patch: Patcher) -> None:
    """Propose newly introduced command types without checking that the whole cluster supports them."""
    original_init: Any = Proposer.__init__

    def mutated(self: Proposer, *args: Any) -> None:
        original_init(self, *args[:-1], lambda: TRIAL_LEVEL)

    patch.setattr(Proposer, "__init__", mutated)


def raise_level_without_all_voters(patch: Patcher) -> None:
    """Enable a new version's features (raise the cluster's feature level) as soon as one voter supports them."""
    patch.setattr(
        UpgradeManager, "highest_common_level", lambda self: max(newest for _, newest in self.peer_levels.values())
    )


def use_new_behaviour_before_level_raise(patch: Patcher) -> None:
    """Make upgraded peers apply a log entry differently before the cluster has enabled the new version's features."""
    apply: Any = Peer.apply
    recent_ms = archive.RECENT_MS
    patch.setattr(archive, "RECENT_MS", recent_ms)

    def mutated(self: Peer, *entry: Any) -> None:
        is_new = self.settings.levels[1] >= TRIAL_LEVEL
        vars(archive)["RECENT_MS"] = recent_ms + (archive.RECENT_STEP_MS if is_new else 0)
        apply(self, *entry)

    patch.setattr(Peer, "apply", mutated)


def apply_before_older_build(patch: Patcher) -> None:
    """Let an upgraded peer act on an entry before it can compare its state with that of an older build."""
    patch.setattr(DivergenceDetector, "can_apply", lambda self: not self.quarantine.is_active)


def let_newer_builds_outvote_older(patch: Patcher) -> None:
    """Trust the majority's state, whichever build it runs."""
    patch.setattr(DivergenceDetector, "_is_older", lambda _self, _build, _other: False)


def forget_quarantine_on_restart(patch: Patcher) -> None:
    """Keep a quarantine only in memory."""
    patch.setattr(Quarantine, "_save", lambda _self, _record: None)

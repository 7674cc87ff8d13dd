"""Mistakes where versions of Quorate are mixed."""

from typing import Any

from quorate.consensus.admin.upgrade import UpgradeManager
from quorate.consensus.peer import Peer
from quorate.consensus.protocol.levels import NEWEST, OLDEST, Since
from quorate.consensus.replica.proposer import Proposer
from tests.mutation.patch import Patcher


def say_at_once_what_is_new(patch: Patcher) -> None:
    """A new version does not ask whether the others understand what it puts into the log."""
    begin: Any = Proposer.__init__

    def careless(self: Proposer, *args: Any) -> None:
        begin(self, *args[:-1], lambda: NEWEST)

    patch.setattr(Proposer, "__init__", careless)


def raise_the_level_for_some(patch: Patcher) -> None:
    """That one voter knows the next level is enough."""
    patch.setattr(UpgradeManager, "highest_common_level", lambda self: max(newest for _, newest in self.known.values()))


def behave_anew_before_all_do(patch: Patcher) -> None:
    """What a new version does in another way it does from its first start on, whatever the level."""
    apply: Any = Peer.apply
    changes = [name for name in vars(Since) if name.isupper()]
    for name in changes:
        patch.setattr(Since, name, NEWEST)

    def careless(self: Peer, *entry: Any) -> None:
        is_new = self.settings.levels[1] >= NEWEST
        for name in changes:
            setattr(Since, name, OLDEST if is_new else NEWEST + 1)
        apply(self, *entry)

    patch.setattr(Peer, "apply", careless)

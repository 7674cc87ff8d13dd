"""Assign tasks to the old or the new variant of a canary rollout, by hashing as feature-flag systems do.

Invariant: the variant depends only on the rollout, the task and the peer's ID, so all peers agree on it. Increasing the
new variant's share never moves a task back to the old variant. The variant is not stored in waiting tasks, so a
rollback takes constant time.
"""

import re
from collections.abc import Iterable
from hashlib import blake2b
from typing import Annotated, Final, Literal, Protocol

import msgspec

RolloutKind = Literal["handler", "strategy", "policy", "flag"]
RolloutState = Literal["in_progress", "promoted", "rolled_back"]

FIRST_VERSION: Final = "1"
"""The version of a handler that does not declare one."""
VERSION_PATTERN: Final = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.+-]{0,31}", re.ASCII)
VERSION_DESCRIPTION: Final = "1 to 32 letters, digits or `_.+-`, starting with a letter, a digit or `_`"
FULL_SHARE: Final = 10_000
"""The value of a rollout's `share` that means 100% of tasks. The unit is a hundredth of a percent."""
OFF, ON = "off", "on"
"""The two variants in the rollout of a feature flag: `off` is the old variant and `on` is the new one."""

Share = Annotated[int, msgspec.Meta(ge=0, le=FULL_SHARE)]


class RolloutView(Protocol):
    """The fields of a rollout that determine whether a task gets the old or the new variant.

    An empty `namespaces` or `peers` means that the rollout applies to all namespaces or all peers.
    """

    @property
    def name(self) -> str: ...
    @property
    def old(self) -> str: ...
    @property
    def new(self) -> str: ...
    @property
    def share(self) -> int: ...
    @property
    def namespaces(self) -> tuple[str, ...]: ...
    @property
    def peers(self) -> tuple[str, ...]: ...
    @property
    def state(self) -> str: ...


class TaskIdentity(Protocol):
    """The fields of a task that determine whether it gets a rollout's old or new variant."""

    @property
    def id(self) -> str: ...
    @property
    def key(self) -> str: ...
    @property
    def namespace(self) -> str: ...


def rollout_bucket(rollout: RolloutView, task: TaskIdentity) -> int:
    """Hash a task to a number from 0 to 9,999. The task gets the new variant if this is below `rollout.share`.

    The idempotency key is hashed if there is one, so that resubmitting a task does not change its variant.
    """
    text = f"{rollout.name}\0{rollout.new}\0{task.key or task.id}"
    return int.from_bytes(blake2b(text.encode(), digest_size=8).digest(), "big") % FULL_SHARE


def in_scope(rollout: RolloutView, task: TaskIdentity, peer: str) -> bool:
    """Return whether the rollout covers this peer and the task's namespace."""
    if rollout.namespaces and task.namespace not in rollout.namespaces:
        return False
    return not rollout.peers or peer in rollout.peers


def select_variant(rollout: RolloutView, task: TaskIdentity, peer: str) -> str:
    """Return the variant that the task gets on this peer."""
    if rollout.state != "in_progress":
        return rollout.new if rollout.state == "promoted" else rollout.old
    if not rollout.share or not in_scope(rollout, task, peer):
        return rollout.old
    return rollout.new if rollout_bucket(rollout, task) < rollout.share else rollout.old


def active_variants(rollout: RolloutView) -> tuple[str, ...]:
    """Return the variants that a rollout currently assigns to tasks: the old one, the new one or both."""
    if rollout.state != "in_progress":
        return (rollout.new if rollout.state == "promoted" else rollout.old,)
    if not rollout.share:
        return (rollout.old,)
    is_for_all = rollout.share == FULL_SHARE and not rollout.namespaces and not rollout.peers
    return (rollout.new,) if is_for_all else (rollout.old, rollout.new)


def oldest_version(versions: Iterable[str]) -> str:
    """Return the lowest version in natural order, in which 9 precedes 10."""
    return min(versions, key=lambda version: [(part.isdigit(), part.zfill(32)) for part in re.split(r"(\d+)", version)])

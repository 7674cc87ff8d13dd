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

from quorate.scheduling.model.task import NewTask, Task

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

    name: str
    old: str
    new: str
    share: int
    namespaces: tuple[str, ...]
    peers: tuple[str, ...]
    state: RolloutState


def in_scope(rollout: RolloutView, task: Task | NewTask, peer: str) -> bool:
    """Return whether the rollout covers this peer and the task's namespace."""
    is_in_namespace = not rollout.namespaces or task.namespace in rollout.namespaces
    return is_in_namespace and (not rollout.peers or peer in rollout.peers)


def select_variant(rollout: RolloutView, task: Task | NewTask, peer: str) -> str:
    """Return the variant that the task gets on this peer."""
    if rollout.state != "in_progress":
        return rollout.new if rollout.state == "promoted" else rollout.old
    if not rollout.share or not in_scope(rollout, task, peer):
        return rollout.old
    # The idempotency key is hashed if there is one, so that resubmitting a task does not change its variant.
    digest = blake2b(f"{rollout.name}\0{rollout.new}\0{task.key or task.id}".encode(), digest_size=8).digest()
    return rollout.new if int.from_bytes(digest) % FULL_SHARE < rollout.share else rollout.old


def active_variants(rollout: RolloutView) -> tuple[str, ...]:
    """Return the variants that a rollout currently assigns to tasks: the old one, the new one or both."""
    if rollout.state != "in_progress":
        return (rollout.new if rollout.state == "promoted" else rollout.old,)
    if not rollout.share:
        return (rollout.old,)
    is_for_all = rollout.share == FULL_SHARE and not rollout.namespaces and not rollout.peers
    return (rollout.new,) if is_for_all else (rollout.old, rollout.new)


def oldest_version(versions: Iterable[str]) -> str:
    """Return the lowest version in natural order, in which 9 precedes 9.1 and 10."""

    def split(version: str) -> list[str]:
        return [part.zfill(32) if part.isdigit() else part for part in re.split(r"(\d+)", version)]

    return min(versions, key=split)

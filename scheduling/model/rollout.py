"""Rollouts: something new for a share of the tasks first, beside what was there.

Law: who gets the new one follows from the rollout and the task alone, the same on every peer for ever. A greater share
only adds tasks to those that had it, and nothing is written into what waits: rolling back is one step, however much
there is. (Rendezvous of a task with a share by a hash of both, as feature flags have it.)
"""

import re
from collections.abc import Iterable
from hashlib import blake2b
from typing import Annotated, Final, Literal, Protocol

import msgspec

RolloutKind = Literal["handler", "strategy", "policy", "flag"]
RolloutState = Literal["under_way", "promoted", "rolled_back"]

FIRST_VERSION: Final = "1"
"""Of a handler that declares none."""
VERSION_PATTERN: Final = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.+-]{0,31}", re.ASCII)
VERSION_DESCRIPTION: Final = "1 to 32 of letters, digits and _ . + -, beginning with a letter, a digit or _"
FULL_SHARE: Final = 10_000
"""Shares are counted in hundredths of a percent."""
OFF, ON = "off", "on"
"""The old and the new of a flag."""

Share = Annotated[int, msgspec.Meta(ge=0, le=FULL_SHARE)]


class RolloutView(Protocol):
    """What is looked at of a rollout. `namespaces`, `peers`: empty for all."""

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
    """What is looked at of a task."""

    @property
    def id(self) -> str: ...
    @property
    def key(self) -> str: ...
    @property
    def namespace(self) -> str: ...


def rollout_bucket(rollout: RolloutView, task: TaskIdentity) -> int:
    """0 to 9,999, even over all tasks: it gets the new one when the share is greater. By its key, if it has one, so
    that the same wish is treated alike when it comes again."""
    text = f"{rollout.name}\0{rollout.new}\0{task.key or task.id}"
    return int.from_bytes(blake2b(text.encode(), digest_size=8).digest(), "big") % FULL_SHARE


def in_scope(rollout: RolloutView, task: TaskIdentity, peer: str) -> bool:
    """Whether it speaks of the task at all when it runs there."""
    if rollout.namespaces and task.namespace not in rollout.namespaces:
        return False
    return not rollout.peers or peer in rollout.peers


def select_variant(rollout: RolloutView, task: TaskIdentity, peer: str) -> str:
    """The old or the new: what the task gets on that peer."""
    if rollout.state != "under_way":
        return rollout.new if rollout.state == "promoted" else rollout.old
    if not rollout.share or not in_scope(rollout, task, peer):
        return rollout.old
    return rollout.new if rollout_bucket(rollout, task) < rollout.share else rollout.old


def active_variants(rollout: RolloutView) -> tuple[str, ...]:
    """Of the old and the new what any task gets at all."""
    if rollout.state != "under_way":
        return (rollout.new if rollout.state == "promoted" else rollout.old,)
    if not rollout.share:
        return (rollout.old,)
    is_for_all = rollout.share == FULL_SHARE and not rollout.namespaces and not rollout.peers
    return (rollout.new,) if is_for_all else (rollout.old, rollout.new)


def oldest_version(versions: Iterable[str]) -> str:
    """Numbers in them are compared as numbers: 9 is older than 10."""
    return min(versions, key=lambda version: [(part.isdigit(), part.zfill(32)) for part in re.split(r"(\d+)", version)])

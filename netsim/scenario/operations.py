"""What a task asks for beyond the plain, what its handler does meanwhile, and what is asked of the cluster beside
tasks: as data of a scenario.

Law: plain values with usual ones as defaults, so that a scenario can be printed, read strictly, and made smaller field
by field. The types say which numbers make sense: no other is read from a file.
"""

from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from quorate.scheduling.cron.schedule import CatchUp, Overlap
from quorate.scheduling.model.group import Mode
from quorate.scheduling.model.options import DeadlineAction, OnConflict, OnPartition

RATE_BOUND = 0.05
"""By so much the rates of two clocks may differ: peers are told, and whatever breaks beyond it breaks no promise."""
Seconds = Annotated[float, Meta(ge=0.0, le=3_600.0)]
Lifetime = Annotated[float, Meta(ge=0.1, le=3_600.0)]
NonNegative = Annotated[int, Meta(ge=0, le=10_000)]
Positive = Annotated[int, Meta(ge=1, le=10_000)]
ClockRateFactor = Annotated[float, Meta(ge=1.0 - RATE_BOUND, le=1.0 + RATE_BOUND)]
Thousandths = Annotated[int, Meta(ge=0)]
Percent = Annotated[int, Meta(ge=0, le=100)]
Priority = Annotated[int, Meta(ge=-100, le=100)]


class StrictSpec(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True, kw_only=True):
    """Strict, comparable, short when printed."""


class TaskOptionsSpec(StrictSpec, frozen=True):
    """The terms of a task. `throttle`: the key of one, with at most `at_once` running and `per_second` starts (0: no
    such limit). `requires`: thousandths of resources. `regions`: where it may run; empty: anywhere. `deadline_s`: from
    the moment it is asked; `total_s`: from its acceptance; 0: none.
    """

    queue: str = "default"
    throttle: str = ""
    at_once: NonNegative = 0
    per_second: NonNegative = 0
    requires: dict[str, Thousandths] = {}
    regions: tuple[str, ...] = ()
    deadline_s: Seconds = 0.0
    at_deadline: DeadlineAction = "nothing"
    total_s: Seconds = 0.0
    handled: bool = False
    """It has a failure handler ..."""
    handling_fails: NonNegative = 0
    """... whose attempts up to this number fail."""


class HandlerScript(StrictSpec, frozen=True):
    """What a handler does beside taking its time. `saves`: checkpoints on its way. `snoozes`: attempts that put
    themselves off. `stages`: tasks submitted with its result, and a kept value beside them; with `refused` one of them
    is refused.
    """

    saves: NonNegative = 0
    snoozes: NonNegative = 0
    stages: NonNegative = 0
    refused: bool = False


class ScheduleParams(StrictSpec, frozen=True, tag="recurring"):
    """A task every so many seconds, in a namespace of its own."""

    every_s: Positive = 1
    overlap: Overlap = "allow"
    catch_up: CatchUp = "all"
    window_s: NonNegative = 300
    run_s: Seconds = 0.01
    failures: NonNegative = 0


class NamespaceParams(StrictSpec, frozen=True, tag="tenant"):
    """What a namespace is given. 0: no such limit."""

    weight: Positive = 1
    live: NonNegative = 0
    running: NonNegative = 0
    rate: NonNegative = 0


class GroupStepParams(StrictSpec, frozen=True):
    """One task of a group. `undo_fails`: attempts of its compensation that fail (-1: it has none). `children`: tasks
    that join the group with its success.
    """

    run_s: Seconds = 0.01
    failures: NonNegative = 0
    undo_fails: Annotated[int, Meta(ge=-1, le=10_000)] = -1
    children: NonNegative = 0


class GroupParams(StrictSpec, frozen=True, tag="group"):
    """A group: `steps` are its tasks, its stages or its works (map, combine, reduce; the worker), as the mode has
    them. `items`: how many items go through, for the modes that have some. `open`: until somebody closes it.
    """

    mode: Mode = "parallel"
    steps: tuple[GroupStepParams, ...] = (GroupStepParams(),)
    items: NonNegative = 0
    at_once: NonNegative = 0
    tolerance_percent: Percent = 0
    open: bool = False


class KvParams(StrictSpec, frozen=True, tag="keep"):
    """A value is put (None: deleted), `compare`: only if it still is what this client knows of it."""

    value: int | None = None
    compare: bool = False


class PriorityParams(StrictSpec, frozen=True, tag="importance"):
    priority: Priority = 0


class RolloutParams(StrictSpec, frozen=True, tag="trial"):
    """Version 2 for so many percent of the tasks; taken back by itself after so many failures, if more often than
    version 1 fails (0: never)."""

    percent: Percent = 50
    failures: NonNegative = 0


class SessionParams(StrictSpec, frozen=True):
    """A program outside the cluster that keeps a session. `clock`: how fast its own runs. `stands_still_s`: so long,
    when it has begun to use what it was given. `dies`: then, without a word.
    """

    ttl_s: Lifetime = 2.0
    clock: ClockRateFactor = 1.0
    stands_still_s: Seconds = 0.0
    dies: bool = False


class LockParams(SessionParams, frozen=True, tag="hold"):
    """It wants something for itself, and writes to what is guarded by it. `also`: names taken together with the first.
    `permits` of `limit`: of a semaphore. `turn_s`: after so long the token of a ring goes on, whatever its holder does.
    `delay_s`: nobody gets it for so long after its death. `times`: one after the other, under one session.
    """

    kind: Literal["lock", "semaphore", "election", "membership", "ring"] = "lock"
    also: tuple[str, ...] = ()
    shared: bool = False
    permits: Positive = 1
    limit: Positive = 3
    priority: Priority = 0
    wait_s: Seconds = 600.0
    delay_s: Seconds = 0.0
    turn_s: Seconds = 1.0
    for_s: Seconds = 0.1
    times: Positive = 1


class BarrierParams(SessionParams, frozen=True, tag="arrive"):
    """One of `parties` that wait for each other, `rounds` times. `inside_s`: the barrier has two doors; whoever has
    passed the first stays for so long, and leaves through the second with the others. 0: it has one.
    """

    party: str = "p1"
    parties: Positive = 2
    rounds: Positive = 1
    patience_s: Seconds = 5.0
    on_death: Literal["break", "shrink"] = "break"
    inside_s: Seconds = 0.0


class LatchParams(StrictSpec, frozen=True, tag="count_down"):
    """One of the `parties` for whom a latch opens; without a `party`, one who waits for it."""

    party: str = ""
    parties: Positive = 2
    patience_s: Seconds = 20.0


class VoteParams(StrictSpec, frozen=True, tag="ballot"):
    """One of `voters` (v0, v1 ...) who vote on something. Each proposes it, like the others. `veto`: of the first
    voter. `dies`: before it votes.
    """

    voter: NonNegative = 0
    voters: Positive = 3
    choice: Literal["yes", "no", "abstain"] = "yes"
    rule: Literal["majority", "weighted", "unanimous"] = "majority"
    veto: bool = False
    patience_s: Seconds = 3.0
    dies: bool = False


class RateLimitParams(StrictSpec, frozen=True, tag="pace"):
    """Something done `times` times, one after the other, `rate` of them a second for all together."""

    rate: Positive = 5
    burst: Positive = 2
    times: Positive = 3


class CounterParams(StrictSpec, frozen=True, tag="count"):
    """One more. `twice`: the same wish, told to two peers at once."""

    twice: bool = False


class OutboxParams(StrictSpec, frozen=True, tag="put"):
    """`run`: also on an island. `rule`: whose result stands if the cluster, or another island, has done it as well.
    `on_partition`: what becomes of it where it runs when its peer is cut off."""

    run_s: Seconds = 0.1
    failures: NonNegative = 0
    run: bool = True
    rule: OnConflict = "keep_majority"
    on_partition: OnPartition = "stop"


OperationParams = (
    ScheduleParams | NamespaceParams | GroupParams | KvParams | PriorityParams | RolloutParams
    | LockParams | BarrierParams | LatchParams | VoteParams | RateLimitParams | CounterParams | OutboxParams
)  # fmt: skip
"""What an operation says beside its name and its key."""

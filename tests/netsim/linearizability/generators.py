"""Histories of objects that really exist, and histories of nothing at all."""

import random
from collections import deque
from collections.abc import Callable, Sequence

import msgspec
from hypothesis import strategies as st

from quorate.netsim.linearizability import NEVER, UNKNOWN, HistoryOperation
from quorate.netsim.linearizability.operation import Value

CallOutcome = tuple[bool, Value]
"""Whether it was done, and what is told of it."""


class Register:
    def __init__(self) -> None:
        self.value: Value = None

    def do(self, _process: int, f: str, given: Value) -> CallOutcome:
        if f == "read":
            return True, self.value
        if f == "write":
            self.value = given
            return True, given
        assert isinstance(given, tuple)
        if self.value != given[0]:
            return False, None
        self.value = given[1]
        return True, given


class Lock:
    def __init__(self) -> None:
        self.by: int | None = None
        self.fence = 0

    def do(self, process: int, f: str, _given: Value) -> CallOutcome:
        if f == "acquire" and self.by is None:
            self.by, self.fence = process, self.fence + 1
            return True, self.fence
        if f == "release" and self.by == process:
            self.by = None
            return True, None
        return False, None


class Queue:
    def __init__(self) -> None:
        self.values: deque[Value] = deque()

    def do(self, _process: int, f: str, given: Value) -> CallOutcome:
        if f == "enqueue":
            self.values.append(given)
            return True, given
        return True, self.values.popleft() if self.values else None


class Submission:
    def __init__(self, chance: random.Random) -> None:
        self.rng = chance
        self.task: Value = None
        self.state = ""
        self.fence = 0

    def do(self, _process: int, f: str, given: Value) -> CallOutcome:
        if self.state in ("ready", "running") and self.rng.random() < 0.5:
            self.fence += 1
            self.state = self.rng.choice(["running", "ready", "succeeded", "failed"])
        if f == "submit":
            if self.task is None:
                self.task, self.state = given, "ready"
            return True, self.task
        if f == "look":
            return True, None if self.task is None else (self.task, self.state, self.fence)
        alive = self.state in ("ready", "running")
        if f == "cancel" and (alive or self.state == "cancelled"):
            self.state = "cancelled"
            return True, None
        if f == "retry" and self.state == "failed":
            self.state = "ready"
            return True, None
        return False, None


CallGenerator = Callable[[random.Random, int], tuple[str, Value]]


def register_call(chance: random.Random, n: int) -> tuple[str, Value]:
    return chance.choice([("read", None), ("write", chance.randrange(4))])


def unique_register_call(chance: random.Random, n: int) -> tuple[str, Value]:
    return chance.choice([("read", None), ("write", n)])


def cas_register_call(chance: random.Random, n: int) -> tuple[str, Value]:
    old = chance.choice([None, 0, 1, 2])
    return chance.choice([("read", None), ("write", chance.randrange(3)), ("cas", (old, chance.randrange(3)))])


def unique_cas_register_call(chance: random.Random, n: int) -> tuple[str, Value]:
    old = chance.randrange(max(0, n - 6), n + 1)
    return chance.choice([("read", None), ("write", n), ("cas", (old, n))])


def lock_call(chance: random.Random, n: int) -> tuple[str, Value]:
    return chance.choice([("acquire", None), ("release", None)])


def queue_call(chance: random.Random, n: int) -> tuple[str, Value]:
    return chance.choice([("enqueue", chance.randrange(3)), ("dequeue", None)])


def unique_queue_call(chance: random.Random, n: int) -> tuple[str, Value]:
    return chance.choice([("enqueue", n), ("dequeue", None)])


def submission_call(chance: random.Random, n: int) -> tuple[str, Value]:
    return chance.choice([("submit", f"t{n}"), ("look", None), ("cancel", None), ("retry", None)])


KINDS: dict[str, tuple[str, Callable[[random.Random], Register | Lock | Queue | Submission], CallGenerator]] = {
    "register": ("register", lambda _: Register(), register_call),
    "register, unique values": ("register", lambda _: Register(), unique_register_call),
    "cas-register": ("cas-register", lambda _: Register(), cas_register_call),
    "cas-register, unique values": ("cas-register", lambda _: Register(), unique_cas_register_call),
    "lock": ("lock", lambda _: Lock(), lock_call),
    "queue": ("queue", lambda _: Queue(), queue_call),
    "queue, unique values": ("queue", lambda _: Queue(), unique_queue_call),
    "submissions": ("submissions", Submission, submission_call),
}
"""What it is -> model, the object, what it is asked."""


class _InFlight(msgspec.Struct):
    process: int
    f: str
    argument: Value
    call: int
    outcome: CallOutcome | None = None


def valid_history(
    kind: str, chance: random.Random, count: int, processes: int, unknown: float
) -> list[HistoryOperation]:
    """What an object that exists answers `processes` that ask it at once; it does each thing at some moment between
    question and answer. `unknown`: the share of answers that are lost, before or after it was done.
    """
    _, make, ask = KINDS[kind]
    thing = make(chance)
    idle, busy, lost = list(range(processes)), list[_InFlight](), list[_InFlight]()
    operations: list[HistoryOperation] = []
    position = asked = 0
    while busy or asked < count:
        position += 1
        draw = chance.random()
        if lost and draw < 0.1:
            late = lost.pop(chance.randrange(len(lost)))
            thing.do(late.process, late.f, late.argument)
        elif asked < count and idle and (draw < 0.5 or not busy):
            process = idle.pop(chance.randrange(len(idle)))
            busy.append(_InFlight(process, *ask(chance, asked), position))
            asked += 1
        elif busy:
            one = busy[chance.randrange(len(busy))]
            if one.outcome is None and chance.random() < unknown:
                lost.append(one)
                busy.remove(one)
                idle.append(processes + asked)  # who was never answered does not come back
                operations.append(HistoryOperation(one.process, one.f, None, one.argument, UNKNOWN, one.call, NEVER))
            elif one.outcome is None:
                one.outcome = thing.do(one.process, one.f, one.argument)
            else:
                busy.remove(one)
                idle.append(one.process)
                is_done, told = one.outcome
                if is_done:
                    operations.append(
                        HistoryOperation(one.process, one.f, None, one.argument, told, one.call, position)
                    )
    return sorted(operations, key=lambda operation: operation.call)


_ARBITRARY_OPERATIONS: dict[str, Callable[[random.Random, int], tuple[str, Value, Value]]] = {
    "register": lambda chance, _: chance.choice(
        [("read", None, chance.choice([None, 0, 1])), ("write", chance.randrange(2), None)]
    ),
    "register, unique values": lambda chance, n: chance.choice(
        [("read", None, chance.choice([None, *range(4)])), ("write", n, None)]
    ),
    "cas-register": lambda chance, _: chance.choice(
        [
            ("read", None, chance.choice([None, 0, 1])),
            ("write", chance.randrange(2), None),
            ("cas", (chance.choice([None, 0, 1]), chance.randrange(2)), None),
        ]
    ),
    "cas-register, unique values": lambda chance, n: chance.choice(
        [
            ("read", None, chance.choice([None, *range(4)])),
            ("write", n, None),
            ("cas", (chance.choice([None, *range(4)]), n), None),
        ]
    ),
    "lock": lambda chance, _: chance.choice(
        [("acquire", None, chance.choice([None, 1, 2, 3])), ("release", None, None)]
    ),
    "queue": lambda chance, _: chance.choice(
        [("enqueue", chance.randrange(2), None), ("dequeue", None, chance.choice([None, 0, 1]))]
    ),
    "queue, unique values": lambda chance, n: chance.choice(
        [("enqueue", n, None), ("dequeue", None, chance.choice([None, *range(4)]))]
    ),
    "submissions": lambda chance, n: chance.choice(
        [
            ("submit", chance.choice([None, f"t{n % 2}"]), chance.choice(["t0", "t1"])),
            ("look", None, chance.choice([None, ("t0", "ready"), ("t0", "succeeded", 1), ("t0", "failed", 2)])),
            ("look", None, ("t0", "cancelled")),
            ("cancel", None, None),
            ("retry", None, None),
        ]
    ),
}
"""An operation and an answer that somebody might be told."""


def arbitrary_history(
    kind: str, chance: random.Random, count: int, processes: int, unknown: float
) -> list[HistoryOperation]:
    """Answers out of thin air: some of these histories have an order, and most have none."""
    operations: list[HistoryOperation] = []
    under_way: dict[int, tuple[int, str, Value, Value]] = {}
    position = asked = 0
    while asked < count or under_way:
        position += 1
        process = chance.randrange(processes)
        if process in under_way:
            call, f, given, told = under_way.pop(process)
            is_lost = chance.random() < unknown
            told, ret = (UNKNOWN, NEVER) if is_lost else (told, position)
            operations.append(HistoryOperation(process, f, None, given, told, call, ret))
        elif asked < count:
            under_way[process] = (position, *_ARBITRARY_OPERATIONS[kind](chance, asked))
            asked += 1
    return sorted(operations, key=lambda operation: operation.call)


def rngs() -> st.SearchStrategy[random.Random]:
    """By seed: a history takes hundreds of draws, and they are small anyhow."""
    return st.integers(0, 1 << 32).map(random.Random)


def mutate_result(operations: Sequence[HistoryOperation], chance: random.Random) -> list[HistoryOperation]:
    """One answer says what another said."""
    told = [n for n, operation in enumerate(operations) if not operation.is_open]
    if not told:
        return list(operations)
    changed = list(operations)
    one = chance.choice(told)
    others = [operations[n].result for n in told if operations[n].f == operations[one].f]
    changed[one] = msgspec.structs.replace(operations[one], result=chance.choice(others))
    return changed

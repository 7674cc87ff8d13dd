"""Generate random operation histories, linearizable or not, for registers and submissions."""

import random
from collections.abc import Callable, Sequence

import msgspec
from hypothesis import strategies as st

from quorate.netsim.linearizability.model import NEVER, UNKNOWN, HistoryOperation, Value

CallOutcome = tuple[bool, Value]
"""Whether a call succeeded, and its result."""


class Register:
    def __init__(self) -> None:
        self.value: Value = None

    def do(self, _process: int, f: str, argument: Value) -> CallOutcome:
        if f == "read":
            return True, self.value
        if f == "write":
            self.value = argument
            return True, argument
        assert isinstance(argument, tuple)
        if self.value != argument[0]:
            return False, None
        self.value = argument[1]
        return True, argument


class Submission:
    def __init__(self, rng: random.Random) -> None:
        self.rng = rng
        self.task: Value = None
        self.state = ""
        self.fence = 0

    def do(self, _process: int, f: str, argument: Value) -> CallOutcome:
        if self.state in ("ready", "running") and self.rng.random() < 0.5:
            self.fence += 1
            self.state = self.rng.choice(["running", "ready", "succeeded", "failed"])
        if f == "submit":
            if self.task is None:
                self.task, self.state = argument, "ready"
            return True, self.task
        if f == "get":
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


def register_call(rng: random.Random, n: int) -> tuple[str, Value]:
    return rng.choice([("read", None), ("write", rng.randrange(4))])


def unique_register_call(rng: random.Random, n: int) -> tuple[str, Value]:
    return rng.choice([("read", None), ("write", n)])


def cas_register_call(rng: random.Random, n: int) -> tuple[str, Value]:
    old = rng.choice([None, 0, 1, 2])
    return rng.choice([("read", None), ("write", rng.randrange(3)), ("cas", (old, rng.randrange(3)))])


def unique_cas_register_call(rng: random.Random, n: int) -> tuple[str, Value]:
    old = rng.randrange(max(0, n - 6), n + 1)
    return rng.choice([("read", None), ("write", n), ("cas", (old, n))])


def submission_call(rng: random.Random, n: int) -> tuple[str, Value]:
    return rng.choice([("submit", f"t{n}"), ("get", None), ("cancel", None), ("retry", None)])


KINDS: dict[str, tuple[str, Callable[[random.Random], Register | Submission], CallGenerator]] = {
    "register": ("register", lambda _: Register(), register_call),
    "register, unique values": ("register", lambda _: Register(), unique_register_call),
    "cas-register": ("cas-register", lambda _: Register(), cas_register_call),
    "cas-register, unique values": ("cas-register", lambda _: Register(), unique_cas_register_call),
    "submissions": ("submissions", Submission, submission_call),
}
"""For each kind of history: the checker's model name, a factory for the object, and a source of random calls."""


class _InFlight(msgspec.Struct):
    process: int
    f: str
    argument: Value
    call: int
    outcome: CallOutcome | None = None


def valid_history(kind: str, rng: random.Random, count: int, processes: int, unknown: float) -> list[HistoryOperation]:
    """Generate a linearizable history by running concurrent calls against a real object.

    `unknown` is the probability that a call times out. Such a call may still take effect later.
    """
    _, make, generate_call = KINDS[kind]
    target = make(rng)
    idle, busy, lost = list(range(processes)), list[_InFlight](), list[_InFlight]()
    operations: list[HistoryOperation] = []
    position = invoked = 0
    while busy or invoked < count:
        position += 1
        draw = rng.random()
        if lost and draw < 0.1:
            late = lost.pop(rng.randrange(len(lost)))
            target.do(late.process, late.f, late.argument)
        elif invoked < count and idle and (draw < 0.5 or not busy):
            process = idle.pop(rng.randrange(len(idle)))
            busy.append(_InFlight(process, *generate_call(rng, invoked), position))
            invoked += 1
        elif busy:
            pending = busy[rng.randrange(len(busy))]
            if pending.outcome is None and rng.random() < unknown:
                lost.append(pending)
                busy.remove(pending)
                idle.append(processes + invoked)  # A process that timed out is replaced by a new one.
                operations.append(
                    HistoryOperation(pending.process, pending.f, None, pending.argument, UNKNOWN, pending.call, NEVER)
                )
            elif pending.outcome is None:
                pending.outcome = target.do(pending.process, pending.f, pending.argument)
            else:
                busy.remove(pending)
                idle.append(pending.process)
                is_done, result = pending.outcome
                if is_done:
                    operations.append(
                        HistoryOperation(
                            pending.process, pending.f, None, pending.argument, result, pending.call, position
                        )
                    )
    return sorted(operations, key=lambda operation: operation.call)


_ARBITRARY_OPERATIONS: dict[str, Callable[[random.Random, int], tuple[str, Value, Value]]] = {
    "register": lambda rng, _: rng.choice(
        [("read", None, rng.choice([None, 0, 1])), ("write", rng.randrange(2), None)]
    ),
    "register, unique values": lambda rng, n: rng.choice(
        [("read", None, rng.choice([None, *range(4)])), ("write", n, None)]
    ),
    "cas-register": lambda rng, _: rng.choice(
        [
            ("read", None, rng.choice([None, 0, 1])),
            ("write", rng.randrange(2), None),
            ("cas", (rng.choice([None, 0, 1]), rng.randrange(2)), None),
        ]
    ),
    "cas-register, unique values": lambda rng, n: rng.choice(
        [
            ("read", None, rng.choice([None, *range(4)])),
            ("write", n, None),
            ("cas", (rng.choice([None, *range(4)]), n), None),
        ]
    ),
    "submissions": lambda rng, n: rng.choice(
        [
            ("submit", rng.choice([None, f"t{n % 2}"]), rng.choice(["t0", "t1"])),
            ("get", None, rng.choice([None, ("t0", "ready"), ("t0", "succeeded", 1), ("t0", "failed", 2)])),
            ("get", None, ("t0", "cancelled")),
            ("cancel", None, None),
            ("retry", None, None),
        ]
    ),
}
"""For each kind of history, a function that returns a random operation as (name, argument, result)."""


def arbitrary_history(
    kind: str, rng: random.Random, count: int, processes: int, unknown: float
) -> list[HistoryOperation]:
    """Generate a history with random results. Most such histories are not linearizable."""
    operations: list[HistoryOperation] = []
    in_flight: dict[int, tuple[int, str, Value, Value]] = {}
    position = invoked = 0
    while invoked < count or in_flight:
        position += 1
        process = rng.randrange(processes)
        if process in in_flight:
            call, f, argument, result = in_flight.pop(process)
            is_lost = rng.random() < unknown
            result, ret = (UNKNOWN, NEVER) if is_lost else (result, position)
            operations.append(HistoryOperation(process, f, None, argument, result, call, ret))
        elif invoked < count:
            in_flight[process] = (position, *_ARBITRARY_OPERATIONS[kind](rng, invoked))
            invoked += 1
    return sorted(operations, key=lambda operation: operation.call)


def rngs() -> st.SearchStrategy[random.Random]:
    """Return a Hypothesis strategy that yields seeded random number generators.

    Hypothesis cannot shrink the histories built from them, which is acceptable because the histories are short.
    """
    return st.integers(0, 1 << 32).map(random.Random)


def mutate_result(operations: Sequence[HistoryOperation], rng: random.Random) -> list[HistoryOperation]:
    """Corrupt a history by giving one operation the result of another of its kind, such as another read."""
    completed = [n for n, operation in enumerate(operations) if not operation.is_open]
    if not completed:
        return list(operations)
    changed = list(operations)
    index = rng.choice(completed)
    others = [operations[n].result for n in completed if operations[n].f == operations[index].f]
    changed[index] = msgspec.structs.replace(operations[index], result=rng.choice(others))
    return changed

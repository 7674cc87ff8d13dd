"""Turn a seed into a program that has one right outcome.

Each program uses a random subset of the statements, so that rare combinations are dense in some programs.
"""

import itertools
from collections.abc import Callable, Mapping
from dataclasses import dataclass, fields, replace
from random import Random
from typing import Any, TypeVar, get_args

from tests.workflows.generated import statements as s
from tests.workflows.generated.observation import Prediction
from tests.workflows.generated.oracle import predict
from tests.workflows.generated.outside import Behaviour, UndefinedError
from tests.workflows.generated.program import BadDeploy, Crash, Program, Request, Upgrade
from tests.workflows.generated.schemas import (
    COMPATIBLE_CHANGES,
    INCOMPATIBLE_CHANGES,
    LIBRARIES,
    Change,
    Library,
    Schema,
)

T = TypeVar("T")

DEPTH_MAX = 4
PROGRESS_MIN = 3
"""A program that does less is not worth a run."""


def generate(seed: int) -> tuple[Program, Prediction]:
    """Return the program of a seed and its right outcome."""
    random = Random(seed)
    # These are drawn once, because the redrawing would otherwise favour the kinds that are defined most often.
    is_async = random.random() < 0.65
    deploy = _pick(random, {"none": 5, "upgrade": 3, "bad": 2})
    while True:
        try:
            program = Generator(random, has_types=deploy != "none" or random.random() < 0.2).program(is_async=is_async)
            prediction = predict(program)
            if prediction.progress >= PROGRESS_MIN:
                needless = prediction.observation.rejected[1:]
                if needless:
                    program = replace(program, requests=tuple(r for r in program.requests if r not in needless))
                    prediction = predict(program)
                program = _add_faults(random, program, prediction, deploy)
                program.render()
                return _add_publications(random, program, prediction)
        except UndefinedError:
            continue


def _pick(random: Random, weights: Mapping[T, float]) -> T:
    return random.choices(list(weights), list(weights.values()))[0]


def _add_publications(random: Random, program: Program, prediction: Prediction) -> tuple[Program, Prediction]:
    """Let the root workflow publish values. They are added last, so that they displace no rarer feature."""
    labels, probability = itertools.count(1), random.choice([0, 0.2, 0.5])

    def draw() -> s.Block:
        publish = s.Publish(f"v{next(labels)}", "note" if random.random() < 0.2 else "stage")
        return (publish,) if random.random() < probability else ()

    def extend_block(block: s.Block) -> s.Block:
        extended = draw() if block else ()
        for statement in block:
            extended += (extend(statement), *draw())
        return extended

    def extend(node: Any) -> Any:
        for field in fields(node):
            if field.type == s.Block:
                node = replace(node, **{field.name: extend_block(getattr(node, field.name))})
            elif field.type == tuple[s.Block, ...]:
                node = replace(node, **{field.name: tuple(map(extend_block, getattr(node, field.name)))})
        return node

    publishing = replace(program, root=extend(program.root))
    try:
        predicted = predict(publishing)
    except UndefinedError:  # The last value depends on the order of simultaneous events.
        return program, prediction
    return (publishing, predicted) if predicted.interventions == prediction.interventions else (program, prediction)


def _add_faults(random: Random, program: Program, prediction: Prediction, deploy: str) -> Program:
    def draw_moment() -> dict[str, Any]:
        return {
            "progress": random.randint(0, prediction.progress),
            "delay_ms": random.choice([0, 2, 5, 10, 20, 40, 80]),
        }

    is_nested = random.random() < 0.5
    if deploy == "upgrade":
        change = Change(random.choice(COMPATIBLE_CHANGES), is_nested)
        program = replace(program, deploy=Upgrade(change=change, **draw_moment()))
    elif deploy == "bad":
        hours = sorted(prediction.hours - prediction.fragile_hours - {0})
        if not hours:
            raise UndefinedError("no hour suits an incompatible deploy")
        change = Change(random.choice(INCOMPATIBLE_CHANGES), is_nested)
        program = replace(program, deploy=BadDeploy(random.choice(hours), change, _pick(random, {5: 9, 15 * 60: 1})))
    crashes = [
        Crash(peer=random.randrange(3), loses_power=random.random() < 0.5, **draw_moment())
        for _ in range(_pick(random, {0: 6, 1: 3, 2: 1}))
    ]
    return replace(
        program,
        crashes=tuple(crashes),
        peers=3 if random.random() < (0.15 if crashes else 0.01) else 1,
        eviction_probability=_pick(random, {0.15: 1, 0.4: 1, 1.0: 1}),
        cluster_seed=random.randrange(1_000),
        is_throttled=random.random() < 0.3,
    )


@dataclass(frozen=True)
class Place:
    """Where the next statement stands."""

    is_async: bool
    is_root: bool = True
    depth: int = 0
    is_branch: bool = False
    is_in_saga: bool = False
    is_locked: bool = False
    is_cleanup: bool = False


Rule = Callable[[Place], s.Statement]


class Generator:
    """Draws one program. Each of the methods that `_list_rules` names draws one kind of statement."""

    def __init__(self, random: Random, *, has_types: bool) -> None:
        self._random = random
        self._has_types = has_types
        self._labels = itertools.count(1)
        self._budget = random.randint(4, 16)
        self._emphasis: dict[str, float] = {}
        self._failures: dict[Behaviour, float] = {
            "ok": 10,
            "declined": random.choice([0, 1, 3]),
            "flaky": random.choice([0, 0, 1]),
            "outage": random.choice([0, 0, 1, 4]),
        }
        self._cleanup_probability = random.choice([0, 0.3, 0.7])
        self._signals: list[str] = []
        self._sends = 0

    def program(self, *, is_async: bool) -> Program:
        random = self._random
        place = Place(is_async)
        body: list[s.Statement] = []
        while self._budget > 0:
            body += self._block(place)
        if self._sends:  # A further read would reveal a signal that was sent twice.
            reads = tuple(s.Receive(self._label("r"), timeout_hours=1) for _ in range(self._sends + 1))
            body.append(s.Try(self._label("t"), reads, "except TimeoutError"))
        root = s.Workflow("main", is_async, tuple(body), self._has_types and self._chance(0.6))
        kinds: list[Any] = [name for name in self._signals for _ in range(self._pick({0: 1, 1: 8, 2: 2}))]
        kinds += ["cancel"] * self._chance(0.2)
        hours = random.sample(range(1, 12 + 2 * len(kinds)), len(kinds))
        requests = tuple(itertools.starmap(Request, sorted(zip(hours, kinds, strict=True))))
        outer = random.choice(list(LIBRARIES))
        others: list[Library] = ["dataclass"] if outer == "pydantic" else list(LIBRARIES)  # Pydantic nests no others.
        inner = outer if self._chance(0.6) else random.choice(others)
        return Program(root, requests, Schema(outer, inner, has_token=self._has_types and self._chance(0.15)))

    def _list_rules(self, place: Place) -> dict[Rule, float]:
        rules: dict[Rule, float] = {self._call: 8, self._sleep: 3, self._raise: 0.7 if place.depth else 0.1}
        if not place.is_cleanup:  # A `finally` block also runs when the workflow gives up its worker.
            rules[self._draw] = 0.4
        rules[self._send] = 1 if place.is_root else 3
        if place.is_in_saga:
            rules[self._undo] = 4
        if place.is_root:
            rules[self._receive] = 2
        if place.is_root and not place.is_branch:
            rules[self._restart] = 0.4
        if place.is_async:
            rules[self._interrupt] = 0.15
        if place.depth >= DEPTH_MAX or self._budget <= 0:
            return rules
        rules |= {self._try: 4, self._saga: 3, self._child: 1.5}
        if not place.is_async:
            return rules | {self._fan_out: 1.5, self._first_of: 1.5}
        rules |= {self._timeout: 2, self._parallel: 4, self._background: 2.5}
        return rules if place.is_locked else rules | {self._locked: 0.7}

    # --- Building blocks ---

    def _pick(self, weights: Mapping[T, float]) -> T:
        return _pick(self._random, weights)

    def _chance(self, probability: float) -> bool:
        return self._random.random() < probability

    def _label(self, letter: str) -> str:
        return f"{letter}{next(self._labels)}"

    def _hours(self, probability: float = 1) -> int:
        return self._random.randint(1, 9) if self._chance(probability) else 0

    def _shape(self) -> s.Shape:
        return self._random.choice(get_args(s.Shape)) if self._has_types else "act"

    def _statement(self, place: Place) -> s.Statement:
        self._budget -= 1
        rules = self._list_rules(place)
        for rule in rules:
            factors = [1] if rule == self._call else [0, 1, 1, 3]
            rules[rule] *= self._emphasis.setdefault(rule.__name__, self._random.choice(factors))
        return self._pick(rules)(replace(place, depth=place.depth + 1))

    def _block(self, place: Place) -> s.Block:
        return tuple(self._statement(place) for _ in range(self._pick({1: 5, 2: 4, 3: 1})))

    def _branch(self, place: Place) -> s.Block:
        # Most branches start at different hours, because simultaneous ones often have no single right outcome.
        start = (self._sleep(place),) if self._chance(0.4) else ()
        place = replace(place, is_branch=True)
        block = self._block(place)
        if self._chance(self._cleanup_probability):
            wait = (self._task("submit", 1),) * self._chance(0.5)
            block = (s.Try(self._label("t"), block + wait, cleanup=self._block(replace(place, is_cleanup=True))),)
        return start + block

    def _task(self, how: Any, delay_probability: float) -> s.Call:
        behaviour = self._pick(self._failures)
        return s.Call(self._label("c"), how, self._shape(), behaviour, self._hours(delay_probability))

    # --- Statements ---

    def _call(self, place: Place) -> s.Call:
        how = self._pick({"submit": 4, "call": 3, "step": 4, "start": 1, "blocking step": 0.7 * place.is_async})
        call = self._task(how, 0 if "step" in how else 0.7 if place.depth > 1 or how == "start" else 0.4)
        return replace(call, timeout_hours=self._hours(0.2 if how == "submit" and not place.is_async else 0))

    def _child(self, place: Place) -> s.Call:
        is_async = self._chance(0.5)
        body = self._block(Place(is_async, is_root=False, depth=place.depth))
        workflow = s.Workflow(self._label("child"), is_async, body, self._has_types and self._chance(0.6))
        how: Any = self._pick({"submit": 3, "call": 3, "start": 1})
        return s.Call(self._label("c"), how, hours=self._hours(0.2), workflow=workflow)

    def _sleep(self, _place: Place) -> s.Statement:
        return s.Sleep(self._hours())

    def _raise(self, _place: Place) -> s.Statement:
        return s.Raise(self._label("e"))

    def _draw(self, _place: Place) -> s.Statement:
        source: Any = self._random.choice(["uuid()", "random.random()", "now()"])
        return s.Draw(self._label("d"), source)

    def _restart(self, _place: Place) -> s.Statement:
        return s.Restart()

    def _interrupt(self, _place: Place) -> s.Statement:
        return s.Interrupt(self._label("i"))

    def _send(self, _place: Place) -> s.Statement:
        self._sends += 1
        return s.Send(1_000 + self._sends, finds_first=self._chance(0.4))

    def _receive(self, _place: Place) -> s.Statement:
        signal: Any = "payment" if self._has_types and self._chance(0.7) else "number"
        self._signals.append(signal)
        return s.Receive(self._label("r"), signal, self._hours(0.3))

    def _try(self, place: Place) -> s.Statement:
        catches: Any = self._pick(
            {
                "": 4,
                "except Exception": 4,
                "except* ServiceError": 1,
                "except DeclinedError": 1,
                "except TimeoutError": 1,
            }
        )
        body = self._block(place)
        handler = self._block(place) if catches and self._chance(0.4) else ()
        cleanup = self._block(replace(place, is_cleanup=True)) if not catches or self._chance(0.2) else ()
        return s.Try(self._label("t"), body, catches, handler, cleanup)

    def _saga(self, place: Place) -> s.Statement:
        place = replace(place, is_in_saga=True)
        body = (self._undo(place), *self._block(place), *[self._raise(place)] * self._chance(0.3))
        saga = s.Saga(self._label("s"), body)
        return s.Try(self._label("t"), (saga,), "except Exception") if self._chance(0.3) else saga

    def _undo(self, _place: Place) -> s.Statement:
        behaviour: Behaviour = self._pick({"ok": 10, "declined": 2, "outage": 2, "flaky": 0.5})
        is_step = self._chance(0.4)
        return s.Undo(self._label("u"), is_step, self._shape(), behaviour, self._hours(0 if is_step else 0.3))

    def _children(self, place: Place, delay_probability: float) -> tuple[s.Call, ...]:
        count = self._random.randint(2, 3)
        self._budget -= count - 1
        return tuple(
            self._child(place) if self._chance(0.15) else self._task("submit", delay_probability) for _ in range(count)
        )

    def _fan_out(self, place: Place) -> s.Statement:
        return s.FanOut(self._label("g"), self._children(place, 0.6), self._hours(0.2))

    def _first_of(self, place: Place) -> s.Statement:
        has_signal = place.is_root and self._chance(0.5)
        self._signals += ["number"] * has_signal
        return s.FirstOf(self._label("f"), self._children(place, 0.9), has_signal, self._chance(0.5))

    def _timeout(self, place: Place) -> s.Statement:
        uses_wait_for = self._chance(0.4)
        body = self._block(replace(place, is_branch=place.is_branch or uses_wait_for))
        timeout = s.Timeout(self._label("w"), body, self._hours(), uses_wait_for)
        return s.Try(self._label("t"), (timeout,), "except TimeoutError") if self._chance(0.6) else timeout

    def _parallel(self, place: Place) -> s.Statement:
        how: Any = self._pick({"gather": 3, "gather errors": 1, "group": 3, "race": 1, "strict race": 2})
        branches = tuple(self._branch(place) for _ in range(self._pick({2: 3, 3: 1})))
        return s.Parallel(self._label("p"), branches, how)

    def _background(self, place: Place) -> s.Statement:
        then: Any = self._pick({"leave": 3, "cancel": 3, "await": 1, "cancel and wait": 1})
        return s.Background(self._label("b"), self._branch(place), self._block(place), then)

    def _locked(self, place: Place) -> s.Statement:
        return s.Locked(self._block(replace(place, is_locked=True)))

"""Turn a seed into a program that has one right outcome.

Each program uses a random subset of the statements, so that rare combinations are dense in some programs.
"""

import itertools
from collections.abc import Callable, Mapping
from dataclasses import dataclass, fields, replace
from random import Random
from typing import Any, TypeVar, get_args

from tests.workflows.generated import statements as s
from tests.workflows.generated.features import BACKLOG_MIN, Feature
from tests.workflows.generated.observation import Prediction
from tests.workflows.generated.oracle import predict
from tests.workflows.generated.outside import Behaviour, UndefinedError
from tests.workflows.generated.program import (
    DAY_HOURS,
    DEFAULT_TIMEOUT_S,
    HOUR,
    BadDeploy,
    Crash,
    Hostile,
    Misconduct,
    Program,
    Request,
    RequestKind,
    Retry,
    Upgrade,
)
from tests.workflows.generated.schemas import (
    COMPATIBLE_CHANGES,
    INCOMPATIBLE_CHANGES,
    LIBRARIES,
    Change,
    Library,
    Schema,
)

T = TypeVar("T")
Case = tuple[Program, Prediction]

DEPTH_MAX = 4
PROGRESS_MIN = 3
"""A program that does less is not worth a run."""
FOCUS: dict[Feature, float] = {
    "restart": 0.25,
    "step timeout": 0.15,
    "retry": 0.1,
    "update": 0.3,
    "forced cancellation": 0.06,
    "backlog": 0.025,
    "idle days": 0.12,
}
"""The probability that a program is built around a feature. A backlog is rare because it costs seconds."""
DRAFTS_MAX = 5
"""After this many programs that lack a feature of their focus, the next one is accepted."""
IDLE_DAYS = (2, 3, 8, 40)
"""Two of these exceed the retention of finished tasks, and one that of failures."""


def generate(seed: int) -> Case:
    """Return the program of a seed and its right outcome."""
    random = Random(seed)
    # These are drawn once, because the redrawing would otherwise favour the kinds that are defined most often.
    is_async = random.random() < 0.6
    deploy = _pick(random, {"none": 5, "upgrade": 3, "bad": 2})
    focus = {feature for feature, probability in FOCUS.items() if random.random() < probability}
    if "update" in focus and random.random() < 0.25:  # A workflow that serves updates usually restarts.
        focus.add("restart")
    if "forced cancellation" in focus:  # It matters most while the step of an update is running.
        focus.add("update")
        is_async = random.random() < 0.3
    while True:
        program, prediction = _draw(random, focus, is_async=is_async, has_types=deploy != "none")
        try:
            program = _add_faults(random, program, prediction, deploy)
            program.render()
        except UndefinedError:
            deploy = "none" if random.random() < 0.3 else deploy  # The focus may leave no room for it.
            continue
        return _add_neighbours(random, program, prediction), prediction


def generate_retried(seed: int) -> Case:
    """Return a program that meets outages and is retried after each failure, and its outcome without the outages."""
    random = Random(seed)
    is_async = random.random() < 0.65
    retries = [
        Retry(
            delay_s=_pick(random, {0: 6, 0.05: 1, 1.5 * HOUR: 2, 12 * HOUR: 1}),
            choice=random.choices([None, "failure", "start"], [8, 1, 1])[0],  # type: ignore[arg-type]
            ends_all_outages=random.random() < 0.5,
            tries_calls=random.random() < 0.2,
        )
        for _ in range(3)
    ]
    focus: set[Feature] = {feature for feature in ("restart", "update") if random.random() < 0.12}
    while True:
        program = RetryGenerator(random, focus, has_types=False).program(is_async=is_async)
        program = replace(program, retries=tuple(retries))
        try:
            prediction = predict(program)
        except UndefinedError:
            continue
        outages = {node.label for node in s.walk(program) if isinstance(node, s.Call) and node.behaviour == "outage"}
        has_outage = any(label in outages for label, _ in prediction.observation.effects)
        if not has_outage or prediction.progress < PROGRESS_MIN or prediction.observation.outcome[0] == "deadlocked":
            continue
        if random.random() < 0.15:
            timeout = Request(random.randint(1, 1 + max(prediction.hours)), "total timeout")
            program = replace(program, requests=(*program.requests, timeout))
        program = _add_faults(random, program, prediction, "none")
        return replace(program, is_throttled=False), prediction


def _draw(random: Random, focus: set[Feature], *, is_async: bool, has_types: bool = False) -> Case:
    """Return a program without faults, in which the features of the focus take effect if possible."""
    drafts = 0
    while True:
        generator = Generator(random, focus, has_types=has_types or random.random() < 0.2)
        try:
            program = generator.program(is_async=is_async)
            prediction = predict(program)
            drafts += 1
            possible = prediction.features | ({"forced cancellation"} if prediction.busy_hours else set())
            if prediction.progress >= PROGRESS_MIN and (focus <= possible or drafts > DRAFTS_MAX):
                case = _add_endings(random, focus, *_drop_late_requests(program, prediction))
                return _add_publications(random, *case)
        except UndefinedError:
            continue


def _drop_late_requests(program: Program, prediction: Prediction) -> Case:
    """Keep only one of the messages that arrive after the end of the root workflow."""
    if len(prediction.observation.rejected) <= 1:
        return program, prediction
    assert prediction.end_hour is not None
    timely = [each for each in program.requests if each.hour <= prediction.end_hour]
    late = [replace(each, count=1) for each in program.requests if each.hour > prediction.end_hour]
    program = replace(program, requests=(*timely, *late[:1]))
    return program, predict(program)


def _add_endings(random: Random, focus: set[Feature], program: Program, prediction: Prediction) -> Case:
    """Cancel the root workflow or let it time out while it runs, either in an hour of its own or within a burst."""
    plans: dict[tuple[RequestKind, ...], float] = {
        (): 5,
        ("cancellation",): 2,
        ("total timeout",): 1.5,
        ("forced cancellation",): 50 if "forced cancellation" in focus else 1,
        ("cancellation", "forced cancellation"): 0.4,
    }
    earliest = max([1, *[each.hour + 1 for each in prediction.interventions if each.kind == "retry"]])
    for kind in _pick(random, plans):
        latest = max(prediction.hours) + 2 if prediction.end_hour is None else prediction.end_hour
        hours = sorted({hour + gap for hour in prediction.hours for gap in (0, 1, 2)} & {*range(earliest, latest + 1)})
        for _ in range(3 if hours else 0):
            bursts = [each.hour for each in program.requests if each.hour in hours and kind != "forced cancellation"]
            # Early in a step, its attempt may not have written anything since the step began.
            busy = [hour for hour in hours if hour in prediction.busy_hours and hour - 1 not in prediction.busy_hours]
            critical = bursts + busy[:3]
            if critical and random.random() < 0.75:
                hour = random.choice(critical)
            else:  # A late ending leaves more time for the other features.
                hour = max(random.choices(hours, k=2))
            ending = replace(program, requests=_insert_request(random, program.requests, Request(hour, kind)))
            try:
                program, prediction = _drop_late_requests(ending, predict(ending))
            except UndefinedError:
                continue
            earliest = hour + 1
            break
    return program, prediction


def _insert_request(random: Random, requests: tuple[Request, ...], new: Request) -> tuple[Request, ...]:
    """Insert a request anywhere in the burst of its hour, also between the messages of another request."""
    burst = [each for each in requests if each.hour == new.hour]
    if burst:
        index = random.randrange(len(burst))
        old, count = burst[index], random.randint(0, burst[index].count)
        burst[index : index + 1] = replace(old, count=count), new, replace(old, count=old.count - count)
    others = [each for each in requests if each.hour != new.hour]
    return tuple(sorted([each for each in others + (burst or [new]) if each.count], key=lambda each: each.hour))


def _add_neighbours(random: Random, program: Program, prediction: Prediction) -> Program:
    has_long_steps = any(isinstance(node, s.Work) for node in s.walk(program))
    neighbours: list[Program] = []
    for _ in range(_pick(random, {0: 90, 1: 8, 2: 2})):
        focus = {feature for feature, probability in FOCUS.items() if random.random() < probability} - {"backlog"}
        neighbour, _ = _draw(random, focus, is_async=random.random() < 0.6)
        is_long = any(isinstance(node, s.Work) for node in s.walk(neighbour))
        if not (is_long and program.crashes):
            neighbours.append(neighbour)
            has_long_steps |= is_long
    misconducts = [
        each for each in get_args(Misconduct) if each != "crashes" or not (has_long_steps or program.crashes)
    ]
    hours = sorted(hour for hour in prediction.hours if prediction.end_hour is None or hour <= prediction.end_hour)
    count = _pick(random, {0: 1, 1: 2, 2: 1} if neighbours else {0: 19, 1: 1})
    hostiles = [Hostile(misconduct, random.choice(hours)) for misconduct in random.sample(misconducts, count)]
    return replace(program, neighbours=tuple(neighbours), hostiles=tuple(hostiles))


def _pick(random: Random, weights: Mapping[T, float]) -> T:
    return random.choices(list(weights), list(weights.values()))[0]


def _add_publications(random: Random, program: Program, prediction: Prediction) -> Case:
    """Let the root workflow publish values. They are added last, so that they displace no rarer feature."""
    labels, probability = itertools.count(1), random.choice([0, 0, 0.2, 0.5])
    if not probability:
        return program, prediction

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
    def draw_moment(progress_max: int) -> dict[str, Any]:
        return {
            "progress": random.randint(0, progress_max),
            "delay_ms": random.choice([0, 2, 5, 10, 20, 40, 80]),
        }

    is_nested = random.random() < 0.5
    if deploy == "upgrade":
        change = Change(random.choice(COMPATIBLE_CHANGES), is_nested)
        program = replace(program, deploy=Upgrade(change=change, **draw_moment(prediction.progress)))
    elif deploy == "bad":
        hours = sorted(prediction.hours - prediction.fragile_hours - {0})
        if not hours:
            raise UndefinedError("no hour suits an incompatible deploy")
        change = Change(random.choice(INCOMPATIBLE_CHANGES), is_nested)
        program = replace(program, deploy=BadDeploy(random.choice(hours), change, _pick(random, {5: 19, 15 * 60: 1})))
    crashes = [
        Crash(peer=random.randrange(3), loses_power=random.random() < 0.5, **draw_moment(prediction.crashable_progress))
        for _ in range(_pick(random, {0: 6, 1: 3, 2: 1}))
    ]
    cache = _pick(random, {"on": 1, "evicts": 1, "off": 1})
    return replace(
        program,
        crashes=tuple(crashes),
        peers=3 if random.random() < (0.1 if crashes else 0.01) else 1,
        forces_replays=cache == "off",
        eviction_probability=random.choice([0.15, 0.4, 1.0]) if cache == "evicts" else 0,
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
    is_in_loop: bool = False


Rule = Callable[[Place], s.Statement]


class Generator:
    """Draws one program. Each of the methods that `_list_rules` names draws one kind of statement."""

    def __init__(self, random: Random, focus: set[Feature], *, has_types: bool) -> None:
        self._random = random
        self._focus = focus
        self._has_types = has_types
        self._labels = itertools.count(1)
        self._budget = random.randint(2, 7) if focus else random.randint(4, 16)
        self._emphasis: dict[str, float] = {}
        self._failures: dict[Behaviour, float] = {
            "ok": 10,
            "declined": random.choice([0, 1, 3]),
            "flaky": random.choice([0, 0, 1]),
            "outage": random.choice([0, 0, 1, 4]),
        }
        self._cleanup_probability = random.choice([0, 0.3, 0.7])
        self._timeout_s = self._pick({0: 5, DEFAULT_TIMEOUT_S: 1})
        self._has_long_steps = bool(focus & {"step timeout", "forced cancellation"}) or self._chance(0.12)
        if self._has_long_steps and self._chance(0.6):
            self._timeout_s = random.randint(2, 6) * HOUR
        self._signals: list[RequestKind] = []
        """The name of each message that one run of the root workflow can read."""
        self._backlog: list[RequestKind] = []
        self._laps = 1
        self._sends = 0

    def program(self, *, is_async: bool) -> Program:
        random = self._random
        place = Place(is_async)
        body: list[s.Statement] = []
        while self._budget > 0:
            body += self._block(place)
        body = self._add_focus(body, place)
        if self._sends:  # A further read would reveal a signal that was sent twice.
            reads = tuple(s.Receive(self._label("r"), timeout_hours=1) for _ in range(self._sends + 1))
            body.append(s.Try(self._label("t"), reads, "except TimeoutError"))
        root = s.Workflow("main", is_async, tuple(body), self._has_types and self._chance(0.6))
        outer = random.choice(list(LIBRARIES))
        others: list[Library] = ["dataclass"] if outer == "pydantic" else list(LIBRARIES)  # Pydantic nests no others.
        inner = outer if self._chance(0.6) else random.choice(others)
        schema = Schema(outer, inner, has_token=self._has_types and self._chance(0.15))
        return Program(root, self._requests(), schema, timeout_s=self._timeout_s)

    def _add_focus(self, body: list[s.Statement], place: Place) -> list[s.Statement]:
        """Insert statements that every run reaches, unless the workflow fails or waits forever before them."""
        focus, random = self._focus, self._random
        self._budget = 2
        additions: list[s.Statement] = []
        if focus & {"update", "backlog"}:
            additions.append(self._protect(self._serve(place), place))
            if self._chance(0.8 if "forced cancellation" in focus else 0.3):
                additions.append(s.Sleep(random.randint(4, 9)))  # Messages are then waiting when the loop begins.
        if "step timeout" in focus:
            additions.append(self._protect(self._overlap(place) if place.is_async else self._work(place), place))
        if "retry" in focus:
            how = self._pick({"submit": 1, "call": 1, "step": 1})
            additions.append(replace(self._task(how, 0, place), behaviour="outage"))
        if "idle days" in focus and self._chance(0.6):
            additions.append(s.Sleep(random.choice(IDLE_DAYS) * DAY_HOURS))
        is_entity = "forced cancellation" in focus or (bool(additions) and self._chance(0.5))
        prologue, epilogue = ([], body) if is_entity else (body, [])
        for statement in additions:
            is_first = isinstance(statement, s.Sleep) and self._chance(0.8)
            prologue.insert(0 if is_first else random.randint(0, len(prologue)), statement)
        if "restart" in focus:
            self._laps = self._pick({2: 3, 3: 2, 5: 2 * is_entity})
            prologue.append(s.Restart(self._laps - 1))
        return prologue + epilogue

    def _protect(self, statement: s.Statement, place: Place) -> s.Statement:
        """Give a statement a cleanup, a compensation or an error handler, or leave it as it is."""
        label = self._label("t")
        match self._pick({"": 3, "cleanup": 1, "saga": 1, "handler": 1}):
            case "cleanup":
                return s.Try(label, (statement,), cleanup=self._block(replace(place, is_cleanup=True, depth=3)))
            case "saga":
                return s.Saga(label, (self._undoable(place), statement))
            case "handler":
                return s.Try(label, (statement,), "except Exception")
        return statement

    def _requests(self) -> tuple[Request, ...]:
        """Send roughly the messages that the root workflow can read, singly or in bursts."""
        random = self._random
        kinds = [name for name in self._signals * self._laps for _ in range(self._pick({0: 1, 1: 8, 2: 2}))]
        requests = [self._request(kind, 1) for kind in kinds]
        for kind in self._backlog:
            requests.insert(random.randint(0, len(requests)), self._request(kind, random.randint(BACKLOG_MIN, 450)))
        burst_probability = random.choice([0, 0.5, 0.9] if len(requests) < 3 else [0.6, 0.9])
        idle_index = random.randrange(len(requests)) if requests and "idle days" in self._focus else None
        hour = 0
        for index, request in enumerate(requests):
            if index == idle_index:
                hour += random.choice(IDLE_DAYS) * DAY_HOURS
            elif not hour or not self._chance(burst_probability):
                hour += random.randint(1, 6)
            requests[index] = replace(request, hour=hour)
        return tuple(requests)

    def _request(self, kind: RequestKind, count: int) -> Request:
        if kind == "payment":
            return Request(0, kind, count)
        # Only messages with start can be sent in a batch, which is much faster.
        starts = self._chance(0.3 if count == 1 else 0.7)
        return Request(0, kind, count, is_update=kind == "number" and self._chance(0.5), starts=starts)

    def _list_rules(self, place: Place) -> dict[Rule, float]:
        rules: dict[Rule, float] = {self._call: 8, self._sleep: 3, self._raise: 0.7 if place.depth else 0.1}
        rules[self._inspect] = 0.5
        if self._has_long_steps:
            rules[self._work] = 5
        if (
            not place.is_cleanup and not place.is_in_loop
        ):  # A `finally` block also runs when the workflow gives up its worker.
            rules[self._draw] = 0.4
        if not place.is_in_loop:
            rules[self._send] = 1 if place.is_root else 3
        if place.is_in_saga:
            rules[self._undoable] = 4
        if place.is_root:
            rules[self._receive] = 2
        if place.is_root and not place.is_branch and not place.is_in_loop:
            rules[self._restart] = 0.4
        if place.is_async:
            rules[self._interrupt] = 0.15
        if place.depth >= DEPTH_MAX or self._budget <= 0:
            return rules
        rules |= {self._try: 4, self._saga: 3}
        if not place.is_in_loop:
            rules[self._child] = 1.5
        if place.is_root:
            rules[self._answer] = 1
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

    def _shape(self, place: Place) -> s.Shape:
        # A label identifies the generated default of one value, so a loop must not receive an order.
        return self._random.choice(get_args(s.Shape)) if self._has_types and not place.is_in_loop else "act"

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
            wait = (self._task("submit", 1, place),) * self._chance(0.5)
            block = (s.Try(self._label("t"), block + wait, cleanup=self._block(replace(place, is_cleanup=True))),)
        return start + block

    def _task(self, how: Any, delay_probability: float, place: Place) -> s.Call:
        behaviour = self._pick(self._failures)
        return s.Call(self._label("c"), how, self._shape(place), behaviour, self._hours(delay_probability))

    # --- Statements ---

    def _call(self, place: Place) -> s.Call:
        how = self._pick({"submit": 4, "call": 3, "step": 4, "start": 1, "blocking step": 0.7 * place.is_async})
        call = self._task(how, 0 if "step" in how else 0.7 if place.depth > 1 or how == "start" else 0.4, place)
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

    def _inspect(self, _place: Place) -> s.Statement:
        return s.Inspect(self._label("x"), meddles=self._chance(0.5))

    def _work(self, _place: Place) -> s.Statement:
        inherits = self._timeout_s != DEFAULT_TIMEOUT_S and self._chance(0.7 if self._timeout_s else 0.2)
        return s.Work(self._label("k"), self._random.randint(2, 7), None if inherits else self._random.randint(0, 6))

    def _overlap(self, place: Place) -> s.Statement:
        branches = [(*[s.Sleep(self._random.randint(1, 4))] * bool(index), self._work(place)) for index in range(3)]
        how: Any = self._pick({"gather errors": 3, "gather": 1, "group": 1})
        return s.Parallel(self._label("p"), tuple(branches[: self._pick({2: 2, 3: 1})]), how)

    def _answer(self, place: Place, body: s.Block | None = None) -> s.Statement:
        races = not place.is_async and self._chance(0.7)
        if races and self._chance(0.8):
            self._signals.append("number")
        self._signals.append("job")
        how: Any = self._pick({"reply": 8, "reject": 2, "ignore": 1})
        if body is None:
            body = self._block(place) if self._chance(0.6) else ()
        if self._chance(0.9 if "backlog" in self._focus else 0.4):
            body += (s.Publish(self._label("a")),)
        otherwise = (self._task("step", 0, place),) if races and self._chance(0.8) else ()
        return s.Answer(self._label("q"), body, how, races, otherwise)

    def _serve(self, place: Place) -> s.Statement:
        """Handle messages in a loop, as a long-lived workflow does."""
        place, known = replace(place, is_in_loop=True, depth=2), len(self._signals)
        if "backlog" in self._focus:
            body = (self._task("step", 0, place),) if self._chance(0.1) else ()
            handler = self._answer(place, body) if self._chance(0.8) else self._receive(place)
            self._backlog.append(self._signals.pop())
            return s.Loop(self._label("n"), (handler,), self._random.choice([80, 300, 300, 400]))
        times = self._pick({2: 1, 4: 1} if "forced cancellation" in self._focus else {1: 2, 2: 3, 3: 2})
        handler = self._answer(place, (self._work(place),) if self._has_long_steps and self._chance(0.8) else None)
        self._signals += self._signals[known:] * (times - 1)
        return s.Loop(self._label("n"), (handler,), times)

    def _receive(self, place: Place) -> s.Statement:
        signal: Any = "payment" if self._has_types and not place.is_in_loop and self._chance(0.7) else "number"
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
        body = (self._undoable(place), *self._block(place), *[self._raise(place)] * self._chance(0.3))
        saga = s.Saga(self._label("s"), body)
        return s.Try(self._label("t"), (saga,), "except Exception") if self._chance(0.3) else saga

    def _undoable(self, place: Place) -> s.Statement:
        return replace(self._call(place), undo=self._undo())

    def _undo(self) -> s.Undo:
        behaviour: Behaviour = self._pick({"ok": 10, "declined": 2, "outage": 2, "flaky": 0.5})
        is_step = self._chance(0.4)
        return s.Undo(self._label("u"), is_step, self._chance(0.3), behaviour, self._hours(0 if is_step else 0.3))

    def _children(self, place: Place, delay_probability: float) -> tuple[s.Call, ...]:
        count = self._random.randint(2, 3)
        self._budget -= count - 1
        probability = 0 if place.is_in_loop else 0.15
        return tuple(
            self._child(place) if self._chance(probability) else self._task("submit", delay_probability, place)
            for _ in range(count)
        )

    def _fan_out(self, place: Place) -> s.Statement:
        return s.FanOut(self._label("g"), self._children(place, 0.6), self._hours(0.2))

    def _first_of(self, place: Place) -> s.Statement:
        has_signal = place.is_root and self._chance(0.5)
        if has_signal:
            self._signals.append("number")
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


class RetryGenerator(Generator):
    """Draws programs with many outages, and with sagas that a retry can often repeat without a choice."""

    def __init__(self, random: Random, focus: set[Feature], *, has_types: bool) -> None:
        super().__init__(random, focus, has_types=has_types)
        self._failures = {"ok": 10, "outage": random.choice([2, 4]), "declined": random.choice([0, 0, 0, 1])}
        self._emphasis = {"_saga": 1.5, "_child": 2}
        self._compensates_all = self._chance(0.7)
        if self._chance(0.5):  # The result of the other programs depends on timing, and so cannot be compared.
            self._emphasis |= dict.fromkeys(("_timeout", "_first_of", "_send", "_raise", "_background"), 0)

    def _block(self, place: Place) -> s.Block:
        def add_compensation(statement: s.Statement) -> s.Statement:
            is_plain_call = isinstance(statement, s.Call) and statement.workflow is None
            return replace(statement, undo=self._undo()) if is_plain_call else statement  # type: ignore[type-var]

        block = super()._block(place)
        return tuple(map(add_compensation, block)) if place.is_in_saga and self._compensates_all else block

    def _saga(self, place: Place) -> s.Statement:
        place = replace(place, is_in_saga=True)
        body = (self._undoable(place), *self._block(place))
        return s.Saga(self._label("s"), body)

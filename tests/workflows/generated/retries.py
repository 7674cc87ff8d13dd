"""Retry a program at the moments and with the choices of its `Program.retries`, and check what the guide promises.

The oracle cannot predict a retry that races with running calls, so this module checks properties instead:

- A successful call takes effect again only if a compensation has undone it, or if the operator has chosen that.
- A retry keeps the workflow's ID, and a call whose error a workflow has received cannot be retried alone.
- The workflow never diverges, and ends once it has received enough messages.
- If neither timing nor a caught outage can change its path, it finally does what the oracle predicts without outages.

Invariant: this module uses only the public API, and nothing of the product's analysis of a retry.
"""

import contextlib
import dataclasses
import itertools
from collections import Counter, defaultdict, deque
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, NamedTuple

import quorate
from quorate.api.tasks import TaskInfo
from tests.workflows.generated import statements as s
from tests.workflows.generated.application import MINUTE, ScriptError
from tests.workflows.generated.observation import Difference, Prediction
from tests.workflows.generated.program import DAY_HOURS, ENDINGS, HOUR, Choice, Message, Program, Retry
from tests.workflows.generated.schemas import make_json
from tests.workflows.generated.system import System

FIRST_POLL_S = 0.01
POLL_FACTOR = 25
RECOVERY_S = 10
STALL_HOURS = 3 * DAY_HOURS
"""No program waits this long without an effect, unless it needs a message."""
STOPPING_HOURS = 4 * DAY_HOURS
"""How long the cleanup of a cancelled child workflow may take."""
MESSAGES_MAX = 60
"""How many further messages of one name a program may need."""
FIRST_EXTRA_VALUE = 5_000


class Position(NamedTuple):
    """Where a call stands in one workflow, and the label of its compensation if it has one and is in a saga."""

    is_in_saga: bool = False
    compensation: str = ""
    handles_error: bool = False


class Site(NamedTuple):
    """A call, or the calls of child workflows that lead to it. One pass through the program makes it `times` times."""

    positions: tuple[Position, ...]
    """The innermost workflow comes first."""
    times: int


class Effect(NamedTuple):
    """The first successful execution of a call, and its position among all executions."""

    label: str
    at: int


def _list_sites(node: Any, here: Position, outer: Site) -> Iterator[tuple[str, Site]]:
    if isinstance(node, s.Call | s.Work):
        undo = node.undo if isinstance(node, s.Call) and here.is_in_saga else None
        site = Site((here._replace(compensation=undo.label if undo else ""), *outer.positions), outer.times)
        if isinstance(node, s.Call) and node.workflow is not None:
            yield from _list_sites(node.workflow.body, Position(), site)
        else:
            yield node.label + " ended" * isinstance(node, s.Work), site
    elif isinstance(node, s.Saga):
        yield from _list_sites(node.body, here._replace(is_in_saga=True), outer)
    elif isinstance(node, s.Try):
        yield from _list_sites(node.body, here, outer)
        yield from _list_sites((node.handler, node.cleanup), here._replace(handles_error=True), outer)
    elif isinstance(node, s.Loop):
        yield from _list_sites(node.body, here, outer._replace(times=outer.times * node.times))
    else:
        for child in _list_children(node):
            yield from _list_sites(child, here, outer)


def _list_children(node: Any) -> tuple[Any, ...]:
    if dataclasses.is_dataclass(node):
        return tuple(vars(node).values())
    return node if isinstance(node, tuple) else ()


def _can_change_path(node: Any) -> bool:
    """Return whether a delay or an outage can make a statement go on differently."""
    match node:
        case s.Timeout() | s.FirstOf() | s.Send() | s.Raise() | s.Call(how="start") | s.Call(behaviour="declined"):
            return True
        case s.Try():
            # A restart in a `finally` block discards the error, as a `return` would.
            restarts = any(isinstance(each, s.Restart) for each in s.walk(node.cleanup))
            return restarts or node.catches in ("except Exception", "except* ServiceError")
        case s.Parallel():
            return node.how not in ("gather", "group")
        case s.Background():
            return node.then != "await"
        case s.Answer():
            return node.races
        case s.Work():
            return node.timeout_hours != 0
    return bool(getattr(node, "timeout_hours", 0))


@dataclass
class _Operator:
    """Plays the clients and the operator of one run.

    Attributes:
        retries: The number of executions before each accepted retry, and its choice.
    """

    program: Program
    system: System
    retries: list[tuple[int, Choice]] = dataclasses.field(default_factory=list)

    def __post_init__(self) -> None:
        self._cluster = self.system.cluster
        self._application = self.system.applications[0]
        self._outside = self._application.outside
        compensations = [node for node in s.walk(self.program) if isinstance(node, s.Undo)]
        self._unreliable_compensations = [each.label for each in compensations if each.behaviour != "ok"]
        self._released: Counter[str] = Counter()
        self._extra_messages: Counter[str] = Counter()
        self._values = itertools.count(FIRST_EXTRA_VALUE)

    def run(self) -> None:
        bursts = self.program.list_bursts().items()
        started_at = self._cluster.now
        self._messages = deque([(started_at + hour * HOUR, each) for hour, burst in bursts for each in burst])
        for retry in self.program.retries:
            if self._await_end() != "failed":
                return
            self.system.wait(retry.delay_s)
            self._read_root()
            if retry.tries_calls:
                self._retry_calls()
            if retry.ends_all_outages:
                self._outside.repaired.update(_list_outages(self.program))
            self._outside.repaired.update([execution.label for execution in self._outside.executions])
            self._retry(retry)
        self._await_end()

    def _await_end(self) -> str:
        """Poll often after any progress, so that the retry of a failure can meet the calls that are still stopping."""
        poll_s = FIRST_POLL_S
        progress_at = self._cluster.now
        while not (root := self._read_root()).has_ended:
            progress = self._outside.progress
            has_acted = poll_s > MINUTE and self._attend()
            has_sent = self._send_messages(root.workflow.awaited_signals if root.workflow else (), poll_s)
            self.system.wait(poll_s, until_progress=True)
            if has_acted or has_sent or self._outside.progress > progress:
                poll_s = FIRST_POLL_S
                progress_at = self._cluster.now
            elif self._cluster.now - progress_at > STALL_HOURS * HOUR:
                raise ScriptError(f"the workflow waits forever: {self._cluster.why(root.id).explanation}")
            else:
                poll_s = min(poll_s * POLL_FACTOR, HOUR)
        return root.state

    def _read_root(self) -> TaskInfo:
        with contextlib.suppress(quorate.NotFoundError):  # The only peer may be down.
            return self._cluster.info(self._application.root)
        self._cluster.run(RECOVERY_S)
        return self._cluster.info(self._application.root)

    def _attend(self) -> bool:
        """Repeat or skip failed compensations, skip changed calls, and return whether there were any."""
        if not self._unreliable_compensations and not self.retries:
            return False
        held = [each for each in self._cluster.tasks() if each.state == "held" or each.reason == "diverged"]
        for info in held:
            if info.workflow is not None and info.workflow.has_changed_call:
                self._cluster.ready(info.id, skip=True)
                continue
            if info.reason != "needs_intervention":
                raise ScriptError(f"{info.handler} is {info.reason}: {self._cluster.why(info.id).explanation}")
            self._outside.repaired.update(self._unreliable_compensations)
            self._released[info.id] += 1
            with contextlib.suppress(quorate.ConflictError):
                self._cluster.ready(info.id, skip=self._released[info.id] % 2 == 0)
        return bool(held)

    def _send_messages(self, awaited: tuple[str, ...], idle_s: float) -> bool:
        """Send the next message that is due. After the last one, send whatever an idle workflow waits for."""
        if not self._messages and awaited and idle_s >= HOUR:
            for name in awaited:
                self._extra_messages[name] += 1
                if self._extra_messages[name] > MESSAGES_MAX:
                    raise ScriptError(f"the workflow never stops waiting for {name}")
                kind: Any = name
                self._messages.append((0, Message(kind, next(self._values), is_update=name == "job")))
        if not self._messages or self._messages[0][0] > self._cluster.now:
            return False
        with contextlib.suppress(quorate.ConflictError, quorate.UpdateUnreadError):  # It is sent again after the retry.
            self._send(self._messages[0][1])
            self._messages.popleft()
        return True

    def _send(self, message: Message) -> None:
        root = self._application.root
        if message.is_update:
            with contextlib.suppress(TimeoutError, quorate.UpdateRejectedError, quorate.UpdateUnansweredError):
                self._cluster.update(root, message.kind, message.value, timeout=0)
        elif message.kind not in ENDINGS:
            value = make_json(message.value) if message.kind == "payment" else message.value
            self._cluster.signal(root, message.kind, value)

    def _retry_calls(self) -> None:
        """Try to retry each call whose error is in the root's journal."""
        root = self._application.root
        cause = self._cluster.task(root).exception()
        labels = {getattr(leaf, "label", None) for leaf in getattr(cause, "exceptions", [cause])}
        failed = {execution.call_id for execution in self._outside.executions if execution.label in labels}
        for info in list(self._cluster.tasks(parent=root, state="failed")):
            if info.id in failed and len(failed) == 1:
                with contextlib.suppress(quorate.ConflictError):
                    self._cluster.retry(info.id)
                    raise ScriptError(f"{info.handler} was retried without the workflow that has received its error")

    def _retry(self, retry: Retry) -> None:
        root = self._application.root
        choice = retry.choice
        poll_s = FIRST_POLL_S
        ends_at = self._cluster.now + STOPPING_HOURS * HOUR
        while self._cluster.now < ends_at:
            executions = len(self._outside.executions)
            try:
                retried = self._cluster.retry(root, from_=choice)
            except quorate.ConflictError as error:
                if error.kind == "needs_choice" and choice != "start":
                    choice = "start" if choice else "failure"
                    continue
                if error.kind in ("not_ended", "already_retried"):  # A crash has lost the first response.
                    self.retries.append((executions, choice))
                    return
                if error.kind != "children_running":
                    raise
                self._attend()
                self.system.wait(poll_s)
                poll_s = min(poll_s * POLL_FACTOR, HOUR)
            else:
                if retried.id != root:
                    raise ScriptError("the retry has another ID")
                self.retries.append((executions, choice))
                return
        raise ScriptError("the calls of the failed workflow never stop")


def _list_outages(program: Program) -> list[str]:
    return [node.label for node in s.walk(program) if getattr(node, "behaviour", "") == "outage"]


def check_retries(program: Program, prediction: Prediction) -> list[Difference]:
    """Run a program with its retries, and list the broken promises. `prediction` is that without the outages."""
    system = System(program, [prediction])
    application = system.applications[0]
    operator = _Operator(program, system)
    try:
        with system.running():
            operator.run()
            outcome = application.read_outcome()
    except Exception as error:  # noqa: BLE001 - the shrinker reduces these failures too
        return [Difference(type(error).__name__, f"{error} (after the retries {operator.retries})")]
    outside = application.outside
    effects = [Effect(outside.executions[at].label, at) for at in outside.successes.values()]
    laps = 1 + max([node.times for node in s.walk(program) if isinstance(node, s.Restart)], default=0)
    sites = dict(_list_sites(program.root.body, Position(), Site((), laps)))
    executions = [Effect(execution.label, at) for at, execution in enumerate(outside.executions)]
    differences = list(_check_repetitions(sites, effects, executions, operator.retries))
    differences += [Difference("repeated call", f"{label} ran again with the same ID") for label in outside.repeated]
    has_failed_unrepaired = outcome[0] == "failed" and not set(_list_outages(program)) <= outside.repaired
    is_predictable = prediction.observation.outcome[0] == "succeeded" and not any(
        map(_can_change_path, s.walk(program))
    )
    if is_predictable and outcome[0] != "timed out" and not has_failed_unrepaired:
        if outcome[0] != "succeeded":
            return [*differences, Difference("outcome", f"got {outcome} after the retries {operator.retries}")]
        differences += _check_completeness(sites, effects, prediction)
        differences += _check_messages(program, outside.seen, prediction)
    return differences


def _check_repetitions(
    sites: dict[str, Site], effects: list[Effect], executions: list[Effect], retries: list[tuple[int, Choice]]
) -> Iterator[Difference]:
    """Find the effects that exceed one pass through the program. Each needs a choice or a compensation of its own."""
    earlier: defaultdict[str, list[int]] = defaultdict(list)
    for label, at in effects:
        if (site := sites.get(label)) is None:
            continue
        earlier[label].append(at)
        if len(earlier[label]) <= site.times:
            continue
        since = earlier[label][-site.times - 1]
        if len(site.positions) > 1 and not any(since < moment <= at for moment, _ in retries):
            # A child workflow that has returned may have left this call running, until after the latest retry.
            since = max([moment - 1 for moment, _ in retries if moment <= since], default=since)
        choices = {choice for moment, choice in retries if since < moment <= at}
        may_be_discarded = any(position.handles_error for position in site.positions)
        if "start" in choices or ("failure" in choices and may_be_discarded):
            continue
        # A compensation may precede the effect of a cancelled call that was already running.
        start = max([moment for moment, _ in retries if moment <= since], default=0)
        if all(execution.label != site.positions[0].compensation for execution in executions[start:at]):
            yield Difference("repeated effect", f"{label} took effect again after retries with the choices {choices}")


def _check_completeness(sites: dict[str, Site], effects: list[Effect], prediction: Prediction) -> Iterator[Difference]:
    """Check that each predicted call has taken effect, and has done so again after any success of its compensation."""
    predicted = Counter([label for label, _ in prediction.observation.effects])
    for label, site in sites.items():
        compensation = site.positions[0].compensation
        undone_at = max([at for each, at in effects if each == compensation and site.times == 1], default=-1)
        count = sum([each == label and at > undone_at for each, at in effects])
        if count < predicted[label]:
            yield Difference("missing effect", f"{label} is in effect {count} times, expected {predicted[label]}")


def _check_messages(program: Program, seen: dict[Any, list[Any]], prediction: Prediction) -> Iterator[Difference]:
    """Check that each statement has read the same messages in every pass, unless branches compete for them."""
    nodes = list(s.walk(program))
    readers = [node for node in nodes if isinstance(node, s.Receive | s.Answer)]
    competitors = [node for node in nodes if isinstance(node, s.Parallel | s.Background)]
    cleanups = [node.cleanup for node in nodes if isinstance(node, s.Try)]
    if any(node in readers for node in s.walk((*competitors, *cleanups))):
        return
    # An update that is unread at a failure is returned to its caller, so the later ones move up.
    updates = {message.kind for burst in program.list_bursts().values() for message in burst if message.is_update}
    labels = {reader.label for reader in readers if isinstance(reader, s.Receive) and reader.signal not in updates}
    for key, expected in prediction.observation.seen.items():
        if key[0] in labels and seen.get(key) != expected:
            yield Difference("value", f"{key}: got {seen.get(key)}, expected {expected}")

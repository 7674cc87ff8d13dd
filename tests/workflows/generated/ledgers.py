"""Generate sagas, fail each program at every call, retry it, and check the ledger of the external services.

A call fails either before its effect or after it, as if its response were lost. If the retries succeed without the
operator's decision, each call that stands must have one live effect, no other effect may be live, and no effect may
refer to an undone one. Otherwise, the operator decides, and the workflow must succeed. Unless the operator has released
a held workflow, no call may then have two live effects either.

The programs avoid the two limits that the guide states: a compensation undoes only its own call, and an idempotency key
is a call ID or is drawn where it is used.

Invariant: this module uses only the public API, and nothing of the product's analysis of a retry.
"""

import asyncio
import contextlib
import itertools
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from random import Random
from typing import Any, NamedTuple

import quorate
from quorate.testing import Cluster
from tests.workflows.generated.comparison import silenced

UNDOS = ("arguments", "arguments", "result", "none")
"""What the compensation of a call takes."""
CALLS_MAX = 8
"""The cost of a program grows with the square of its calls."""
ROUNDS_MAX = 60
ROUND_S = 30


class Node(NamedTuple):
    """A statement.

    A `declined` saga fails and is handled, and the latest result decides whether `sometimes` runs. `collected` raises
    the errors of its statements after the last one. A `signal` confirms the latest result, and is read after its body.
    """

    kind: str
    number: int
    body: tuple["Node", ...] = ()
    handler: str = ""
    uses: str = ""
    """The call receives the latest `result`, or a `random` idempotency key."""


class Effect(NamedTuple):
    node: int
    reference: str
    owners: tuple[str, ...]
    """The IDs of the call and of the child workflows around it."""


class DeclinedError(Exception):
    pass


@dataclass
class Run:
    """One workflow, its outages, and the services that it calls, which ignore a repeated idempotency key."""

    nodes: dict[int, Node]
    outages: list[tuple[int, str]]
    keys: dict[str, str] = field(default_factory=dict)
    live: dict[str, Effect] = field(default_factory=dict)
    webhooks: dict[tuple[str, str], str] = field(default_factory=dict)
    """The result that each signal of each workflow confirms, when it is sent."""
    sent: set[tuple[str, str, str]] = field(default_factory=set)
    decisions: list[str] = field(default_factory=list)

    def perform(self, node: int, reference: str, key: str) -> str:
        context = quorate.current()
        mode = dict(self.outages[:1]).get(node)
        if mode != "down" and (key or context.call_id) not in self.keys:
            self.keys[key or context.call_id] = context.call_id
            self.live[context.call_id] = Effect(node, reference, (context.call_id, *_list_workflows(context)))
        if mode:
            raise ConnectionError(mode)
        return self.keys[key or context.call_id]

    def undo(self, call: str | None) -> None:
        self.live = {each: effect for each, effect in self.live.items() if call not in effect.owners}

    def is_correct(self, standing: list[Any]) -> bool:
        if self.decisions:
            return "held" in self.decisions or len({effect.node for effect in self.live.values()}) == len(self.live)
        has_each_effect = sorted(standing) == sorted([effect.node, call] for call, effect in self.live.items())
        return has_each_effect and all(effect.reference in ("", *self.live) for effect in self.live.values())


RUNS: list[Run] = []
PARENTS: dict[str, str | None] = {}


def _list_workflows(context: Any) -> Iterator[str]:
    task = context.task if context.call_id != context.task else context.parent
    while task is not None:
        yield task
        task = PARENTS[task]


# --- The application ---


async def perform(run: int, node: int, reference: str, key: str) -> str:
    result = RUNS[run].perform(node, reference, key)
    await asyncio.sleep(node % 3)  # A call that is cancelled meanwhile has taken effect too.
    return result


async def run_workflow(run: int, node: int, reference: str, key: str) -> list[Any]:
    """Return the latest result, and the statement and the result of each call that stands."""
    context = quorate.current()
    PARENTS[context.task] = context.parent
    standing: list[Any] = []
    return [await _run_block(run, RUNS[run].nodes[node].body, reference, standing), standing]


async def undo(run: int, node: int, reference: str, key: str) -> None:
    RUNS[run].undo(quorate.current().undoes)


async def undo_with_result(result: Any, run: int, node: int, reference: str, key: str) -> None:
    RUNS[run].undo(result if isinstance(result, str) else quorate.current().undoes)


def _declare(kind: str, takes: str) -> list[Any]:
    """Declare a handler and its compensation, which is a task for a step, and otherwise a step."""
    handler = getattr(quorate, kind)(f"{kind}.{takes}")(run_workflow if kind == "workflow" else perform)
    declare: Any = (quorate.task if kind == "step" else quorate.step)(f"undo.{kind}.{takes}")
    if takes == "arguments":
        return [handler, handler.compensation(declare(undo))]
    return [handler, handler.compensation_with_result(declare(undo_with_result))] if takes == "result" else [handler]


HANDLERS = {f"{kind}.{takes}": _declare(kind, takes) for kind in ("task", "step", "workflow") for takes in UNDOS[1:]}


async def _run_block(run: int, body: tuple[Node, ...], latest: str, standing: list[Any]) -> str:
    for node in body:
        if node.kind in ("call", "child"):
            key = quorate.current().uuid().hex if node.uses == "random" else ""
            result = await HANDLERS[node.handler][0](run, node.number, latest if node.uses == "result" else "", key)
            latest, calls = result if node.kind == "child" else (result, [[node.number, result]])
            standing += calls
        elif node.kind == "signal":
            RUNS[run].webhooks[quorate.current().task, f"webhook{node.number}"] = latest
            if node.body:
                await asyncio.sleep(ROUND_S)  # The signal arrives before a call in the body fails.
                await _run_block(run, node.body, latest, standing)
            latest = await quorate.Signal(f"webhook{node.number}", str)
        elif node.kind == "saga":
            async with quorate.saga():
                latest = await _run_block(run, node.body, latest, standing)
        elif node.kind == "declined":
            with contextlib.suppress(DeclinedError):
                async with quorate.saga():
                    await _run_block(run, node.body, latest, [])
                    raise DeclinedError
        elif node.kind == "parallel":
            async with asyncio.TaskGroup() as group:
                for branch in node.body:
                    group.create_task(_run_block(run, (branch,), latest, standing))
        elif node.kind == "collected":
            await _collect_errors(run, node.body, latest, standing)
        elif Random(latest).random() < 0.5:
            latest = await _run_block(run, node.body, latest, standing)
    return latest


async def _collect_errors(run: int, body: tuple[Node, ...], latest: str, standing: list[Any]) -> None:
    errors = []
    for node in body:
        try:
            await _run_block(run, (node,), latest, standing)
        except (ConnectionError, ExceptionGroup) as error:
            errors.append(error)
    if errors:
        raise ExceptionGroup("collected", errors)


# --- The programs ---


def _generate(random: Random, numbers: Iterator[int], depth: int, undos: tuple[str, ...]) -> tuple[Node, ...]:
    nodes = []
    for _ in range(random.randint(1, 3)):
        weights = {"call": 10, "signal": 1, "saga": 4, "parallel": 2}
        weights |= dict.fromkeys(["child", "sometimes", "declined", "collected"], 1)
        kinds = list(weights)[: None if depth < 3 else 2]
        kind = random.choices(kinds, [weights[each] for each in kinds])[0]
        kind = "saga" if not depth and random.random() < 0.5 else kind
        handler = f"{'workflow' if kind == 'child' else random.choice(['task', 'step', 'step'])}.{random.choice(undos)}"
        uses = random.choice(["", "", "", "result", "random" if kind == "call" else ""])
        # A declined saga must undo all its calls, or the program would be wrong without any retry.
        inner_undos = ("arguments", "result") if kind == "declined" else undos
        is_leaf = kind == "call" or (kind == "signal" and (depth == 3 or random.random() < 0.5))
        body = () if is_leaf else _generate(random, numbers, depth + 1, inner_undos)
        nodes.append(Node(kind, next(numbers), body, *((handler, uses) if kind in ("call", "child") else ())))
    return tuple(nodes)


def _walk(node: Node, depth: int = 0) -> Iterator[tuple[int, Node]]:
    yield depth, node
    for each in node.body:
        yield from _walk(each, depth + 1)


class Results(NamedTuple):
    """A report for each seed with a wrong run, and how many runs have ended in each way."""

    reports: list[str]
    outcomes: Counter[str]


def _draw_program(random: Random) -> Node:
    while True:
        root = Node("child", 0, _generate(random, itertools.count(1), 0, UNDOS))
        kinds = [node.kind for _, node in _walk(root)]
        if 2 <= kinds.count("call") <= CALLS_MAX and "saga" in kinds:
            return root


@silenced()
def check_sagas(seeds: range) -> Results:
    results = Results([], Counter())
    for seed in seeds:
        random = Random(seed)
        root = _draw_program(random)
        nodes = {node.number: node for _, node in _walk(root)}
        outages = [(number, mode) for number, node in nodes.items() if node.kind == "call" for mode in ("down", "lost")]
        RUNS[:] = [Run(nodes, [each, *random.sample(outages, random.random() < 0.3)]) for each in outages]
        plans = [list(run.outages) for run in RUNS]
        with Cluster(peers=1, seed=seed) as cluster:
            cluster.force_replays = seed % 25 == 0  # These programs take five times as long.
            outcomes = _repair(cluster, random)
        PARENTS.clear()
        results.outcomes.update(outcomes)
        wrong = [f"{each} after {plan}" for each, plan in zip(outcomes, plans, strict=True) if each.startswith("wrong")]
        if wrong:
            command = f"python -m tests.workflows.generated --sagas --start {seed} --programs 1"
            source = [f"{'    ' * depth}{n.number} {n.kind} {n.handler} {n.uses}" for depth, n in _walk(root)]
            results.reports.append("\n".join([f"Seed {seed} fails. Run it with: {command}", *source, *wrong]))
    return results


def _repair(cluster: Cluster, random: Random) -> list[str]:
    """Run all `RUNS` together, act as their operator and their senders of signals, and describe how each ends."""
    cluster.register(*[each for declared in HANDLERS.values() for each in declared if hasattr(each, "submit")])
    roots = {HANDLERS["workflow.none"][0].submit(number, 0, "", "").id: run for number, run in enumerate(RUNS)}
    outcomes: dict[str, str] = {}
    retried: set[str] = set()
    for _ in range(ROUNDS_MAX):
        cluster.run(ROUND_S)
        for info in [cluster.info(task) for task in PARENTS if task not in outcomes]:
            run = roots[info.root or info.id]
            if info.state == "held" and info.workflow is not None and info.workflow.has_changed_call:
                name = str(info.workflow.waiting_for).split()[5].partition("(")[0]
                accepts = name not in run.decisions and not name.startswith("workflow") and random.random() < 0.5
                cluster.ready(info.id, accept=name if accepts else None, skip=not accepts)
                run.decisions += ["held", name]
            elif info.reason == "diverged":
                outcomes[info.id] = outcomes[info.root or info.id] = f"wrong: {cluster.why(info.id).explanation}"
            elif info.state == "failed" and info.id in roots:
                _retry(cluster, info.id, run)
                retried.add(info.id)
            elif info.state == "succeeded" and info.id in roots:
                verdict = (*run.decisions, "repaired" if info.id in retried else "not failed")[0]
                outcomes[info.id] = verdict if run.is_correct(info.result[1]) else "wrong ledger"
            elif info.state == "succeeded":
                outcomes[info.id] = ""
            elif info.workflow is not None and not info.has_ended:
                _send_webhooks(cluster, info.id, run)
        if outcomes.keys() >= roots.keys():
            break
    return [outcomes.get(root) or f"wrong: {cluster.why(root).explanation}" for root in roots]


def _send_webhooks(cluster: Cluster, task: str, run: Run) -> None:
    for (recipient, name), value in list(run.webhooks.items()):
        if recipient == task and (task, name, value) not in run.sent:
            with contextlib.suppress(
                quorate.ConflictError
            ):  # The workflow has just failed, and gets it after its retry.
                cluster.signal(task, name, value)
                run.sent.add((task, name, value))


def _retry(cluster: Cluster, task: str, run: Run) -> None:
    run.outages = run.outages[1:]
    try:
        cluster.retry(task)
    except quorate.ConflictError as error:
        if error.kind != "needs_choice":
            raise
        run.decisions.append("choice")
        cluster.retry(task, from_="failure")

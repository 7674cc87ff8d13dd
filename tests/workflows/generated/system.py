"""Run a program on a simulated cluster, and play its clients, its operator and its faults.

Invariant: this module uses only the public API, so that it does not depend on how workflows are implemented.
"""

import asyncio
import contextlib
import functools
import math
from collections.abc import Callable
from random import Random
from types import ModuleType
from typing import Any

import quorate
from quorate.api.selectors import AddressText
from quorate.testing import Cluster
from tests.workflows.generated.observation import Intervention, Observation, Prediction
from tests.workflows.generated.outside import Behaviour, DeclinedError, FlakyError, Outside, describe
from tests.workflows.generated.program import HOUR, NO_CHANGE, BadDeploy, Crash, Program, Request, Upgrade, load_module
from tests.workflows.generated.schemas import Change, make_json
from tests.workflows.generated.updates import Updates

MINUTE = 60
DOWNTIME_S = 1
PATIENCE_S = 20 * MINUTE
"""How long the operator waits for a workflow to fail or to be held. It may be late, but never by half an hour."""
PAUSES_S = (0, 0.01, 0.1)
EVICTION_DELAYS_S = (0.01, 0.04, 0.15, 40 * MINUTE)
"""The limits of the random delays between a progress and the evictions that it causes."""
THROTTLE = {"key": "root", "running": 1}
ASSIGNMENT_S = 0.1
"""An attempt that starts this soon after a deploy may have been given to its worker before it."""


@quorate.task("generated.queued_child", throttle=THROTTLE)
def queued_child() -> None:
    pass


class ScriptError(Exception):
    """The run did not reach a state in which the operator had to act, or the cluster did not answer as documented."""


def _replaces_eviction(value: object) -> bool:
    """Return whether the program itself has raised this error in a `finally` block that an eviction has run.

    No runtime can keep such an error from the program's own handler. The calls that follow it are still compared.
    """
    while type(value) is DeclinedError:
        value = value.__context__
        if type(value).__name__ == "Unwind":
            return True
    return False


class System:
    """One run of a program. The prediction says only when the operator has to look, and when the run is over."""

    def __init__(self, program: Program, prediction: Prediction) -> None:
        self.outside = Outside(
            has_crashes=bool(program.crashes),
            find_attempt=lambda: (quorate.current().task, quorate.current().fence),
            find_task=lambda: quorate.current().task,
        )
        self.cluster = Cluster(program.cluster_seed, peers=program.peers)
        self._program = program
        self._prediction = prediction
        self._stack = contextlib.ExitStack()
        self._releases: list[ModuleType] = []
        self._rejected: list[Request] = []
        upgrades = [program.deploy] if isinstance(program.deploy, Upgrade) else []
        self._surprises: list[Crash | Upgrade] = sorted([*program.crashes, *upgrades], key=lambda each: each.progress)
        self._updates = Updates(self.cluster)
        self._published: dict[int | None, dict[str, Any]] = {}
        self._root = ""
        self._started_at = self._deployed_at = 0.0
        self._random = Random(program.cluster_seed)
        self._evictions_at: list[float] = []
        self._planned_progress = -1 if program.eviction_probability else math.inf
        """The progress up to which evictions have been drawn."""

    def run(self) -> Observation:
        program, cluster = self._program, self.cluster
        with self._stack, cluster:
            cluster.force_replays = program.forces_replays
            cluster.latency = 0.001, 0.01
            cluster.register(self._load(NO_CHANGE), queued_child)
            arguments = {"order": make_json(2)} if program.root.takes_order else {}
            client = cluster.options(throttle=THROTTLE) if program.is_throttled else cluster
            request = {
                "handler": f"generated.{program.root.name}",
                "args": arguments,
                "key": "root",
                "unique_key": "root",
            }
            self._root = client.submit(request).id
            if program.is_throttled:
                client.submit("builtin.parallel", tasks=[])
            self._started_at = cluster.now
            for at_s, action in sorted(self._list_actions(), key=lambda pair: pair[0]):
                self._advance_to(at_s)
                action()
            # Anything that happens by mistake is due within the longest wait of a program.
            self._advance_to((max(self._prediction.hours) + 24) * HOUR)
            if program.is_throttled:
                self._check_throttle()
            for problem in self._updates.find_problems(self._root, self._prediction.unread):
                raise ScriptError(problem)
            self._read_published(None)
            observation = Observation.collect(self._read_outcome(), self.outside, self._rejected)
            observation.published = self._published
            return observation

    def _list_actions(self) -> list[tuple[float, Callable[[], None]]]:
        requests, interventions, deploy = self._program.requests, self._prediction.interventions, self._program.deploy
        actions: list[tuple[float, Callable[[], None]]] = [
            *[(each.hour * HOUR, functools.partial(self._send, each)) for each in requests],
            *[(each.hour * HOUR, functools.partial(self._intervene, each)) for each in interventions],
        ]
        hours = [hour for hour in self._prediction.observation.published if hour is not None]
        actions += [((hour + 0.75) * HOUR, functools.partial(self._read_published, hour)) for hour in hours]
        if isinstance(deploy, BadDeploy):
            actions.append((deploy.hour * HOUR - MINUTE, functools.partial(self._deploy_badly, deploy.change)))
            actions.append((deploy.hour * HOUR + deploy.seconds, self._roll_back))
        return actions

    def _read_published(self, hour: int | None) -> None:
        self._published[hour] = {name: each.value for name, each in self.cluster.read_all(self._root).values.items()}

    def _read_outcome(self) -> tuple[str, Any]:
        info = self.cluster.info(self._root)
        if info.state == "succeeded":
            result = self.cluster.task(self._root, getattr(self._releases[-1], self._program.root.name)).result()
            return "succeeded", describe(result)
        if info.state == "failed":
            return "failed", describe(self.cluster.task(self._root).exception())
        if info.state == "cancelled":
            return "cancelled", None
        if info.state == "held" or info.reason == "diverged":
            return f"{info.state} ({info.reason})", self.cluster.why(self._root).explanation
        return "waiting", None

    def _check_throttle(self) -> None:
        """Check that the root has held its key until it and its cancelled children ended, and no longer."""
        root = self.cluster.info(self._root)
        for child in self.cluster.tasks(handler=queued_child.name, state="failed"):
            raise ScriptError(f"a child that was never awaited failed with {child.error}")
        if any(each.kind == "retry" for each in self._prediction.interventions):
            return  # The root gave up its key when it failed.
        (follower,) = self.cluster.tasks(handler="builtin.parallel")
        children = [each for each in self.cluster.tasks(parent=root.id) if each.state == "cancelled"]
        if follower.started_at is None:
            if root.has_ended and all(each.has_ended or each.throttle for each in self.cluster.tasks(root=root.id)):
                raise ScriptError("the root has ended, but the next workflow has not started")
        elif any(each.ended_at is None or each.ended_at > follower.started_at for each in (root, *children)):
            raise ScriptError("the next workflow started while the root held its key")

    # --- The program's view of the outside ---

    def _load(self, change: Change) -> ModuleType:
        names = self.outside.list_globals() | {"quorate": quorate, "execute": self._execute, "pause": self._pause}
        names["submit_with_own_key"] = queued_child.submit
        names["ROOT_ADDRESS"] = AddressText("key=root")
        names["RETRY"] = quorate.Retry(max=3, schedule=[0.1], on=[FlakyError])
        name = f"generated_release_{len(self._releases) + 1}"
        names["see"] = functools.partial(self._see, name)
        # A faulty release alone would reject the oracle's payments. A rolling deploy also knows the earlier type.
        names["earlier_payment"] = getattr(self._releases[0], "payment", None) if self._releases else None
        self._releases.append(self._stack.enter_context(load_module(name, self._program.render(change), names)))
        return self._releases[-1]

    def _see(self, release: str, label: str, value: Any, lap: int = 0) -> Any:
        context = quorate.current()
        is_new_attempt = self.cluster.now - context.elapsed_ms / 1000 > self._deployed_at + ASSIGNMENT_S
        if is_new_attempt and release != self._releases[-1].__name__ and not context.is_replaying:
            self.outside.outdated.append(label)
        return value if _replaces_eviction(value) else self.outside.see(label, value, lap)

    def _execute(self, label: str, behaviour: Behaviour = "ok", argument: Any = None) -> str:
        self.outside.expose_defaults()
        return self.cluster.call_external(self.outside.execute, quorate.current().call_id, label, behaviour, argument)

    async def _pause(self, seconds: float = 0) -> None:
        await asyncio.sleep(seconds or self.cluster.random.choice(PAUSES_S))

    # --- Time and faults ---

    def _advance_to(self, at_s: float) -> None:
        """Run until a number of seconds after the submission, and inject the faults that become due."""
        while self._started_at + at_s - self.cluster.now > 0.001:
            self._evict_if_due()
            due = self._surprises[0].progress if self._surprises else math.inf
            self._run_until(min(due, self._planned_progress + 1), min([self._started_at + at_s, *self._evictions_at]))
            if self.outside.progress >= due:
                self._inject(self._surprises.pop(0))

    def _run_until(self, progress: float, latest: float) -> None:
        with contextlib.suppress(TimeoutError):
            self.cluster.run_until(lambda: self.outside.progress >= progress, latest - self.cluster.now)

    def _evict_if_due(self) -> None:
        """Draw the times of the evictions for any new progress, and carry out those that are due."""
        now = self.cluster.now
        if self.outside.progress > self._planned_progress:
            self._planned_progress = self.outside.progress
            if self._random.random() < self._program.eviction_probability:
                self._evictions_at += [now + self._random.uniform(0, limit_s) for limit_s in EVICTION_DELAYS_S]
        later = [at for at in self._evictions_at if at > now + 0.001]
        if later != self._evictions_at:
            self._evictions_at = later
            self.cluster.evict_workflows()

    def _inject(self, surprise: Crash | Upgrade) -> None:
        cluster = self.cluster
        cluster.run(surprise.delay_ms / 1000)
        if isinstance(surprise, Upgrade):
            self._deploy(self._load(surprise.change))
            return
        cluster.heal()  # The peer of an earlier crash may still be down.
        crash = cluster.lose_power if surprise.loses_power else cluster.kill
        crash(cluster.peers[surprise.peer % len(cluster.peers)], for_s=DOWNTIME_S)

    def _deploy(self, *handlers: Any) -> None:
        self.cluster.deploy(*handlers)
        self._deployed_at = self.cluster.now

    # --- Clients and the operator ---

    def _send(self, request: Request) -> None:
        if request.kind == "cancel":
            self.cluster.task(self._root).cancel()
            return
        value = make_json(request.hour) if request.kind == "payment" else request.hour
        # The oracle retries a call in place, so it does not model what a failure does to the unread updates.
        is_retried = any("retry" in each.kind for each in self._prediction.interventions)
        try:
            if request.kind == "number" and request.hour % 3 and not is_retried:
                # A faulty release rightly rejects a new submission with the arguments of the first release.
                deploy = self._program.deploy
                is_faulty = isinstance(deploy, BadDeploy) and deploy.hour == request.hour
                self._updates.send(self._root, request.hour, may_start=not is_faulty)
            else:
                self.cluster.signal(self._root, request.kind, value)
        except quorate.ConflictError:
            self._rejected.append(request)

    def _intervene(self, intervention: Intervention) -> None:
        is_retry = intervention.kind in ("retry", "rejected retry")
        task = self._await_workflow(intervention, "failed" if is_retry else "held")
        self.outside.repaired.add(intervention.label)
        if not is_retry:
            self.cluster.ready(task, skip=intervention.kind == "skip")
            return
        try:
            self.cluster.retry(task)
        except quorate.ConflictError as error:
            if intervention.kind == "retry":
                raise ScriptError(f"the retry was rejected: {error}") from error
        else:
            if intervention.kind == "rejected retry":
                raise ScriptError("the workflow was retried after it had compensated")

    def _await_workflow(self, intervention: Intervention, state: str) -> str:
        waited_s = 1
        while waited_s < PATIENCE_S:
            self._advance_to(self.cluster.now - self._started_at + waited_s)
            waited_s *= 2
            for info in self.cluster.tasks(handler=f"generated.{intervention.workflow}", state=state):
                if state == "failed" or info.reason == "needs_intervention":
                    return info.id
        raise ScriptError(f"the workflow was not {state} for {intervention}; the root is {self._read_outcome()}")

    def _deploy_badly(self, change: Change) -> None:
        self._deploy_workflows(self._load(change))

    def _deploy_workflows(self, release: ModuleType) -> None:
        self._deploy(*[getattr(release, workflow.name) for workflow in self._program.workflows])

    def _roll_back(self) -> None:
        self._releases.append(self._releases[0])
        self._deploy_workflows(self._releases[0])
        for info in list(self.cluster.tasks()):
            if info.reason == "diverged" and info.state in ("held", "scheduled"):
                with contextlib.suppress(quorate.ConflictError):  # A scheduled one may have continued by itself.
                    self.cluster.ready(info.id)

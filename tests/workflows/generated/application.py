"""One program on a simulated cluster: its releases, its clients and its operator.

Invariant: this module uses only the public API, so that it does not depend on how workflows are implemented.
"""

import asyncio
import contextlib
import functools
import itertools
from collections.abc import Callable, Iterator
from types import ModuleType
from typing import Any, Protocol

import quorate
from quorate.api.selectors import AddressText
from quorate.testing import Cluster
from tests.workflows.generated.features import IDLE_HOURS_MIN, Feature
from tests.workflows.generated.messages import Messages
from tests.workflows.generated.observation import Difference, Intervention, Observation, Prediction
from tests.workflows.generated.outside import Behaviour, DeclinedError, FlakyError, Outside, describe
from tests.workflows.generated.program import DAY_HOURS, HOUR, NO_CHANGE, BadDeploy, Message, Program, load_module
from tests.workflows.generated.schemas import Change, make_json

MINUTE = 60
PATIENCE_S = 20 * MINUTE
"""How long the operator waits for a workflow to fail or to be held. It may be late, but never by half an hour."""
PAUSES_S = (0, 0.01, 0.1)
STOPPING_S = 0.5
"""How long a long async step takes to stop."""
TIMEOUT_OFFSET_S = 2 * MINUTE
"""A total timeout expires this long after its hour, so that the requests of its burst can precede or follow it."""
THROTTLE = {"key": "root", "running": 1}
ASSIGNMENT_S = 0.1
"""An attempt that starts this soon after a deploy may have been given to its worker before it."""

Action = tuple[float, Callable[[], None]]
"""Something to do, and its time in seconds after the submission."""


@quorate.task("generated.queued_child", throttle=THROTTLE, timeout=0)
def queued_child() -> None:
    pass


class ScriptError(Exception):
    """The run did not reach a state in which the operator had to act, or the cluster did not answer as documented."""


class Stage(Protocol):
    """What the programs of a run share."""

    cluster: Cluster
    has_crashes: bool

    def wait(self, seconds: float) -> None:
        """Advance the time, and inject the faults that become due."""


def _replaces_eviction(value: object) -> bool:
    """Return whether the program itself has raised this error in a `finally` block that an eviction has run.

    No runtime can keep such an error from the program's own handler. The calls that follow it are still compared.
    """
    while type(value) is DeclinedError:
        value = value.__context__
        if type(value).__name__ == "Unwind":
            return True
    return False


class Application:
    """The prediction says only when the clients and the operator have to look, and when the run is over.

    Attributes:
        name: The prefix of its handlers, and the key of its root workflow.
        root: The ID of that workflow.
        differences: What its clients have noticed during the run.
        features: What has happened to it, apart from the features that the oracle predicts.
    """

    observation: Observation
    _messages: Messages

    def __init__(self, name: str, program: Program, prediction: Prediction, stage: Stage) -> None:
        self.name, self.program, self.prediction = name, program, prediction
        self.outside = Outside(
            has_crashes=stage.has_crashes,
            find_attempt=lambda: (quorate.current().task, quorate.current().fence),
            find_task=lambda: quorate.current().task,
        )
        self.differences: list[Difference] = []
        self.features: set[Feature] = set()
        self.modules = contextlib.ExitStack()
        self._stage, self._cluster = stage, stage.cluster
        self._releases: list[ModuleType] = []
        self._published: dict[int | None, dict[str, Any]] = {}
        self.root = self._follower = ""
        self._deployed_at = 0.0
        self._timeout_hour = next((each.hour for each in program.requests if each.kind == "total timeout"), None)
        self._is_retried = any(each.kind == "retry" for each in prediction.interventions)

    def submit(self) -> None:
        program, cluster = self.program, self._cluster
        client = cluster.options(throttle=THROTTLE) if program.is_throttled else cluster
        request: dict[str, Any] = {"handler": self._handler, "key": self.name, "unique_key": self.name}
        request["args"] = {"order": make_json(2)} if program.root.takes_order else {}
        if self._timeout_hour is not None:
            request["total_timeout"] = self._timeout_hour * HOUR + TIMEOUT_OFFSET_S
        self.root = client.submit(request).id
        self._messages = Messages(cluster, self.root, self.prediction)
        if program.is_throttled:
            self._follower = client.submit("builtin.parallel", tasks=[]).id

    @property
    def _handler(self) -> str:
        return f"{self.name}.{self.program.root.name}"

    def note(self, feature: Feature) -> None:
        if self._is_running():
            self.features.add(feature)

    def _is_running(self) -> bool:
        try:
            return not self._cluster.info(self.root).has_ended
        except quorate.NotFoundError:  # Every peer is down, or the history has expired.
            return False

    def list_actions(self) -> Iterator[Action]:
        prediction, deploy = self.prediction, self.program.deploy
        for hour, burst in self.program.list_bursts().items():
            yield from self._plan_burst(hour, burst)
        for each in prediction.interventions:
            delay_s = TIMEOUT_OFFSET_S + MINUTE if each.hour == self._timeout_hour else 0
            yield each.hour * HOUR + delay_s, functools.partial(self._intervene, each)
        for hour in [hour for hour in prediction.observation.published if hour is not None]:
            yield (hour + 0.75) * HOUR, functools.partial(self._read_published, hour)
        for hour, later in itertools.pairwise(sorted(prediction.hours)):
            if prediction.updates and later - hour >= IDLE_HOURS_MIN:
                yield (hour + 0.75) * HOUR, functools.partial(self._check_updates, hour, is_last=False)
        if isinstance(deploy, BadDeploy):
            yield deploy.hour * HOUR - MINUTE, functools.partial(self._deploy_badly, deploy.change)
            yield deploy.hour * HOUR + deploy.seconds, self._roll_back
        # Almost anything that happens by mistake is due within a day.
        last_hour = max(prediction.hours) + DAY_HOURS
        yield last_hour * HOUR, functools.partial(self._conclude, last_hour)

    # --- The program's view of the outside ---

    def load(self, change: Change = NO_CHANGE) -> ModuleType:
        name = f"{self.name}_release_{len(self._releases) + 1}"
        names: dict[str, Any] = self.outside.list_globals() | {
            "quorate": quorate,
            "execute": self._execute,
            "pause": self._pause,
            "see": functools.partial(self._see, name),
            "submit_with_own_key": queued_child.submit,
            "work": self._work,
            "work_async": self._work_async,
            "APP": self.name,
            "RETRY": quorate.Retry(max=3, schedule=[0.1], on=[FlakyError]),
            "ROOT_ADDRESS": AddressText(f"key={self.name}"),
            "TIMEOUT": self.program.timeout_s,
        }
        # A faulty release alone would reject the oracle's payments. A rolling deploy also knows the earlier type.
        names["earlier_payment"] = getattr(self._releases[0], "payment", None) if self._releases else None
        self._releases.append(self.modules.enter_context(load_module(name, self.program.render(change), names)))
        return self._releases[-1]

    def _see(self, release: str, label: str, value: Any, lap: int = 0) -> Any:
        context = quorate.current()
        is_new_attempt = self._cluster.now - context.elapsed_ms / 1000 > self._deployed_at + ASSIGNMENT_S
        if is_new_attempt and release != self._releases[-1].__name__ and not context.is_replaying:
            self.outside.outdated.append(label)
        return value if _replaces_eviction(value) else self.outside.see(label, value, lap)

    def _execute(self, label: str, behaviour: Behaviour = "ok", argument: Any = None) -> str:
        self.outside.expose_defaults()
        return self._cluster.call_external(self.outside.execute, quorate.current().call_id, label, behaviour, argument)

    async def _pause(self, seconds: float = 0) -> None:
        await asyncio.sleep(seconds or self._cluster.random.choice(PAUSES_S))

    def _work(self, label: str, hours: int) -> str:
        self._enter_phase(label, "started")
        quorate.current().sleep(hours * HOUR)
        return self._stop(label) if quorate.current().stop_reason else self._enter_phase(label, "ended")

    async def _work_async(self, label: str, hours: int) -> str:
        self._enter_phase(label, "started")
        try:
            await asyncio.sleep(hours * HOUR)
        except asyncio.CancelledError:
            await asyncio.sleep(STOPPING_S)
            self._stop(label)
            raise
        return self._enter_phase(label, "ended")

    def _stop(self, label: str) -> str:
        if quorate.current().stop_reason == "lost":  # The step runs again, as after a crash.
            return ""
        holds_key = self._follower and quorate.current().task == self.root and not self._is_retried
        if holds_key and self._cluster.info(self._follower).started_at is not None:
            self.differences.append(Difference("throttle", f"the next workflow started before {label} had stopped"))
        return self._enter_phase(label, "stopped")

    def _enter_phase(self, label: str, phase: str) -> str:
        self.outside.expose_defaults()
        call_id = f"{quorate.current().call_id} {phase}"
        return self._cluster.call_external(self.outside.execute, call_id, f"{label} {phase}", "ok", None)

    # --- Clients ---

    def _plan_burst(self, hour: int, burst: list[Message]) -> Iterator[Action]:
        """Send a burst while its workflow is paused. A total timeout divides it into two parts."""
        is_paused = len(burst) > 1
        cut = next((index for index, each in enumerate(burst) if each.kind == "total timeout"), len(burst))

        def begin() -> None:
            if is_paused:
                self._cluster.pause("handler", self._handler)
            self._messages.send(burst[:cut])

        def end() -> None:
            self._messages.send(burst[cut + 1 :])
            if is_paused:
                self._cluster.resume("handler", self._handler)
            # No fault is injected while a client waits, so the clients of only some programs with crashes wait.
            if not self.program.crashes or self.program.cluster_seed % 2:
                self.differences += self._messages.check_reply(burst)

        if cut < len(burst) and not is_paused:
            return
        yield hour * HOUR, begin
        yield hour * HOUR + (TIMEOUT_OFFSET_S + MINUTE if cut < len(burst) else 0), end

    def _read_published(self, hour: int | None) -> None:
        self._published[hour] = self._messages.read_published()

    def _check_updates(self, hour: int, *, is_last: bool) -> None:
        self.differences += self._messages.check_updates(hour, is_last=is_last)

    def _conclude(self, hour: int) -> None:
        if self.program.is_throttled:
            self._check_throttle()
        self._check_updates(hour, is_last=True)
        self.differences += self._messages.check_next_run()
        self._read_published(None)
        self.observation = Observation.collect(self.read_outcome(), self.outside, self._messages.rejected)
        self.observation.published = self._published

    def read_outcome(self) -> tuple[str, Any]:
        cluster = self._cluster
        info = cluster.info(self.root)
        if info.state == "succeeded":
            result = cluster.task(self.root, getattr(self._releases[-1], self.program.root.name)).result()
            return "succeeded", describe(result)
        if info.state == "failed" and info.error is not None and info.error.type == "TotalTimeout":
            return "timed out", None
        if info.state == "failed":
            return "failed", describe(cluster.task(self.root).exception())
        if info.state == "cancelled":
            return "cancelled", None
        if info.state == "held" and info.reason == "deadlocked":
            return "deadlocked", None
        if info.state == "held" or info.reason == "diverged":
            return f"{info.state} ({info.reason})", cluster.why(self.root).explanation
        return "waiting", None

    def _check_throttle(self) -> None:
        """Check that the root has held its key until it and its cancelled children ended, and no longer."""
        cluster = self._cluster
        self.features.add("throttle")
        for child in cluster.tasks(handler=queued_child.name, state="failed"):
            raise ScriptError(f"a child that was never awaited failed with {child.error}")
        if self._is_retried:
            return  # The root gave up its key when it failed.
        root, follower = cluster.info(self.root), cluster.info(self._follower)
        children = [each for each in cluster.tasks(parent=root.id) if each.state == "cancelled"]
        if follower.started_at is None:
            if root.has_ended and all(each.has_ended or each.throttle for each in cluster.tasks(root=root.id)):
                raise ScriptError("the root has ended, but the next workflow has not started")
        elif any(each.ended_at is None or each.ended_at > follower.started_at for each in (root, *children)):
            raise ScriptError("the next workflow started while the root held its key")

    # --- The operator ---

    def _intervene(self, intervention: Intervention) -> None:
        is_retry = intervention.kind == "retry"
        task = self._await_workflow(intervention, "failed" if is_retry else "held")
        self.outside.repaired.add(intervention.label)
        if not is_retry:
            self._cluster.ready(task, skip=intervention.kind == "skip")
            return
        self._retry(task)

    def _retry(self, task: str) -> None:
        """Retry a workflow as soon as its cancelled child workflows have ended."""
        waited_s = 1
        while True:
            try:
                self._cluster.retry(task)
            except quorate.ConflictError as error:
                if error.kind != "children_running" or waited_s >= PATIENCE_S:
                    raise
            else:
                return
            self._stage.wait(waited_s)
            waited_s *= 2

    def _await_workflow(self, intervention: Intervention, state: str) -> str:
        waited_s = 1
        while waited_s < PATIENCE_S:
            self._stage.wait(waited_s)
            waited_s *= 2
            for info in self._cluster.tasks(handler=f"{self.name}.{intervention.workflow}", state=state):
                if state == "failed" or info.reason == "needs_intervention":
                    return info.id
        raise ScriptError(f"the workflow was not {state} for {intervention}; the root is {self.read_outcome()}")

    def deploy(self, *handlers: Any) -> None:
        self.note("deploy")
        self._cluster.deploy(*handlers)
        self._deployed_at = self._cluster.now

    def _deploy_badly(self, change: Change) -> None:
        self._deploy_workflows(self.load(change))

    def _deploy_workflows(self, release: ModuleType) -> None:
        self.deploy(*[getattr(release, workflow.name) for workflow in self.program.workflows])

    def _roll_back(self) -> None:
        self._releases.append(self._releases[0])
        self._deploy_workflows(self._releases[0])
        for info in list(self._cluster.tasks()):
            is_own = info.handler.startswith(f"{self.name}.")
            if is_own and info.reason == "diverged" and info.state in ("held", "scheduled"):
                with contextlib.suppress(quorate.ConflictError):  # A scheduled one may have continued by itself.
                    self._cluster.ready(info.id)

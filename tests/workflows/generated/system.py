"""Run a program and its neighbours on a simulated cluster, and inject its faults.

Invariant: this module uses only the public API, so that it does not depend on how workflows are implemented.
"""

import contextlib
import functools
import math
from collections.abc import Iterator, Sequence
from random import Random

from quorate.testing import Cluster
from tests.workflows.generated.application import MINUTE, Action, Application, queued_child
from tests.workflows.generated.features import Feature
from tests.workflows.generated.hostile import HostileWorkflows
from tests.workflows.generated.observation import Prediction
from tests.workflows.generated.program import HOUR, Crash, Hostile, Program, Upgrade

DOWNTIME_S = 1
EVICTION_DELAYS_S = (0.01, 0.04, 0.15, 40 * MINUTE)
"""The limits of the random delays between a progress and the evictions that it causes."""


class System:
    """One run of a program. `predictions` has one item for the program, followed by one for each neighbour."""

    def __init__(self, program: Program, predictions: Sequence[Prediction]) -> None:
        self.cluster = Cluster(program.cluster_seed, peers=program.peers)
        self.has_crashes = program.has_crashes
        self.applications = [
            Application(f"neighbour{number}" if number else "generated", each, prediction, self)
            for number, (each, prediction) in enumerate(zip([program, *program.neighbours], predictions, strict=True))
        ]
        self.hostile = HostileWorkflows(self.cluster, self._crash)
        self._program = program
        self._main = self.applications[0]
        upgrades = [program.deploy] if isinstance(program.deploy, Upgrade) else []
        self._surprises: list[Crash | Upgrade] = sorted([*program.crashes, *upgrades], key=lambda each: each.progress)
        self._random = Random(program.cluster_seed)
        self._evictions_at: list[float] = []
        self._planned_progress = -1 if program.eviction_probability else math.inf
        """The progress of all programs up to which evictions have been drawn."""

    def run(self) -> None:
        with self.running():
            started_at = self.cluster.now
            for at_s, action in sorted(self._list_actions(), key=lambda pair: pair[0]):
                self.wait(started_at + at_s - self.cluster.now)
                action()

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """Start the cluster, and submit the programs."""
        program, cluster = self._program, self.cluster
        with contextlib.ExitStack() as stack:
            for application in self.applications:
                stack.enter_context(application.modules)
            stack.enter_context(cluster)
            cluster.force_replays = program.forces_replays
            cluster.latency = 0.001, 0.01
            hostile = self.hostile.declare([each.misconduct for each in program.hostiles])
            cluster.register(*[each.load() for each in self.applications], *hostile, queued_child)
            for application in self.applications:
                application.submit()
                if program.neighbours:
                    application.features.add("neighbour")
            yield

    def _list_actions(self) -> Iterator[Action]:
        for each in self._program.hostiles:
            yield each.hour * HOUR, functools.partial(self._start_hostile, each)
            yield (each.hour + 0.75) * HOUR, self.hostile.check
        for application in self.applications:
            yield from application.list_actions()

    def _start_hostile(self, hostile: Hostile) -> None:
        self._note("hostile neighbour")
        self.hostile.submit(hostile.misconduct)

    def _note(self, feature: Feature) -> None:
        for application in self.applications:
            application.note(feature)

    def wait(self, seconds: float, *, until_progress: bool = False) -> None:
        """Advance the time, and inject the faults that become due."""
        ends_at = self.cluster.now + seconds
        progress_max = self._count_progress() if until_progress else math.inf

        def must_stop() -> bool:
            return self._is_fault_due() or self._count_progress() > progress_max

        while ends_at - self.cluster.now > 0.001 and self._count_progress() <= progress_max:
            self._evict_if_due()
            with contextlib.suppress(TimeoutError):
                self.cluster.run_until(must_stop, min([ends_at, *self._evictions_at]) - self.cluster.now)
            if self._is_surprise_due():
                self._inject(self._surprises.pop(0))

    def _is_surprise_due(self) -> bool:
        return bool(self._surprises) and self._main.outside.progress >= self._surprises[0].progress

    def _is_fault_due(self) -> bool:
        return self._is_surprise_due() or self._count_progress() > self._planned_progress

    def _count_progress(self) -> int:
        return sum([application.outside.progress for application in self.applications])

    def _evict_if_due(self) -> None:
        """Draw the times of the evictions for any new progress, and carry out those that are due."""
        now = self.cluster.now
        if (progress := self._count_progress()) > self._planned_progress:
            self._planned_progress = progress
            if self._random.random() < self._program.eviction_probability:
                delays_s: Sequence[float] = EVICTION_DELAYS_S
                if any(at > now + 1 for at in self._evictions_at):  # Each late eviction interrupts the idle time.
                    delays_s = EVICTION_DELAYS_S[:-1]
                self._evictions_at += [now + self._random.uniform(0, limit_s) for limit_s in delays_s]
        later = [at for at in self._evictions_at if at > now + 0.001]
        if later != self._evictions_at:
            self._evictions_at = later
            self.cluster.evict_workflows()

    def _inject(self, surprise: Crash | Upgrade) -> None:
        cluster = self.cluster
        cluster.run(surprise.delay_ms / 1000)
        if isinstance(surprise, Upgrade):
            self._main.deploy(self._main.load(surprise.change))
            return
        cluster.heal()  # The peer of an earlier crash may still be down.
        self._crash(cluster.peers[surprise.peer % len(cluster.peers)], loses_power=surprise.loses_power)

    def _crash(self, peer: str, *, loses_power: bool = False) -> None:
        self._note("crash")
        (self.cluster.lose_power if loses_power else self.cluster.kill)(peer, for_s=DOWNTIME_S)

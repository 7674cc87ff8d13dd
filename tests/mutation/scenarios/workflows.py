"""Scenarios that run workflows across an upgrade."""

from collections.abc import Iterator
from contextlib import contextmanager
from types import SimpleNamespace

from msgspec.structs import replace

import quorate
from quorate.consensus.protocol.levels import OLDEST
from quorate.netsim.world.workflows import WHOLE_JOURNAL_BYTES
from quorate.node.workflows import run
from quorate.scheduling.model.journal import Started
from quorate.scheduling.model.task import TaskId
from quorate.testing import Cluster
from tests.mutation.patch import Patch
from tests.mutation.scenarios.harness import SETUP, ReplyRecorder, require
from tests.mutation.scenarios.upgrades import TRIAL_LEVEL

VERSION_CHECK = "runtime_version"
SLEEP_S = 60


@quorate.workflow("scenarios.sleep")
def _sleep() -> None:
    quorate.sleep(SLEEP_S)


@contextmanager
def _upgradable_cluster() -> Iterator[tuple[Cluster, SimpleNamespace]]:
    """Yield a cluster that can install a release with `TRIAL_LEVEL`, and the levels that its workers know."""
    worker_levels = SimpleNamespace(NEWEST=OLDEST)
    with Patch() as patch, Cluster(152, peers=1) as cluster:
        patch.setattr(run, "levels", worker_levels)
        world, settings_of = cluster._world, cluster._world.settings_of
        world.settings_of = lambda peer: replace(
            settings_of(peer), levels=(OLDEST, world.hosts[peer].release), auto_raise_level=False
        )
        cluster.register(_sleep)
        cluster.run(1)
        yield cluster, worker_levels
        cluster.check()


def _install(cluster: Cluster, worker_levels: SimpleNamespace, release: int) -> None:
    worker_levels.NEWEST = release
    cluster._world.install("a", release)
    cluster.restart("a")


def _start_sleeping(cluster: Cluster) -> quorate.Handle[None]:
    handle = _sleep.submit()
    cluster.run_until(lambda: cluster.info(handle.id).state == "scheduled")
    return handle


def _require_version(cluster: Cluster, task: str, expected: int) -> None:
    journal = cluster._world.hosts["a"].live_peer.machine.workflows.read(TaskId(task), 0, WHOLE_JOURNAL_BYTES)
    found = [entry.event.runtime for entry in journal.entries if isinstance(entry.event, Started)]
    require(found == [expected], VERSION_CHECK, f"the journal has the runtime versions {found}, expected {expected}")


def workflow_sleeps_through_rollback() -> None:
    """Start a workflow after an upgrade, and roll back before the feature level rises. The workflow must finish."""
    with _upgradable_cluster() as (cluster, worker_levels):
        _install(cluster, worker_levels, TRIAL_LEVEL)
        handle = _start_sleeping(cluster)
        _install(cluster, worker_levels, OLDEST)
        cluster.run(SLEEP_S + 5)
        info = cluster.info(handle.id)
        require(info.state == "succeeded", VERSION_CHECK, f"the workflow is {info.state} ({info.reason})")


def feature_level_rises_between_two_workflows() -> None:
    """Give each journal the level at which it began. A worker of the previous release must continue only the first."""
    with _upgradable_cluster() as (cluster, worker_levels):
        _install(cluster, worker_levels, TRIAL_LEVEL)
        older = _start_sleeping(cluster)
        peer, reply = cluster._world.hosts["a"].live_peer, ReplyRecorder()
        peer.upgrades.raise_level(TRIAL_LEVEL, peer.now() + 5.0, reply)
        cluster._world.wake("a")
        cluster.run_until(reply.answered)
        require(reply.done, SETUP, f"raising the level returned {reply.outcome}")
        newer = _start_sleeping(cluster)
        _require_version(cluster, older.id, OLDEST)
        _require_version(cluster, newer.id, TRIAL_LEVEL)

        worker_levels.NEWEST = OLDEST
        cluster.run(SLEEP_S + 5)
        first, second = cluster.info(older.id), cluster.info(newer.id)
        require(first.state == "succeeded", VERSION_CHECK, f"the older workflow is {first.state} ({first.reason})")
        require(second.reason == "diverged", VERSION_CHECK, f"the newer workflow is {second.state}, and not held")

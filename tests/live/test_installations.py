"""Real peers whose installation of Quorate is replaced, either while they run or between two starts."""

import os
import re
import shutil
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

import quorate
from tests.live.processes import ROOT, LiveCluster
from tests.polling import eventually

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

PATIENCE_S = 120.0
APPLICATION = """
import os, quorate

go = quorate.Signal("go")

@quorate.task("app.pid")
def pid(value=None):
    return os.getpid()

@quorate.task("app.alone", isolation="process")
def alone():
    return "done"

@quorate.workflow("app.wait")
def wait():
    pid(4711)
    go.get()
    return "done"
"""


class Site:
    """One peer that runs from a copy of the package. Its workers are new interpreters, which see a new installation."""

    def __init__(self, directory: Path) -> None:
        self.tree = directory / "installed"
        shutil.copytree(ROOT / "quorate", self.tree / "quorate", ignore=shutil.ignore_patterns("*.pyc.*"))
        (directory / "app.py").write_text(APPLICATION)
        self.cluster = LiveCluster(directory, "a", "modules: [app]\nworkers: {start_method: spawn}\n")
        self.client = quorate.Client(self.cluster.url("a"), timeout=PATIENCE_S)

    def install(self, module: str, addition: str = "") -> None:
        """Install the original code of a module, followed by `addition`."""
        staged = self.tree / "staged"
        staged.write_bytes((ROOT / "quorate" / module).read_bytes() + addition.encode())
        staged.replace(self.tree / "quorate" / module)

    def start(self) -> None:
        self.cluster.start_from(self.tree, "a")
        self.cluster.wait_until_ready()

    def stop(self) -> None:
        self.cluster.signal("a", signal.SIGTERM)
        assert self.cluster.wait_for_exit("a", PATIENCE_S) == 0

    def start_workflow(self) -> quorate.Handle[str]:
        handle = self.client.submit("app.wait")
        eventually(lambda: "signal go" in str(handle.info().workflow), PATIENCE_S, "the workflow waits")
        return handle

    def wait_until_unready(self, reason: str) -> None:
        def is_unready() -> bool:
            status, report = self.cluster.request("a", "GET", "/readyz?verbose")
            return status == 503 and reason in str(report)

        eventually(is_unready, PATIENCE_S, f"the peer reports {reason!r}")

    def read_data(self) -> dict[Path, bytes]:
        return {path: path.read_bytes() for path in (self.cluster.directory / "data").rglob("*") if path.is_file()}


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    site = Site(tmp_path)
    try:
        with site.client:
            yield site
    finally:
        site.cluster.stop()


def test_peer_claims_nothing_until_it_is_restarted_on_the_build_of_its_workers(site: Site) -> None:
    site.start()
    workflow = site.start_workflow()
    worker, attempt = site.client.run("app.pid"), workflow.info().attempt
    site.install("node/workers/protocol/messages.py", "_HEADER_BYTES = 8\n")
    os.kill(worker, signal.SIGKILL)
    site.wait_until_unready("has been installed over it; restart the peer")
    workflow.signal("go")
    isolated = site.client.submit("app.alone")
    failures = site.cluster.log("a").count("worker_start_failed")
    eventually(lambda: site.cluster.log("a").count("worker_start_failed") > failures, PATIENCE_S, "it has tried again")
    assert (workflow.info().attempt, isolated.info().attempt) == (attempt, 0)
    site.stop()
    site.start()
    assert workflow.result(PATIENCE_S) == isolated.result(PATIENCE_S) == "done"


def test_build_that_cannot_read_the_history_changes_no_file_and_can_be_rolled_back(site: Site) -> None:
    site.start()
    task = site.client.options(key="order").submit("app.pid")
    result = task.result(PATIENCE_S)
    site.stop()
    before = site.read_data()
    site.install("node/history/database.py", "checksum_of = lambda record: xxh3_64_intdigest(record) & 0xFFFFFFFF\n")
    site.cluster.start_from(site.tree, "a")
    assert site.cluster.wait_for_exit("a", PATIENCE_S) != 0
    assert "it cannot read the task history" in site.cluster.log("a")
    assert site.read_data() == before
    site.install("node/history/database.py")
    site.start()
    repeated = site.client.options(key="order").submit("app.pid")
    assert (repeated.id, repeated.result(PATIENCE_S)) == (task.id, result)


@pytest.mark.parametrize(
    ("addition", "reason"),
    [("# patched\n", "has been installed over it"), ("import not_installed\n", "before it had imported Quorate")],
)
def test_isolated_worker_of_another_installation_makes_the_peer_unready(site: Site, addition: str, reason: str) -> None:
    site.start()
    site.install("node/workers/process/runner.py", addition)
    handle = site.client.options(retry=quorate.Retry(max=0)).submit("app.alone")
    site.wait_until_unready(reason)
    site.install("node/workers/process/runner.py")
    assert handle.result(PATIENCE_S) == "done"
    site.cluster.wait_until_ready()


def test_release_with_another_encoding_does_not_start_and_changes_no_file(site: Site) -> None:
    site.start()
    workflow = site.start_workflow()
    site.stop()
    before = site.read_data()
    site.install("conversion/extensions.py", "def _sort_sets(value, data): pass\n")
    site.cluster.start_from(site.tree, "a")
    assert site.cluster.wait_for_exit("a", PATIENCE_S) != 0
    assert re.search(r"have changed: encoding of pydantic.*\. Roll back to Quorate", site.cluster.log("a"), re.DOTALL)
    assert site.read_data() == before
    site.install("conversion/extensions.py")
    site.start()
    workflow.signal("go")
    assert workflow.result(PATIENCE_S) == "done"


def test_peer_runs_no_tasks_until_its_self_test_can_run(site: Site, tmp_path: Path) -> None:
    site.start()
    site.stop()
    record, obstacle = tmp_path / "data" / "a" / "installation", tmp_path / "obstacle"
    recorded = record.read_text()
    obstacle.touch()
    site.install("selftest/__init__.py", f"import os\nif os.path.exists({str(obstacle)!r}): raise MemoryError\n")
    site.cluster.start_from(site.tree, "a")
    site.wait_until_unready("cannot check this installation: it ended with code 1 (MemoryError)")
    handle = site.client.submit("app.pid")
    assert (handle.info().state, record.read_text()) == ("ready", recorded)
    obstacle.unlink()
    handle.result(PATIENCE_S)
    eventually(lambda: record.read_text() != recorded, PATIENCE_S, "the installation is recorded")


@pytest.mark.parametrize("has_waited_alone", [False, True])
def test_new_peer_with_another_encoding_stops_when_it_meets_the_cluster(
    site: Site, tmp_path: Path, has_waited_alone: bool
) -> None:
    site.cluster = cluster = LiveCluster(tmp_path, "ab")
    site.install("conversion/extensions.py", "def _sort_sets(value, data): pass\n")
    if has_waited_alone:
        cluster.start_from(site.tree, "a")
        eventually(lambda: cluster.request("a", "GET", "/readyz")[0] == 503, PATIENCE_S, "a waits for b")
        site.stop()
    cluster.start("b")
    cluster.start_from(site.tree, "a")
    assert cluster.wait_for_exit("a", PATIENCE_S) != 0
    assert "have changed: encoding of pydantic" in cluster.log("a")
    site.install("conversion/extensions.py", "# corrected\n")
    site.start()


def test_running_peer_does_not_pause_for_a_self_test_when_another_is_upgraded(site: Site, tmp_path: Path) -> None:
    site.cluster = cluster = LiveCluster(tmp_path, "ab")
    with cluster.running():
        eventually(lambda: "serving" in cluster.log("b"), PATIENCE_S, "b has started")
        record = tmp_path / "data" / "b" / "installation"
        written_at = record.stat().st_mtime_ns
        site.stop()
        site.install("conversion/extensions.py", "# upgraded\n")
        site.start()
        assert record.stat().st_mtime_ns == written_at


def test_rollback_releases_a_workflow_that_an_undetected_change_has_held(site: Site) -> None:
    site.install("consensus/fsm/workflows/runs.py", "DIVERGENCE_PATIENCE_MS = 0\n")
    site.start()
    workflow = site.start_workflow()
    site.stop()
    change = "_digest = lambda data, digest=_digest: digest(0 if data == 4711 else data)\n"
    site.install("scheduling/workflows/arguments.py", change)
    site.start()
    eventually(lambda: "installation_changed" in site.cluster.log("a"), PATIENCE_S, "the upgrade is recorded")
    assert "self_test_started" in site.cluster.log("a")
    workflow.signal("go")
    eventually(lambda: workflow.info().state == "held", PATIENCE_S, "the workflow is held")
    site.stop()
    site.install("scheduling/workflows/arguments.py")
    site.start()
    assert workflow.result(PATIENCE_S) == "done"
    assert len(list(site.client.tasks(handler="app.pid"))) == 1

"""Disk errors, full disks, data loss and freezes on one peer are reported clearly and do not affect the others."""

import os
import resource
import shutil
import signal
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.request import urlopen

import pytest

from tests.live.processes import LiveCluster
from tests.node.history.test_repair import change_entry, damage_page, erase
from tests.polling import eventually

pytestmark = pytest.mark.slow

EXIT_FATAL = 70
MIB = 1024 * 1024

BREAKING_HANDLER = """
import os, pathlib, threading
import quorate

@quorate.task("disk.here")
def here(): return True

if "BROKEN_FLAG" in os.environ:
    @quorate.task("disk.fail")
    def fail_from_now_on():
        pathlib.Path(os.environ["BROKEN_FLAG"]).touch()
        threading.Event().wait()
"""

BREAKABLE_DISK = """
# Make every flush fail with EIO once the `disk.fail` task has run.
import errno, os
from quorate.node.disk.directory import AioFsync
from quorate.node.disk import writer

def breakable(function):
    def call(*args, **options):
        if os.path.exists(os.environ["BROKEN_FLAG"]):
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        return function(*args, **options)
    return call

AioFsync.open = classmethod(lambda cls: None)
writer.flush_file = breakable(writer.flush_file)
"""

HANGING_DISK = """
# Block every flush while the file HUNG_FLAG exists.
import os, time
from quorate.node.disk.directory import AioFsync
from quorate.node.disk import writer

def hanging(function):
    def call(*args, **options):
        while os.path.exists(os.environ["HUNG_FLAG"]):
            time.sleep(0.02)
        return function(*args, **options)
    return call

AioFsync.open = classmethod(lambda cls: None)
writer.flush_file = hanging(writer.flush_file)
"""

SHORT_LIVED_TOMBSTONES = """
from quorate.consensus.fsm.history import tombstones
tombstones.TOMBSTONE_MS = tombstones.MIN_TOMBSTONE_MS = 0
"""

WRONG_HASH = """
from quorate.consensus.fsm import StateMachine
StateMachine.state_hash = property(lambda _: bytes(16))
"""


def assert_other_peers_serve(cluster: LiveCluster, without: str) -> None:
    for peer in cluster.ids:
        if peer != without:
            task = eventually(lambda peer=peer: try_submit(cluster, peer), 30.0, f"{peer} accepts")  # type: ignore[misc]
            assert cluster.wait_for_task(peer, task)["state"] == "succeeded"


def write_to_broken_disk(cluster: LiveCluster, flag: Path) -> None:
    """Wait for the disk to break and then append an entry, because an idle peer does not notice a failed disk."""
    eventually(flag.exists, 60.0, "the disk is broken")
    try_submit(cluster, "a")


def try_submit(cluster: LiveCluster, peer: str) -> Any:
    status, response = cluster.request(peer, "POST", "/v1/tasks", {"handler": "builtin.noop"})
    return response["id"] if status == 201 else None


def test_fsync_error_stops_only_the_affected_peer(tmp_path: Path) -> None:
    """The test submits a task that only one peer can run, and that peer stops because of an fsync error.

    Until the peer restarts, the task must wait with the reason `no_suitable_peer`.
    """
    cluster = LiveCluster(tmp_path, more="modules: [breakable]\n")
    (tmp_path / "breakable.py").write_text(BREAKING_HANDLER)
    flag = tmp_path / "broken"
    try:
        cluster.start("a", "c")
        cluster.start_patched("b", BREAKABLE_DISK, env={"BROKEN_FLAG": str(flag)})
        cluster.wait_until_ready()
        task = cluster.submit("a", "disk.fail")
        write_to_broken_disk(cluster, flag)
        assert cluster.wait_for_exit("b") == EXIT_FATAL
        log = cluster.log("b")
        assert "disk_failed" in log
        assert "Input/output error" in log
        assert "Traceback" not in log
        assert_other_peers_serve(cluster, without="b")
        eventually(
            lambda: cluster.task("c", task)["reason"] == "no_suitable_peer", 30.0, "the task waits for a suitable peer"
        )
        assert "disk.fail" in str(cluster.request("c", "GET", f"/v1/tasks/{task}/why"))
        flag.unlink()
        cluster.start_patched("b", BREAKABLE_DISK, env={"BROKEN_FLAG": str(flag)})
        write_to_broken_disk(cluster, flag)  # The task ran again.
        assert cluster.wait_for_exit("b") == EXIT_FATAL
        cluster.start("b")
        cluster.wait_until_ready("b")
    finally:
        cluster.stop()


def test_leader_with_hung_disk_steps_down_and_recovers_with_its_disk(tmp_path: Path) -> None:
    cluster = LiveCluster(tmp_path)
    try:
        for peer in cluster.ids:
            cluster.start_patched(peer, HANGING_DISK, env={"HUNG_FLAG": str(tmp_path / f"hung-{peer}")})
        cluster.wait_until_ready()
        for stops in (False, True):
            hung = str(eventually(cluster.leader, 10.0, "there is a leader"))
            flag = tmp_path / f"hung-{hung}"
            flag.touch()
            cluster.submit(next(peer for peer in cluster.ids if peer != hung), "builtin.noop")
            assert cluster.leader() != hung
            assert b"[-]flush failed" in cluster.request(hung, "GET", "/readyz")[1]
            assert "disk_hung" in str(cluster.request(hung, "GET", "/v1/health")[1])
            for method, body in (("POST", {"handler": "builtin.noop"}), ("GET", None)):
                status, problem = cluster.request(hung, method, "/v1/tasks", body)
                assert (status, problem["title"]) == (503, "Disk hung")
            if stops:
                cluster.signal(hung, signal.SIGTERM)
                assert cluster.wait_for_exit(hung) == 0
            else:
                flag.unlink()
                cluster.wait_until_ready()
    finally:
        cluster.stop()


def test_full_disk_stops_peer_without_losing_acknowledged_tasks(
    cluster: LiveCluster,
) -> None:
    process = cluster.processes["b"]
    resource.prlimit(process.pid, resource.RLIMIT_FSIZE, (256 * 1024, resource.RLIM_INFINITY))
    tasks = []

    def ended() -> bool:
        status, response = cluster.request(
            "a", "POST", "/v1/tasks", {"handler": "builtin.echo", "args": {"x": "y" * 20_000}}
        )
        if status == 201:
            tasks.append(response["id"])
        return process.poll() is not None

    eventually(ended, 60.0, "peer b exits")
    assert process.returncode == EXIT_FATAL
    assert_other_peers_serve(cluster, without="b")
    cluster.start("b")
    cluster.wait_until_ready("b")
    assert tasks
    assert {response.get("state") for response in cluster.wait_for_tasks("b", tasks).values()} == {"succeeded"}


@pytest.fixture
def filling_disk(tmp_path: Path) -> Iterator[Path]:
    """Provide the path of a file that the test uses to consume 512 MiB of disk space."""
    ballast = tmp_path / "ballast"
    if shutil.disk_usage(tmp_path).free < 2_048 * MIB:
        pytest.skip("2 GiB of free disk are needed")
    yield ballast
    ballast.unlink(missing_ok=True)


def test_low_disk_space_rejects_submissions_until_space_is_freed(tmp_path: Path, filling_disk: Path) -> None:
    minimum = shutil.disk_usage(tmp_path).free - 256 * MIB
    cluster = LiveCluster(tmp_path, "a", more=f"limits: {{free_disk_bytes: {minimum}}}\n")
    cluster.start()
    try:
        cluster.wait_until_ready()
        running = cluster.submit("a", "builtin.sleep", args={"seconds": 4})
        with filling_disk.open("wb") as ballast:
            os.posix_fallocate(ballast.fileno(), 0, 512 * MIB)
        status, response = eventually(lambda: submission_rejection(cluster), 10.0, "submissions are refused")
        assert status == 503
        assert response["outcome"] == "refused"
        assert "disk" in response["detail"]
        assert not cluster.is_ready("a")
        assert cluster.wait_for_task("a", running)["state"] == "succeeded"
        eventually(lambda: "neither accepts nor starts tasks" in cluster.log("a"), 10.0, "the peer says why it idles")
        filling_disk.unlink()
        eventually(lambda: try_submit(cluster, "a"), 10.0, "accepted again")
        eventually(lambda: "disk_space_recovered" in cluster.log("a"), 10.0, "the peer logs the recovery")
        assert cluster.is_ready("a")
    finally:
        cluster.stop()


def submission_rejection(cluster: LiveCluster) -> Any:
    status, response = cluster.request("a", "POST", "/v1/tasks", {"handler": "builtin.noop"})
    return (status, response) if status != 201 else None


def test_wiped_peer_catches_up_and_frozen_peer_does_not_block_others(cluster: LiveCluster) -> None:
    task = cluster.submit("a", "builtin.echo", args={"x": 1})
    cluster.wait_for_task("a", task)
    cluster.kill("a")
    (cluster.directory / "data" / "a").rename(cluster.directory / "data" / "a.old")
    cluster.start("a")
    cluster.wait_until_ready("a")
    assert cluster.task("a", task)["result"] == {"x": 1}

    frozen = next(peer for peer in cluster.ids if peer != cluster.leader())
    cluster.signal(frozen, signal.SIGSTOP)
    try:
        assert_other_peers_serve(cluster, without=frozen)
    finally:
        cluster.signal(frozen, signal.SIGCONT)
    eventually(lambda: cluster.is_ready(frozen), 30.0, "the resumed peer is ready again")


def test_peer_that_restarts_without_a_quorum_keeps_pauses_and_stale_reads(cluster: LiveCluster) -> None:
    assert cluster.request("a", "PUT", "/v1/kv/till", 7)[0] in (200, 201)
    held = cluster.submit("a", "builtin.echo", held=True)
    assert cluster.request("a", "POST", "/v1/pauses", {"kind": "queue", "name": "default/stopped"})[0] == 200
    cluster.kill("a", "b", "c")
    cluster.start("a")
    eventually(lambda: cluster.request("a", "GET", "/livez")[0] == 200, 30.0, "the peer listens")
    assert cluster.request("a", "GET", "/v1/kv/till?consistency=stale")[1]["value"] == 7
    assert cluster.request("a", "GET", f"/v1/tasks/{held}?consistency=stale")[1]["state"] == "held"
    with pytest.raises(HTTPError) as missing:
        urlopen(f"{cluster.url('a')}/v1/kv/missing?consistency=stale")
    with missing.value as response:
        assert response.code == 404
        assert 0 < float(response.headers["Quorate-Stale-Seconds"]) < 60

    def offline_results(queue: str) -> Callable[[], Any]:
        body = {"handler": "builtin.echo", "queue": queue, "partition": {"island": "run"}}
        status, entry = cluster.request("a", "POST", "/v1/tasks?accept=local", body)
        assert status == 202, entry
        return lambda: cluster.request("a", "GET", f"/v1/outbox/{entry['number']}")[1].get("offline_results")

    eventually(lambda: cluster.view("a")["island"], 30.0, "the peer is in island mode")
    paused, later = offline_results("stopped"), offline_results("open")
    eventually(later, 30.0, "the task in the other queue has run")
    assert not paused()


@pytest.mark.parametrize("tree", ["ended_by_id", "ended_by_key", "ended"])
def test_damaged_history_is_repaired_without_breaking_idempotency(tmp_path: Path, tree: str) -> None:
    cluster = LiveCluster(tmp_path)
    requests = [{"handler": "builtin.noop", "key": f"key-{number:05d}"} for number in range(600)]
    try:
        for peer in cluster.ids:
            cluster.start_patched(peer, SHORT_LIVED_TOMBSTONES)
        cluster.wait_until_ready()

        def submit_all(peer: str) -> list[str]:
            status, response = cluster.request(peer, "POST", "/v1/tasks", {"tasks": requests})
            assert status in (200, 201), response
            return [task["id"] for task in response["tasks"]]

        tasks = submit_all("a")
        cluster.wait_for_tasks("c", tasks)
        cluster.signal("c", signal.SIGTERM)
        cluster.wait_for_exit("c")
        damage_page(tmp_path / "data/c/history.sqlite", tree, erase if tree == "ended" else change_entry)
        cluster.start_patched("c", SHORT_LIVED_TOMBSTONES)
        cluster.wait_until_ready("c")
        assert submit_all("c") == tasks
        assert {task.get("state") for task in cluster.wait_for_tasks("c", tasks).values()} == {"succeeded"}
        assert "history_corrupt" in cluster.log("c")
        health = str(cluster.request("c", "GET", "/v1/health")[1])
        assert ("damaged_file_kept" in cluster.log("c")) == ("files_damaged" in health) == (tree == "ended")
    finally:
        cluster.stop()


def test_peer_with_diverged_state_is_quarantined_and_recovers_after_its_data_is_wiped(tmp_path: Path) -> None:
    cluster = LiveCluster(tmp_path)
    try:
        cluster.start("a")
        cluster.start("b")
        cluster.start_patched("c", WRONG_HASH)
        cluster.wait_until_ready("a", "b")
        eventually(
            lambda: try_submit(cluster, "a") and "state_diverged" in cluster.log("c"),
            60.0,
            "peer c logs the divergence",
        )
        assert not cluster.is_ready("c")
        assert_other_peers_serve(cluster, without="c")
        assert [cluster.log(peer).count("state_diverged") for peer in "abc"] == [0, 0, 1]
        cluster.kill("c")
        (cluster.directory / "data" / "c").rename(cluster.directory / "data" / "c.old")
        cluster.start("c")
        cluster.wait_until_ready("c")
    finally:
        cluster.stop()

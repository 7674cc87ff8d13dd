"""Reloads of a real worker pool. tests/live/test_reload.py has those of whole peers."""

import asyncio
import math
import os
import signal
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import psutil
import pytest

from quorate.node import reloader as reloader_module
from quorate.node.installation import InstallationCheck
from quorate.node.reloader import STOPPING, Reloader
from quorate.node.system.import_path import CodeLocator
from quorate.node.workers.pool import pool, processes
from tests.node.workers.harness import PoolHarness, is_alive, pool_harness, unstarted, value_of

pytestmark = pytest.mark.slow

APPLICATION = """
import os, pathlib, time, quorate

def wait_for(path):
    while not os.path.exists(path):
        time.sleep(0.01)

@quorate.task("app.version")
def version(path="/"):
    wait_for(path)
    return {version}

@quorate.task("app.alone", isolation="process")
def alone():
    return {version}

{more}
"""
HANGING = "pathlib.Path(__file__).with_name('importing').touch(); time.sleep(3600)"


class Site:
    harness: PoolHarness
    reloader: Reloader

    def __init__(self, directory: Path) -> None:
        self.directory = directory

    def install(self, version: int, more: str = "") -> None:
        (self.directory / "staged").write_text(APPLICATION.format(version=version, more=more))
        (self.directory / "staged").replace(self.directory / "reloaded.py")

    async def deploy(self, version: int, more: str = "", timeout_s: float = 60.0) -> str:
        self.install(version, more)
        return await self.reloader.request(timeout_s)

    async def run(self, handler: str = "app.version") -> Any:
        return value_of(await self.harness.run(handler))

    @asynccontextmanager
    async def serve(self, **settings: Any) -> AsyncIterator[PoolHarness]:
        async with pool_harness(processes=True, modules=("reloaded",), **settings) as self.harness:
            locator = CodeLocator(self.directory)
            self.reloader = Reloader(self.harness.pool, locator, InstallationCheck(self.directory), lambda: True)
            yield self.harness


@pytest.fixture
def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Site:
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setenv("PYTHONDONTWRITEBYTECODE", "1")
    return Site(tmp_path)


def list_processes(pid: int) -> list[int]:
    """Return a forked worker, its reaper, the fork server and the server's reaper."""
    return [pid, *[parent.pid for parent in psutil.Process(pid).parents()[:3]]]


@pytest.mark.fast
async def test_only_running_attempts_stay_on_the_old_code_and_old_generations_are_bounded(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(reloader_module, "MAX_OLD_GENERATIONS", 1)
    monkeypatch.setattr(pool, "NO_PROGRESS_S", math.inf)
    site.install(1, "@quorate.task('app.removed')\ndef removed(): ...")
    async with site.serve(max_threads=1) as harness:
        assert await site.run() == 1
        running = harness.start_gated(handler="app.version")
        await harness.wait_until_started(running)
        waiting = harness.start("app.version")
        old_processes = list_processes(harness.pid_of(running))

        assert await site.deploy(2) == ""
        assert await harness.outcome(waiting) == await harness.run("app.removed") == unstarted("reloaded")
        assert "are still running tasks" in await site.deploy(3, timeout_s=0.1)

        harness.open_gates()
        assert value_of(await harness.outcome(running)) == 1
        assert await site.run() == await site.run("app.alone") == 2
        await harness.wait_until(lambda: not harness.pool.supervisor.old_generations, "the old generation has ended")
        assert not any(map(is_alive, old_processes))
        assert not any(harness.pool.supervisor.restarts.values())


async def test_old_code_keeps_serving_after_each_kind_of_failure(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    site.install(1)
    async with site.serve() as harness:
        children = set(psutil.Process().children())
        assert "hook <lambda> failed: ZeroDivisionError" in await site.deploy(2, "quorate.on_worker_start(lambda: 1/0)")
        assert "exit code 3 while it was importing the module 'reloaded'" in await site.deploy(2, "os._exit(3)")
        assert "was still" in await site.deploy(2, HANGING, timeout_s=0.2)
        with monkeypatch.context() as patch:
            patch.setattr(processes, "BUILD", "0.0.1")
            assert "installed over it; restart the peer" in await site.deploy(2)
        await harness.wait_until(lambda: set(psutil.Process().children()) <= children, "the new processes have ended")
        assert (harness.pool.problem, any(harness.pool.supervisor.restarts.values())) == ("", False)

        (metadata := site.directory / "cronsim-99.dist-info").mkdir()
        (metadata / "METADATA").write_text("Name: cronsim\nVersion: 99\n")
        os.utime(site.directory, (0, 0))  # The listing of a directory is cached until its time changes.
        assert " to 99, " in await site.deploy(2, "1 / 0")

        (worker,) = harness.workers
        os.kill(worker.pid, signal.SIGKILL)
        await harness.wait_until(lambda: worker.has_exited, "the worker has died")
        assert await site.run() == await site.run("app.alone") == 1

        monkeypatch.setattr(InstallationCheck, "find_library_change", lambda *_: "")
        (site.directory / "importing").unlink(missing_ok=True)
        site.install(2, HANGING)
        reload = site.reloader.request()
        await harness.wait_until((site.directory / "importing").exists, "the import hangs")
        assert await site.run() == 1
        queued = site.reloader.request()
        await harness.pool.drain(0.0)
        assert [await reload, await queued] == [STOPPING, STOPPING]


async def test_requests_during_an_import_share_one_later_import_also_without_forks(site: Site) -> None:
    gate = site.directory / "gate"
    imports = site.directory / "imports"
    record = f"with open({str(imports)!r}, 'a') as file: file.write('x')\nwait_for({str(gate)!r})"
    site.install(1)
    async with site.serve(start_method="spawn") as harness:
        site.install(2, record)
        first = site.reloader.request()
        await harness.wait_until(imports.exists, "the import has begun")
        site.install(3, record)
        later = [site.reloader.request() for _ in range(20)]
        gate.touch()
        assert set(await asyncio.gather(first, *later)) == {""}
        assert (await site.run(), imports.read_text()) == (3, "xx")


async def test_reload_repairs_a_peer_whose_workers_cannot_start(site: Site) -> None:
    site.install(1, HANGING)
    async with site.serve(wait_s=0.0) as harness:
        await harness.wait_until((site.directory / "importing").exists, "the import hangs")
        (hung,) = harness.workers
        assert await site.deploy(2) == ""
        await harness.wait_until(lambda: hung.has_exited, "the old worker has been killed")
        assert (await site.run(), harness.pool.problem) == (2, "")


@pytest.mark.fast
@pytest.mark.parametrize("link", ["current", "live"])
@pytest.mark.parametrize(("prefix", "has_left"), [("releases/1/venv", True), ("{link}/venv", False), ("venv", False)])
def test_links_are_followed_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, link: str, prefix: str, has_left: bool
) -> None:
    old, new = tmp_path / "releases/1", tmp_path / "releases/2"
    old.mkdir(parents=True)
    (tmp_path / link).symlink_to(old)
    monkeypatch.chdir(old)
    monkeypatch.setenv("PWD", "/" if link == "current" else str(tmp_path / link))  # systemd does not set it.
    monkeypatch.setattr(sys, "prefix", str(tmp_path / prefix.format(link=link)))
    with monkeypatch.context() as patch:
        patch.setattr(sys, "path", [str(old), str(tmp_path / link / "lib"), "hook"])
        locator = CodeLocator(old)
        assert not locator.has_left_environment()
        (tmp_path / link).unlink()
        (tmp_path / link).symlink_to(new)
        assert locator.locate() == ([str(new), str(new / "lib"), "hook"], str(new))
        assert locator.has_left_environment() == has_left

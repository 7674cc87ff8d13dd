"""Run the examples of the README, the tutorial and the Celery guide."""

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from quorate.cli.cluster import init
from quorate.node.config import load
from tests.live.processes import ROOT, LiveCluster

EXAMPLE = ROOT / "examples" / "quickstart"
TUTORIAL = "docs/tutorial/quickstart.md"


def code_blocks(page: str, language: str) -> list[str]:
    return re.findall(rf"```(?:{language})\n(.*?)```", (ROOT / page).read_text("utf-8"), re.DOTALL)


def run_script(cluster: LiveCluster, script: str) -> str:
    environment = {
        **os.environ,
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        "QUORATE_ENDPOINTS": ",".join(f"127.0.0.1:{port}" for port in cluster.http_port.values()),
    }
    return subprocess.check_output(
        ["sh", "-ec", script], cwd=cluster.directory, env=environment, text=True, timeout=200
    )


@pytest.fixture
def peers(tmp_path: Path) -> Iterator[LiveCluster]:
    for file in EXAMPLE.glob("*.py"):
        shutil.copy(file, tmp_path)
    (tmp_path / "arithmetic.py").write_text(code_blocks("docs/celery.md", "python")[0])
    cluster = LiveCluster(tmp_path, "abc", "modules: [shop, arithmetic]\n")
    try:
        cluster.start()
        cluster.wait_until_ready()
        yield cluster
    finally:
        cluster.stop()


def test_code_in_documentation_pages_matches_the_example_files() -> None:
    files = [(EXAMPLE / name).read_text("utf-8") for name in ("shop.py", "order.py", "cluster.yaml", "test_shop.py")]
    assert code_blocks(TUTORIAL, "python|yaml") == files
    assert code_blocks("README.md", "python|yaml") == files[:2]
    assert {name: (EXAMPLE / name).read_text("utf-8") for name in init.FILES} == init.FILES
    assert [peer.http and peer.http.port for peer in load(EXAMPLE / "cluster.yaml").peers] == [8101, 8102, 8103]


def test_readme_shows_the_two_commands_and_the_whole_example_on_its_first_screen() -> None:
    screen = "\n".join((EXAMPLE.parents[1] / "README.md").read_text("utf-8").splitlines()[:40])
    assert "$ make demo" in screen
    assert "$ make test" in screen
    assert (EXAMPLE / "shop.py").read_text("utf-8") in screen


@pytest.mark.slow
def test_tutorial_works_before_and_after_a_peer_is_killed(peers: LiveCluster) -> None:
    *before, approve, test = code_blocks(TUTORIAL, "sh")
    output = run_script(peers, "".join([*before, 'echo "$id"']))
    assert "59.97" in output
    peers.kill("a")
    assert "1500" in run_script(peers, f"id={output.split()[-1]}\n{approve}")
    assert "2 passed" in run_script(peers, test)
    assert run_script(peers, "python order.py") == "Decimal('59.97')\n"
    run_script(peers, "mypy --strict shop.py order.py test_shop.py")


@pytest.mark.slow
def test_celery_guide_example_runs(peers: LiveCluster) -> None:
    (peers.directory / "main.py").write_text("".join(code_blocks("docs/celery.md", "python")))
    run_script(peers, "python main.py")

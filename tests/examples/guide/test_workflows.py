"""Run the code blocks of the workflow guides, and check what their text says about them."""

import importlib
import re
import shlex
import subprocess
import sys
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

import quorate
from quorate.cli import main
from quorate.platforms.launcher import QUORATE_COMMAND
from quorate.testing import Cluster, ReplayError, save_journal
from tests.live.processes import ROOT, LiveCluster

GUIDES = ("workflows", "workflow-errors", "workflow-deploys", "workflow-limits", "workflow-patterns")
PAGE = "".join((ROOT / f"docs/guide/{name}.md").read_text("utf-8") for name in GUIDES)
BLOCKS: list[str] = re.findall(r"^```python\n(.*?)^```", PAGE, re.MULTILINE | re.DOTALL)
CRASH_TEST, REPLAY_TEST = [block for block in BLOCKS if "def test_" in block]
DEFINITIONS = [block for block in BLOCKS if "@quorate." in block]
(REFUND,) = [block for block in DEFINITIONS if "def refund(" in block]
SCRIPTS = [block for block in BLOCKS if block not in (CRASH_TEST, REPLAY_TEST, *DEFINITIONS)]
BANK = """
booked, refused = [], set()

def book(action, order, cents, key):
    if action in refused:
        raise PermissionError("the account is frozen")
    booked.append(action)
"""


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    for name, code in {"bank": BANK, "refunds": "\n\n".join(DEFINITIONS), "test_refunds": CRASH_TEST}.items():
        (tmp_path / f"{name}.py").write_text(code, "utf-8")
    return tmp_path


@pytest.fixture
def app(cluster: Cluster, folder: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Any]:
    monkeypatch.syspath_prepend(folder)
    cluster.register(module := importlib.import_module("refunds"))
    yield module
    del sys.modules["refunds"], sys.modules["bank"]


def test_refund_takes_at_most_25_lines() -> None:
    assert len([line for line in REFUND.splitlines() if line]) <= 25


@pytest.mark.parametrize("script", SCRIPTS, ids=lambda script: script.split()[0])
def test_script_runs(cluster: Cluster, app: Any, script: str) -> None:
    exec(script, {**vars(app), "client": cluster})  # noqa: S102


@pytest.mark.slow
@pytest.mark.timeout(300)
def test_crash_test_passes_only_with_the_idempotency_key(folder: Path) -> None:
    def run() -> subprocess.CompletedProcess[str]:
        command = [sys.executable, "-B", "-m", "pytest", "-p", "no:cacheprovider"]
        return subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)

    assert (passed := run()).returncode == 0, passed.stdout
    (folder / "refunds.py").write_text(REFUND.replace("quorate.current().call_id", "quorate.current().uuid()"))
    assert "Crash point" in run().stdout


def test_small_refund_needs_no_approval_and_waits_three_days(cluster: Cluster, app: Any) -> None:
    started = cluster.wall_time
    assert cluster.run(app.refund, "o-1", 500) == 500
    assert (cluster.wall_time - started).days == 3
    assert app.bank.booked == ["reserve", "pay"]


def test_refund_without_approval_is_compensated(cluster: Cluster, app: Any) -> None:
    with pytest.raises(TimeoutError, match="approval"):
        cluster.run(app.refund, "o-1", 25_000)
    assert app.bank.booked == ["reserve", "reverse reserve"]


def test_tasks_and_steps_in_both_kinds_of_body(cluster: Cluster, app: Any) -> None:
    assert cluster.run(app.quote, "ada") == cluster.run(app.quote_slowly, ["tea", "coffee"]) == 900


def test_either_side_can_win_the_race(app: Any) -> None:
    kept, withdrawn = app.offer.submit("tea"), app.offer.submit("tea")
    withdrawn.signal(app.withdrawn, "ada")
    assert quorate.gather([kept, withdrawn]) == ["300 cents", "withdrawn by ada"]


def test_error_has_its_original_class(cluster: Cluster, app: Any) -> None:
    app.bank.refused.add("pay")
    assert cluster.run(app.pay_or_postpone, "o-1") == "postponed"


def test_failed_sale_is_undone_and_can_be_retried(app: Any) -> None:
    app.bank.refused.add("ship")
    handle = app.sell.submit("o-1")
    assert isinstance(handle.exception(), PermissionError)
    assert app.bank.booked == ["charge", "repay"]
    app.bank.refused.clear()
    handle.retry().result()
    assert app.bank.booked[2:] == ["charge", "ship"]


def test_cleanup_runs_once_after_a_cancellation(cluster: Cluster, app: Any) -> None:
    handle = app.hold_funds.submit("o-1")
    cluster.run(timedelta(days=1))
    assert app.bank.booked == ["reserve"]
    handle.cancel()
    assert isinstance(handle.exception(), quorate.TaskCancelledError)
    assert app.bank.booked == ["reserve", "release"]


@pytest.mark.slow
def test_restart_keeps_the_balance_and_shortens_the_journal(cluster: Cluster, app: Any) -> None:
    handle = app.account.submit()
    for cents in [*[1] * 1_100, 0]:
        handle.signal(app.deposit, cents)
    assert handle.result() == 1_100
    assert handle.info().workflow.journal_length < 300


def test_patch_applies_only_to_new_workflows(cluster: Cluster, app: Any) -> None:
    @quorate.workflow("refunds.invoice")
    def before(order: str) -> None:
        app.book("pay", order, 100)
        quorate.sleep(timedelta(days=30))

    cluster.deploy(before)
    old = before.submit("o-1")
    cluster.run(timedelta(days=1))
    cluster.deploy(app.invoice)
    quorate.gather([old, app.invoice.submit("o-2")])
    assert app.bank.booked == ["pay", "reserve", "pay"]


def test_saved_journal_is_a_test(cluster: Cluster, app: Any, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(folder)
    (handle := app.refund.submit("o-1", 500)).result()
    save_journal(cluster, handle.id, "tests/journals")
    exec(REPLAY_TEST, scope := dict[str, Any]())  # noqa: S102
    scope["test_running_refunds_survive_this_code"]()
    monkeypatch.setattr(quorate, "sleep", lambda _duration: None)
    with pytest.raises(ReplayError, match="a timer"):
        scope["test_running_refunds_survive_this_code"]()


@pytest.mark.slow
def test_commands_run_against_a_real_peer(
    folder: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    block, listings, *checks, pattern = re.findall(r"^```sh\n(.*?)^```", PAGE, re.MULTILINE | re.DOTALL)
    with LiveCluster(folder, "a", "modules: [refunds]\n").running() as peer, quorate.Client(peer.url("a")) as client:
        monkeypatch.setenv("QUORATE_ENDPOINTS", peer.url("a"))
        task = ""
        for line in (block + pattern + listings).splitlines():
            task = next((task.id for task in client.tasks(handler="refunds.refund")), "")
            assert main(shlex.split(line.replace(" ID", f" {task}"), comments=True)[1:]) == 0, line
        assert "900" in capsys.readouterr().out
        assert isinstance(client.task(task).exception(60), quorate.TaskCancelledError)
        for line in "".join(checks).splitlines():
            command = [*QUORATE_COMMAND, *shlex.split(line, comments=True)[1:]]
            if "replay" in command:
                subprocess.run(command, cwd=folder, env=peer.environment({}), check=True, timeout=90)


def test_one_deployment_per_service_runs_at_a_time(cluster: Cluster, app: Any) -> None:
    handles = [app.request_deployment(*each) for each in (("web", "v1"), ("web", "v2"), ("api", "v1"))]
    cluster.run(timedelta(minutes=31))
    assert [handle.done() for handle in handles] == [True, False, True]
    assert handles[1].result() == "v2"

"""Run the files, the commands and the changes of the workflow tutorial."""

import runpy
import sys
import textwrap
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from quorate.testing import Cluster, ReplayError, replay_journals, save_journal
from tests.examples.test_quickstart import code_blocks, run_script
from tests.examples.test_testing_tutorial import run_pytest
from tests.live.processes import LiveCluster

PAGE = "docs/tutorial/workflow.md"
SERVICES, ORDERS, TESTS, GUARDED_CALL = code_blocks(PAGE, "python")
UNGUARDED_CALL = GUARDED_CALL.splitlines()[1].strip() + "\n"


def insert_into_workflow(lines: str) -> str:
    signature = "def fulfil(order: str) -> str:\n"
    return ORDERS.replace(signature, signature + textwrap.indent(lines, "    "))


@pytest.fixture
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    for name, code in {"services.py": SERVICES, "orders.py": ORDERS, "test_orders.py": TESTS}.items():
        (tmp_path / name).write_text(code, "utf-8")
    monkeypatch.syspath_prepend(tmp_path)
    yield tmp_path
    sys.modules.pop("services", None)


def load_orders(project: Path, code: str) -> dict[str, Any]:
    (project / "orders.py").write_text(code, "utf-8")
    return runpy.run_path(str(project / "orders.py"), run_name="orders")


def test_retry_repeats_the_saga_with_a_new_key_and_keeps_the_approval(
    project: Path, cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    orders = load_orders(project, ORDERS)
    lines: list[str] = []
    monkeypatch.setattr(orders["services"], "print", lines.append, raising=False)
    cluster.register(orders["fulfil"], orders["request"])
    (project / "ship.down").touch()
    handle = orders["fulfil"].submit("o-2")
    orders["fulfil"].handle(handle.id).signal(orders["approval"], True)
    assert isinstance(handle.exception(), ConnectionError)

    (project / "ship.down").unlink()
    cluster.retry(handle.id)
    assert handle.result() == "shipped"
    assert [line.split()[0] for line in lines] == ["charge", "refund", "charge", "ship", "notify"]
    assert lines[0] != lines[2]


def test_new_call_needs_the_guard(project: Path, cluster: Cluster) -> None:
    orders = load_orders(project, ORDERS)
    cluster.register(orders["fulfil"], orders["request"])
    handle = orders["fulfil"].submit("o-3")
    cluster.run(10)
    save_journal(cluster, handle.id, project / "journals")

    unguarded = load_orders(project, insert_into_workflow(UNGUARDED_CALL))
    with pytest.raises(ReplayError):
        replay_journals(project / "journals", unguarded["fulfil"], unguarded["request"])
    guarded = load_orders(project, insert_into_workflow(GUARDED_CALL))
    replay_journals(project / "journals", guarded["fulfil"], guarded["request"])


@pytest.mark.slow
def test_tests_pass_only_with_a_stable_idempotency_key(project: Path) -> None:
    assert "2 passed" in run_pytest(project)
    (project / "orders.py").write_text(ORDERS.replace("quorate.current().call_id", "__import__('uuid').uuid4()"))
    assert "Crash point" in run_pytest(project)


@pytest.mark.slow
def test_commands_work_on_a_real_peer(project: Path) -> None:
    approve, fail, retry, start, check, finish = code_blocks(PAGE, "sh")
    peer = LiveCluster(project, "a", "modules: [orders]\n")
    try:
        peer.start()
        peer.wait_until_ready()
        assert "shipped" in run_script(peer, approve)
        assert "shipped" in run_script(peer, fail.replace("    # Prints", " || [ $? = 7 ]  # Prints") + retry)
        waiting = run_script(peer, f'{start}echo "$id"').strip()
        run_script(peer, "until quorate task list --awaiting approval | grep -q fulfil; do sleep 1; done")
        (project / "orders.py").write_text(insert_into_workflow(UNGUARDED_CALL), "utf-8")
        assert run_script(peer, f"{check.strip()} >&2 || echo $?") == "7\n"
        (project / "orders.py").write_text(insert_into_workflow(GUARDED_CALL), "utf-8")
        assert "shipped" in run_script(peer, f"id={waiting}\n{finish}")
    finally:
        peer.stop()

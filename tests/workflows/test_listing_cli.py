"""How the CLI lists, shows and signals workflows."""

from collections.abc import Callable

import pytest

from quorate.cli.app import main
from quorate.cli.common.connection import CliConnection
from quorate.testing import Cluster
from tests.workflows.test_listing import child, parent, plain

Run = Callable[..., tuple[int, str, str]]


@pytest.fixture
def run(cluster: Cluster, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Run:
    monkeypatch.setattr(CliConnection, "client", lambda _connection: cluster.connect())
    cluster.register(parent, child, plain)

    def run_task_command(*words: str) -> tuple[int, str, str]:
        cluster.run(5)
        capsys.readouterr()
        code = main(["task", *words])
        output = capsys.readouterr()
        return code, output.out, output.err

    return run_task_command


def test_tables_call_a_suspended_workflow_waiting_and_omit_its_attempts(run: Run) -> None:
    task = parent.submit().id
    header, row = run("list", "--workflows", "--state", "waiting")[1].splitlines()
    assert (row.split()[:3], "ATTEMPT" in header) == ([task, "waiting", "listing.parent"], False)
    _, row = run("list", "--awaiting", "approval")[1].splitlines()
    assert "signal_wait" in run("show", row.split()[0])[1]
    for command in ("show", "why", "read"):
        assert {"waiting", "blocked", "attempt"} & set(run(command, task)[1].split()) == {"waiting"}


def test_timeout_of_a_workflow_is_shown_as_that_of_its_steps(run: Run) -> None:
    for handle, name in ((parent.submit(), "step_timeout"), (plain.submit(), "timeout")):
        lines = run("show", handle.id)[1].splitlines()
        assert [line.split() for line in lines if "timeout" in line] == [[name, "300.0"]]


def test_signal_command_rejects_a_wrong_type_and_warns_about_an_unknown_name(run: Run) -> None:
    handle = child.submit()
    code, _, errors = run("signal", handle.id, "approval", "True")
    assert (code, "expected a boolean, got a string" in errors) == (1, True)
    code, _, errors = run("signal", handle.id, "aproval", "true")
    assert (code, errors.count("declares no signal 'aproval'")) == (0, 1)
    code, _, errors = run("signal", handle.id, "approval", "true")
    assert (code, "Warning" in errors, handle.result()) == (0, False, True)

"""What the commands print about a finished task."""

import json
from collections.abc import Iterator
from typing import Any

import pytest

import quorate
from quorate.cli import main
from tests.live.processes import LiveCluster
from tests.polling import eventually


@quorate.task("app.identity")
def identity(value: Any) -> Any:
    return value


@quorate.task("app.divide", retry=quorate.Retry(max=0))
def divide(by: int) -> float:
    return 1 / by


divide.compensation(divide)


@quorate.workflow("app.fail_to_compensate")
def fail_to_compensate() -> None:
    with quorate.saga():
        divide(0)


@pytest.fixture(scope="module")
def url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    cluster = LiveCluster(tmp_path_factory.mktemp("peer"), "a")
    handlers: list[Any] = [identity, divide, fail_to_compensate]
    with quorate.Peer(cluster.file, "a", handlers) as peer, quorate.Client(peer.url) as client:
        client.run(identity, 1)
        yield peer.url


@pytest.fixture(autouse=True)
def endpoints(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("QUORATE_ENDPOINTS", url)


@pytest.mark.parametrize(
    ("result", "printed"),
    [
        ("59.97", "59.97"),
        ("two\nlines\x1b[2J", "two\nlines [2J"),
        ({"n": [1]}, '{"n":[1]}'),
        ({"$quorate": "decimal", "value": "1.50"}, "1.50"),
        ({"n": [{"$quorate": "tuple", "value": [1, 2]}]}, '{"n":[[1,2]]}'),
        (0, "0"),
        (False, "false"),
        ([], "[]"),
        (None, "null"),
    ],
)
def test_submit_with_wait_prints_only_the_result(
    result: object, printed: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["submit", "app.identity", json.dumps({"value": result}), "--wait"]) == 0
    assert capsys.readouterr().out == f"{printed}\n"


def test_failure_prints_the_traceback_to_standard_error(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["submit", "app.divide", "by=0", "--wait"]) == 7
    printed = capsys.readouterr()
    assert printed.out == ""
    assert "    return 1 / by\n" in printed.err
    assert "quorate task show" in printed.err
    assert main(["submit", "app.divide", "by=0", "--wait", "-o", "json"]) == 7
    assert json.loads(capsys.readouterr().out)["error"]["type"] == "ZeroDivisionError"


def test_task_wait_prints_the_result_and_task_show_omits_defaults(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["submit", "app.identity", "value=false", "--priority", "3"]) == 0
    task = capsys.readouterr().out.strip()
    assert main(["task", "wait", task]) == 0
    assert capsys.readouterr().out == "false\n"
    assert main(["task", "show", task]) == 0
    fields = dict(line.split(maxsplit=1) for line in capsys.readouterr().out.splitlines())
    assert fields.items() >= {"id": task, "state": "succeeded", "priority": "3", "result": "false"}.items()
    assert not fields.keys() & {"phase", "at_deadline", "total_timeout", "on_dependency_failure", "partition"}


def test_only_json_output_and_task_wait_print_all_of_a_long_value(url: str, capsys: pytest.CaptureFixture[str]) -> None:
    value = "host " * 8_000
    with quorate.Client(url) as client:
        finished = client.submit(identity, value)
        finished.result(60)
        held = client.submit(identity.options(held=True), value)
    for command, task in (("show", finished), ("cancel", held)):
        assert main(["task", command, task.id]) == 0
        printed = capsys.readouterr().out
        assert len(printed) < 3_000
        assert "40,012 characters" in printed
    for words in (["show", finished.id, "-o", "json"], ["wait", finished.id]):
        assert main(["task", *words]) == 0
        assert value in capsys.readouterr().out


def test_failures_warns_about_a_workflow_whose_compensation_has_failed(
    url: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with quorate.Client(url) as client:
        handle = client.submit(fail_to_compensate.options(namespace="sagas"))
        eventually(lambda: handle.info().state == "held", 60, "the hold")
    for namespace, is_warned in (("sagas", True), ("default", False)):
        assert main(["task", "failures", "--namespace", namespace]) == 0
        assert ("task list --state held" in capsys.readouterr().err) is is_warned


def test_failures_prints_groups_that_a_list_can_select(capsys: pytest.CaptureFixture[str]) -> None:
    for _ in range(3):
        assert main(["submit", "app.divide", "by=0", "--namespace", "groups", "--wait"]) == 7
    capsys.readouterr()
    assert main(["task", "failures", "--namespace", "groups"]) == 0
    total, _, row = capsys.readouterr().out.splitlines()
    assert (total, row.split()[:3]) == ("Open failures: 3", ["3", "app.divide", "ZeroDivisionError"])
    for limit, is_shortened in ((2, True), (3, False)):
        assert main(["task", "list", "--failure-group", row.split()[-1], "--limit", str(limit), "-o", "json"]) == 0
        printed = capsys.readouterr()
        assert len(json.loads(printed.out)) == limit
        assert ("shortened" in printed.err) is is_shortened

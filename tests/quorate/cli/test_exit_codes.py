"""Tests for the exit codes, error messages and shared options of the command line."""

import json
import socket
import threading
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import click
import msgspec
import pytest

from quorate.cli import main
from quorate.cli.app import quorate
from quorate.cli.tasks.task import choose_columns
from quorate.node.admin.join import RETRY_INTERVAL_S, JoinError, JoinOptions, join
from tests.quorate.fake_cluster import NO_QUORUM, UNKNOWN, FakeCluster, slow_down
from tests.quorate.responses import cluster_info, member_info

ABSENT = "01ARZ3NDEKTSV4RRFFQ69G5FAV"


class CliResult(NamedTuple):
    code: int
    out: str
    error: str


Run = Callable[..., CliResult]


@pytest.fixture
def run(cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Run:
    monkeypatch.setenv("QUORATE_ENDPOINTS", ",".join(cluster.endpoints))

    def run(*args: str) -> CliResult:
        code = main(args)
        out, error = capsys.readouterr()
        assert "Traceback (most" not in error
        return CliResult(code, out, error)

    return run


def test_success_exits_0(run: Run, cluster: FakeCluster) -> None:
    submitted = run("submit", "builtin.echo", "cents=999", "order=o-1", 'zip="01067"', "list=[1,2]")
    assert submitted.code == 0
    task = submitted.out.strip()
    assert cluster.tasks[task]["args"] == {"cents": 999, "order": "o-1", "zip": "01067", "list": [1, 2]}
    shown = run("task", "show", task, "-o", "json")
    assert (shown.code, json.loads(shown.out)["result"]["cents"], shown.error) == (0, 999, "")


def test_response_from_minority_partition_warns_on_stderr(run: Run, cluster: FakeCluster) -> None:
    cluster.peers[0].script.append((200, {"Quorate-Island": "a,c"}, msgspec.to_builtins(cluster_info(leader=None))))
    shown = run("status", "-o", "json")
    assert (shown.code, json.loads(shown.out)["leader"]) == (0, None)
    assert "minority partition (a, c)" in shown.error


@pytest.mark.slow
def test_command_line_options_override_environment(run: Run, cluster: FakeCluster, tmp_path: Path) -> None:
    unreachable, reachable = "127.0.0.1:1", ",".join(cluster.endpoints)
    file = tmp_path / "cluster.yaml"
    file.write_text(f"cluster: c\npeers: [{{id: a, raft: '127.0.0.1:2', http: '{unreachable}', data: a}}]\n")
    assert run("task", "show", ABSENT).code == 3
    assert run("--endpoints", unreachable, "task", "show", ABSENT).code == 2
    assert run("--endpoints", unreachable, "task", "show", ABSENT, "--endpoints", reachable).code == 3
    assert run("--cluster", str(file), "task", "show", ABSENT).code == 2
    assert run("--cluster", str(file), "--endpoints", reachable, "task", "show", ABSENT).code == 3


def test_member_list_suggests_removing_offline_member(run: Run, cluster: FakeCluster) -> None:
    members = [member_info("a"), member_info("d", state="offline")]
    cluster.peers[0].script.append((200, {}, msgspec.to_builtins(cluster_info(peers=members))))
    assert run("member", "list").error.count("quorate member remove") == 1


@pytest.mark.parametrize(
    "args",
    [
        [],
        ["no-such-command"],
        ["submit"],
        ["submit", "builtin.echo", "--priority", "1000"],
        ["submit", "builtin.echo", "--priority", "high"],
        ["submit", "builtin.echo", "word"],
        ["submit", "builtin.echo", "a=1", "a=2"],
        ["submit", "builtin.echo", "[1,"],
        ["submit", "builtin.echo", "--no-such-option"],
        ["submit", "builtin.echo", "--file", "/no/such/file"],
        ["submit", "builtin.echo", "--endpoints", "ftp://a"],
        ["task", "show"],
        ["task", "wait"],
        ["task", "list", "--state", "sleeping"],
        ["task", "list", "-o", "xml"],
        ["events"],
        ["events", ABSENT, "--after", "1.0"],
        ["--timeout", "0", "task", "list"],
        ["peer", "/no/such/file", "a"],
        ["doctor", "/no/such/file"],
    ],
    ids=" ".join,
)
def test_usage_error_exits_1(run: Run, cluster: FakeCluster, args: list[str]) -> None:
    result = run(*args)
    assert (result.code, result.out) == (1, "")
    assert "--help" in result.error or "Fix the problem" in result.error
    assert not any(peer.requests for peer in cluster.peers)


def test_rejected_request_exits_1(run: Run, cluster: FakeCluster) -> None:
    result = run("submit", "unknown.handler")
    assert result.code == 1
    assert result.error.startswith("Error: handler: no peer has ever registered it\n")
    assert not cluster.tasks
    cluster.peers[0].script.append((401, {}, {"detail": "who are you?"}))
    assert "QUORATE_TOKEN" in run("task", "list").error
    for peer in cluster.peers:
        peer.script.append(slow_down(60))
    assert run("submit", "builtin.noop").code == 1


def test_connection_failure_exits_2(run: Run) -> None:
    result = run("task", "list", "--endpoints", "127.0.0.1:9", "--timeout", "0.3")
    assert result.code == 2
    assert "quorate up FILE" in result.error


def test_not_found_exits_3(run: Run) -> None:
    assert run("task", "show", ABSENT).code == 3
    assert run("task", "wait", ABSENT).code == 3
    assert run("events", ABSENT).code == 3


def test_conflict_exits_4(run: Run) -> None:
    task = run("submit", "builtin.noop").out.strip()
    assert run("task", "cancel", task).code == 4
    assert run("task", "ready", task).code == 4
    assert run("task", "retry", task).code == 4


def test_no_quorum_exits_5(run: Run, cluster: FakeCluster) -> None:
    for peer in cluster.peers:
        peer.script.extend([NO_QUORUM] * 100)
    result = run("submit", "builtin.noop", "--timeout", "0.3")
    assert result.code == 5
    assert "majority" in result.error
    assert not cluster.tasks


def test_unknown_outcome_exits_6_and_prints_idempotency_key(run: Run, cluster: FakeCluster) -> None:
    for peer in cluster.peers:
        peer.script.extend([UNKNOWN] * 100)
    result = run("submit", "builtin.noop", "--timeout", "0.3")
    assert result.code == 6
    key = result.error.partition("--key ")[2].split(":")[0]
    for peer in cluster.peers:
        peer.script.clear()
    first, again = run("submit", "builtin.noop", "--key", key), run("submit", "builtin.noop", "--key", key)
    assert (first.code, first.out) == (0, again.out)


def test_cli_exits_7_when_the_task_it_waits_for_fails(run: Run) -> None:
    result = run("submit", "builtin.fail", "--wait")
    assert result.code == 7
    assert "Boom: it broke" in result.error
    good, bad = run("submit", "builtin.noop").out.strip(), run("submit", "builtin.fail").out.strip()
    assert run("task", "wait", good).code == 0
    assert run("task", "wait", bad).code == 7
    result = run("task", "wait", good, bad, bad)
    assert (result.code, "it broke" in result.out) == (7, True)


def test_task_list_shows_the_errors_of_failed_tasks(run: Run) -> None:
    run("submit", "builtin.noop", "--wait")
    assert "ERROR" not in run("task", "list").out
    run("submit", "builtin.fail", "--wait")
    assert "Boom: it broke" in run("task", "list").out


def test_task_list_keeps_the_error_readable_in_a_narrow_terminal() -> None:
    failed = [{"id": ABSENT, "state": "failed", "error": {"type": "Boom"}}]
    assert choose_columns(failed, 80) == ["id", "state", "handler", "error"]
    assert {"peer", "ended_at", "error"} <= set(choose_columns(failed, 200))


def test_task_list_shortens_what_a_workflow_waits_for(run: Run, cluster: FakeCluster) -> None:
    run("submit", "builtin.sleep")
    (task,) = cluster.tasks.values()
    task["workflow"] = {"waiting_for": "x" * 500}
    assert f" {'x' * 60}..." in run("task", "list").out
    assert "x" * 500 in run("task", "list", "-o", "json").out


def test_wait_timeout_exits_7(run: Run, cluster: FakeCluster) -> None:
    result = run("submit", "builtin.sleep", "--wait", "--wait-timeout", "0.1")
    assert result.code == 7
    assert "not finished within 0.1 s" in result.error
    (task,) = cluster.tasks
    assert cluster.tasks[task]["state"] == "running"


def test_join_requires_token_and_valid_address(run: Run, tmp_path: Path) -> None:
    assert "member join-token create" in run("peer", "--join", "10.0.0.1:8101").error
    result = run("peer", "--join", "nowhere", "--token", "t", "--dir", str(tmp_path / "new"))
    assert (result.code, "invalid peer address 'nowhere'" in result.error) == (1, True)
    assert not (tmp_path / "new").exists()


def test_failed_join_can_be_retried_with_another_id(tmp_path: Path) -> None:
    for requested, stored in (("a", "a"), ("d", "d"), ("", "d")):
        request = JoinOptions("127.0.0.1:1", "t", tmp_path, requested, "127.0.0.1:2", "127.0.0.1:3")
        with pytest.raises(JoinError):
            join(request, 0, pytest.fail)
        assert json.loads((tmp_path / "join.json").read_text())["id"] == stored


@pytest.mark.parametrize("read_bytes", [1, 65_536], ids=["reset", "closed"])
def test_join_warns_immediately_when_given_raft_address_instead_of_http_address(
    tmp_path: Path, read_bytes: int
) -> None:
    waits: list[str] = []
    with socket.create_server(("127.0.0.1", 0)) as raft:
        threading.Thread(target=_hang_up_on, args=(raft, 2, read_bytes), daemon=True).start()
        request = JoinOptions(f"127.0.0.1:{raft.getsockname()[1]}", "t", tmp_path)
        with pytest.raises(JoinError, match="`http` address"):
            join(request, RETRY_INTERVAL_S / 2, waits.append)
    assert len(waits) == 1
    assert "not its `raft` address" in waits[0]


def _hang_up_on(listener: socket.socket, callers: int, read_bytes: int) -> None:
    """Close each connection, as a Raft port does after an invalid handshake."""
    for _ in range(callers):
        caller, _ = listener.accept()
        caller.recv(read_bytes)
        caller.close()


def test_set_role_rejects_unknown_member(run: Run) -> None:
    result = run("member", "set-role", "zz", "voter")
    assert (result.code, "member add zz" in result.error) == (3, True)


def test_failed_rolling_restart_reports_which_peer_was_left_drained(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    def roll(
        _client: object, _connect: object, _peers: object, restart: Callable[[str, str], None], _timeouts: object
    ) -> list[object]:
        restart("b", "http://127.0.0.1:1")
        return []

    monkeypatch.setattr("quorate.client.rolling_restart.rolling_restart", roll)
    result = run("cluster", "restart", "--", "no-such-command")
    assert (result.code, "quorate cluster resume peer b" in result.error) == (1, True)


@pytest.mark.exhaustive(fast=2)
@pytest.mark.parametrize(
    "command", [[], *([name] for name in quorate.list_commands(click.Context(quorate)))], ids=" ".join
)
def test_every_command_has_help(run: Run, command: list[str]) -> None:
    result = run(*command, "--help")
    assert (result.code, result.error) == (0, "")
    assert "Usage: quorate" in result.out


def test_unexpected_error_prints_no_traceback(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    def broken(*_: object, **_options: object) -> None:
        raise ZeroDivisionError("by zero")

    monkeypatch.setattr("quorate.client.sync.Client.cluster", broken)
    result = run("status")
    assert result.code == 1
    assert "ZeroDivisionError: by zero" in result.error
    assert "QUORATE_DEBUG" in result.error


def test_debug_prints_traceback(
    cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("QUORATE_ENDPOINTS", cluster.endpoints[0])
    assert main(["task", "show", ABSENT, "--debug"]) == 3
    assert "Traceback (most" in capsys.readouterr().err


def test_options_can_be_set_in_environment(run: Run, cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("QUORATE_OUTPUT", "json")
    monkeypatch.setenv("QUORATE_SUBMIT_PRIORITY", "7")
    monkeypatch.setenv("QUORATE_SUBMIT_WAIT", "1")
    task = json.loads(run("submit", "builtin.noop").out)
    assert (task["priority"], task["state"]) == (7, "succeeded")


def test_shared_options_work_before_and_after_command(run: Run) -> None:
    assert json.loads(run("-o", "json", "task", "list").out) == []
    assert json.loads(run("-o", "table", "task", "list", "-o", "json").out) == []


def test_submit_file_submits_one_task_per_line(run: Run, cluster: FakeCluster, tmp_path: Path) -> None:
    lines = [{"handler": "builtin.echo", "args": [n], "ref": f"r{n}"} for n in range(3)]
    file = tmp_path / "tasks.ndjson"
    file.write_text("\n".join(map(json.dumps, lines)) + "\n\n")
    result = run("submit", "--file", str(file))
    assert (result.code, result.out.split()) == (0, list(cluster.tasks))
    file.write_text('{"handler": "builtin.noop"}\nnot json\n')
    result = run("submit", "--file", str(file))
    assert (result.code, "line 2" in result.error, len(cluster.tasks)) == (1, True, 3)


def test_why_lists_held_descendants(run: Run, cluster: FakeCluster) -> None:
    task = run("submit", "builtin.sleep").out.strip()
    assert "Held descendants" not in run("task", "why", task).out
    cluster.tasks[task]["held_descendants"] = [{"id": "child", "state": "held", "reason": "diverged"}]
    assert "diverged" in run("task", "why", task).out.partition("Held descendants:")[2]


def test_inspection_commands_print_task_and_cluster_details(run: Run) -> None:
    task = run("submit", "builtin.sleep").out.strip()
    assert "submitted" in run("events", task).out
    assert "it is running" in run("task", "why", task).out
    assert json.loads(run("task", "cancel", task, "--reason", "no", "-o", "json").out)["reason"] == "no"
    assert "cancelled" in run("task", "list").out
    assert len(run("member", "list").out.splitlines()) == 4


def test_status_lists_the_peers(run: Run) -> None:
    header, *rows = run("status").out.partition("\n\n")[2].splitlines()
    assert header.split()[:4] == ["ID", "ROLE", "CONNECTED", "STATE"]
    listed = [peer["id"] for peer in json.loads(run("status", "-o", "json").out)["peers"]]
    assert [row.split()[0] for row in rows] == listed == ["a", "b", "c"]


def test_output_strips_terminal_escapes(run: Run) -> None:
    task = run("submit", "builtin.echo", "--label", "x=\x1b[2Jboo").out.strip()
    shown = run("task", "show", task).out
    assert "boo" in shown
    assert "\x1b" not in shown


def test_help_says_that_label_filter_is_repeatable(run: Run) -> None:
    assert "with this label. Repeatable." in " ".join(run("task", "list", "--help").out.split())

"""The exit code says whose turn it is, and an error says what happened and what to do, never where in our code."""

import json
import socket
import threading
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import pytest

from quorate.cli import main
from quorate.cli.app import COMMANDS
from quorate.node.admin.join import RETRY_INTERVAL_S, JoinError, JoinOptions, join
from tests.quorate.fake_cluster import NO_QUORUM, UNKNOWN, FakeCluster, slow_down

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


def test_done_is_0(run: Run, cluster: FakeCluster) -> None:
    submitted = run("submit", "builtin.echo", "cents=999", "order=o-1", 'zip="01067"', "list=[1,2]")
    assert submitted.code == 0
    task = submitted.out.strip()
    assert cluster.tasks[task]["args"] == {"cents": 999, "order": "o-1", "zip": "01067", "list": [1, 2]}
    shown = run("get", task, "-o", "json")
    assert (shown.code, json.loads(shown.out)["result"]["cents"], shown.error) == (0, 999, "")


def test_who_is_answered_by_a_peer_that_is_cut_off_reads_so(run: Run, cluster: FakeCluster) -> None:
    """Beside the answer, not in it."""
    cluster.peers[0].script.append((200, {"Quorate-Island": "a,c"}, {"leader": None}))
    shown = run("leader", "show", "-o", "json")
    assert (shown.code, json.loads(shown.out)["leader"]) == (0, None)
    assert "Cut off from the majority: a, c." in shown.error


def test_what_is_typed_wins_over_the_environment_wherever_it_stands(
    run: Run, cluster: FakeCluster, tmp_path: Path
) -> None:
    """Otherwise a command would reach another cluster than the one it names."""
    nobody, somebody = "127.0.0.1:1", ",".join(cluster.endpoints)
    file = tmp_path / "cluster.yaml"
    file.write_text(f"cluster: c\npeers: [{{id: a, raft: '127.0.0.1:2', http: '{nobody}', data: a}}]\n")
    assert run("get", ABSENT).code == 3
    assert run("--endpoints", nobody, "get", ABSENT).code == 2
    assert run("--endpoints", nobody, "get", ABSENT, "--endpoints", somebody).code == 3
    assert run("--cluster", str(file), "get", ABSENT).code == 2
    assert run("--cluster", str(file), "--endpoints", somebody, "get", ABSENT).code == 3


def test_a_member_that_is_away_is_shown_with_the_command_that_takes_it_out(run: Run, cluster: FakeCluster) -> None:
    """Perhaps it joined and was never started: then nobody else would notice."""
    members = [{"id": "a", "duty": "serving"}, {"id": "d", "duty": "away"}]
    cluster.peers[0].script.append((200, {}, {"leader": "a", "peers": members}))
    assert run("members", "list").error.count("quorate members remove") == 1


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
        ["get"],
        ["wait"],
        ["list", "--state", "sleeping"],
        ["list", "-o", "xml"],
        ["events"],
        ["events", ABSENT, "--after", "1.0"],
        ["--timeout", "0", "list"],
        ["peer", "/no/such/file", "a"],
        ["doctor", "/no/such/file"],
        ["completion", "tcsh"],
    ],
    ids=" ".join,
)
def test_usage_is_1_also_from_the_option_parser(run: Run, cluster: FakeCluster, args: list[str]) -> None:
    ran = run(*args)
    assert (ran.code, ran.out) == (1, "")
    assert "--help" in ran.error or "Nothing was done" in ran.error
    assert not any(peer.requests for peer in cluster.peers)


def test_refused_is_1(run: Run, cluster: FakeCluster) -> None:
    ran = run("submit", "nobody.knows")
    assert ran.code == 1
    assert ran.error.startswith("Error: handler: no peer has ever registered it\n")
    assert not cluster.tasks
    cluster.peers[0].script.append((401, {}, {"detail": "who are you?"}))
    assert "QUORATE_TOKEN" in run("list").error
    for peer in cluster.peers:
        peer.script.append(slow_down(60))
    assert run("submit", "builtin.noop").code == 1


def test_cannot_connect_is_2(run: Run) -> None:
    ran = run("list", "--endpoints", "127.0.0.1:9", "--timeout", "0.3")
    assert ran.code == 2
    assert "quorate up FILE" in ran.error


def test_not_found_is_3(run: Run) -> None:
    assert run("get", ABSENT).code == 3
    assert run("wait", ABSENT).code == 3
    assert run("events", ABSENT).code == 3


def test_conflict_is_4(run: Run) -> None:
    task = run("submit", "builtin.noop").out.strip()
    assert run("cancel", task).code == 4
    assert run("ready", task).code == 4
    assert run("retry", task).code == 4


def test_no_quorum_is_5(run: Run, cluster: FakeCluster) -> None:
    for peer in cluster.peers:
        peer.script.extend([NO_QUORUM] * 100)
    ran = run("submit", "builtin.noop", "--timeout", "0.3")
    assert ran.code == 5
    assert "majority" in ran.error
    assert not cluster.tasks


def test_unknown_is_6_and_says_how_to_repeat_it(run: Run, cluster: FakeCluster) -> None:
    for peer in cluster.peers:
        peer.script.extend([UNKNOWN] * 100)
    ran = run("submit", "builtin.noop", "--timeout", "0.3")
    assert ran.code == 6
    key = ran.error.partition("--key ")[2].split(":")[0]
    for peer in cluster.peers:
        peer.script.clear()
    first, again = run("submit", "builtin.noop", "--key", key), run("submit", "builtin.noop", "--key", key)
    assert (first.code, first.out) == (0, again.out)


def test_an_awaited_task_that_did_not_succeed_is_7(run: Run) -> None:
    ran = run("submit", "builtin.fail", "--wait")
    assert ran.code == 7
    assert "Boom: it broke" in ran.error
    good, bad = run("submit", "builtin.noop").out.strip(), run("submit", "builtin.fail").out.strip()
    assert run("wait", good).code == 0
    assert run("wait", bad).code == 7
    ran = run("wait", good, bad, bad)
    assert (ran.code, "it broke" in ran.out) == (7, True)


def test_an_end_that_does_not_come_in_time_is_7(run: Run, cluster: FakeCluster) -> None:
    ran = run("submit", "builtin.sleep", "--wait", "--within", "0.1")
    assert ran.code == 7
    assert "not ended within 0.1 s" in ran.error
    (task,) = cluster.tasks
    assert cluster.tasks[task]["state"] == "running"


def test_joining_needs_a_token_and_an_address_that_is_one(run: Run, tmp_path: Path) -> None:
    assert "members invite" in run("peer", "--join", "10.0.0.1:8101").error
    ran = run("peer", "--join", "nowhere", "--token", "t", "--folder", str(tmp_path / "new"))
    assert (ran.code, "got 'nowhere', expected the HTTP address" in ran.error) == (1, True)
    assert not (tmp_path / "new").exists()


def test_who_was_refused_an_id_joins_with_another(tmp_path: Path) -> None:
    """What was asked for in vain is not remembered against what is asked for now."""
    for wanted, known in (("a", "a"), ("d", "d"), ("", "d")):
        wish = JoinOptions("127.0.0.1:1", "t", tmp_path, wanted, "127.0.0.1:2", "127.0.0.1:3")
        with pytest.raises(JoinError):
            join(wish, 0, pytest.fail)
        assert json.loads((tmp_path / "newcomer.json").read_text())["id"] == known


@pytest.mark.parametrize("read_bytes", [1, 65_536], ids=["reset", "closed"])
def test_who_joins_at_the_port_where_peers_talk_is_told_so_at_once(tmp_path: Path, read_bytes: int) -> None:
    """And not only after a minute of asking again."""
    waits: list[str] = []
    with socket.create_server(("127.0.0.1", 0)) as raft:
        threading.Thread(target=_hang_up_on, args=(raft, 2, read_bytes), daemon=True).start()
        wish = JoinOptions(f"127.0.0.1:{raft.getsockname()[1]}", "t", tmp_path)
        with pytest.raises(JoinError, match="under `http`"):
            join(wish, RETRY_INTERVAL_S / 2, waits.append)
    assert len(waits) == 1
    assert "peers talk to each other at the one under `raft`" in waits[0]


def _hang_up_on(listener: socket.socket, callers: int, read_bytes: int) -> None:
    """As a peer does with whoever greets it wrongly."""
    for _ in range(callers):
        caller, _ = listener.accept()
        caller.recv(read_bytes)
        caller.close()


def test_a_mistyped_name_is_not_made_a_member(run: Run) -> None:
    for verb in ("promote", "demote"):
        ran = run("members", verb, "zz")
        assert (ran.code, "members add zz" in ran.error) == (3, True)


def test_a_rolling_restart_whose_command_cannot_be_run_names_the_peer_it_leaves_drained(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    def roll(_cluster: object, _peers: object, restart: Callable[[str, str], None], _patience: object) -> list[object]:
        restart("b", "http://127.0.0.1:1")
        return []

    monkeypatch.setattr("quorate.client.rolling_restart.rolling_restart", roll)
    ran = run("rolling", "--", "no-such-command")
    assert (ran.code, "quorate resume peer b" in ran.error) == (1, True)


@pytest.mark.parametrize("command", [[], *([name] for name in COMMANDS)], ids=" ".join)
def test_every_command_explains_itself(run: Run, command: list[str]) -> None:
    ran = run(*command, "--help")
    assert (ran.code, ran.error) == (0, "")
    assert "Usage: quorate" in ran.out


def test_what_nobody_foresaw_is_told_without_a_traceback(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    def broken(*_: object) -> None:
        raise ZeroDivisionError("by zero")

    monkeypatch.setattr("quorate.client.sync.Client.cluster", broken)
    ran = run("leader", "show")
    assert ran.code == 1
    assert "ZeroDivisionError: by zero" in ran.error
    assert "QUORATE_DEBUG" in ran.error


def test_debug_shows_where_an_error_comes_from(
    cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("QUORATE_ENDPOINTS", cluster.endpoints[0])
    assert main(["get", ABSENT, "--debug"]) == 3
    assert "Traceback (most" in capsys.readouterr().err


def test_every_option_has_a_twin_in_the_environment(
    run: Run, cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("QUORATE_OUTPUT", "json")
    monkeypatch.setenv("QUORATE_SUBMIT_PRIORITY", "7")
    monkeypatch.setenv("QUORATE_SUBMIT_WAIT", "1")
    told = json.loads(run("submit", "builtin.noop").out)
    assert (told["priority"], told["state"]) == (7, "succeeded")


def test_options_count_before_and_behind_a_command(run: Run) -> None:
    assert json.loads(run("-o", "json", "list").out) == []
    assert json.loads(run("-o", "table", "list", "-o", "json").out) == []


@pytest.mark.parametrize("shell", ["bash", "zsh", "fish"])
def test_shells_are_taught_to_complete(run: Run, shell: str) -> None:
    assert "_QUORATE_COMPLETE" in run("completion", shell).out


def test_a_file_of_tasks_is_submitted_line_by_line(run: Run, cluster: FakeCluster, tmp_path: Path) -> None:
    lines = [{"handler": "builtin.echo", "args": [n], "ref": f"r{n}"} for n in range(3)]
    file = tmp_path / "tasks.ndjson"
    file.write_text("\n".join(map(json.dumps, lines)) + "\n\n")
    ran = run("submit", "--file", str(file))
    assert (ran.code, ran.out.split()) == (0, list(cluster.tasks))
    file.write_text('{"handler": "builtin.noop"}\nnot json\n')
    ran = run("submit", "--file", str(file))
    assert (ran.code, "line 2" in ran.error, len(cluster.tasks)) == (1, True, 3)


def test_a_timeline_and_reasons_are_shown(run: Run) -> None:
    task = run("submit", "builtin.sleep").out.strip()
    assert "submitted" in run("events", task).out
    assert "it is running" in run("why", task).out
    assert json.loads(run("cancel", task, "--reason", "no", "-o", "json").out)["reason"] == "no"
    assert "cancelled" in run("list").out
    assert "a" in run("leader", "show").out
    assert len(run("members", "list").out.splitlines()) == 4


def test_what_a_stranger_wrote_cannot_move_the_cursor(run: Run) -> None:
    task = run("submit", "builtin.echo", "--label", "x=\x1b[2Jboo").out.strip()
    shown = run("get", task).out
    assert "boo" in shown
    assert "\x1b" not in shown

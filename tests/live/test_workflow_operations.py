"""Workflows on real peers, as clients and operators see them."""

import asyncio
import json
import subprocess
import sys
from collections.abc import Callable, Iterator
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest

import quorate
from quorate.api.tasks import TaskInfo
from quorate.cli import main
from quorate.errors import ConflictError
from quorate.platforms.launcher import QUORATE_COMMAND
from tests.live import operated_workflows as flows
from tests.live.processes import LiveCluster
from tests.live.secure_shards import SecureCluster
from tests.live.shards import ShardedCluster
from tests.polling import eventually

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("workflow_operations")]

MODULES = f"modules: [{flows.__name__}]\n"
Cli = Callable[..., tuple[int, str]]


@pytest.fixture(scope="module")
def live(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LiveCluster]:
    with LiveCluster(tmp_path_factory.mktemp("workflows"), more=MODULES).running() as cluster:
        yield cluster


@pytest.fixture
def client(live: LiveCluster) -> Iterator[quorate.Client]:
    with quorate.Client([live.url(peer) for peer in live.ids]) as client:
        yield client


@pytest.fixture
def cli(live: LiveCluster, capsys: pytest.CaptureFixture[str]) -> Cli:
    def run(*arguments: str) -> tuple[int, str]:
        code = main(["--cluster", str(live.file), *arguments])
        return code, "".join(capsys.readouterr())

    return run


def wait_until_waiting(client: quorate.Client, task: str, text: str) -> TaskInfo:
    def find() -> TaskInfo:
        info = client.task(task).info()
        assert info.workflow
        assert info.workflow.waiting_for
        assert text in info.workflow.waiting_for
        return info

    return eventually(find, 30.0, f"the workflow waits for {text}")


def test_operator_sees_the_wait_and_sends_a_signal(client: quorate.Client, cli: Cli) -> None:
    handle = client.submit(flows.approve, "o-1")
    wait_until_waiting(client, handle.id, "approval")
    assert "approval" in (why := cli("task", "why", handle.id)[1])
    assert "dependencies" not in why
    shown = cli("task", "show", handle.id)[1]
    assert all(word in shown for word in ("waiting_for", "operated.echo", "succeeded", "o-1")), shown
    journal = json.loads(cli("-o", "json", "task", "show", handle.id)[1])["journal"]
    assert [entry["event"] for entry in journal] == ["started", "called", "ended", "called"]
    assert (journal[-1]["kind"], journal[-1]["name"]) == ("signal", "approval")
    progress = client.diagnostics.progress(handle.id)
    assert (progress.status, progress.done, progress.total, progress.message) == ("reported", 1, 2, "waiting")
    assert cli("task", "signal", handle.id, "approval", "true")[0] == 0
    assert handle.result(30) is True
    with pytest.raises(ConflictError, match="ended"):
        handle.signal(flows.approval, True)


async def test_async_client_signals_and_cancels(live: LiveCluster) -> None:
    async with quorate.AsyncClient(live.url("a")) as client:
        first, second = await client.submit(flows.approve, "o-2"), await client.submit(flows.approve, "o-3")
        await first.signal(flows.approval, False)
        assert await first.result(30) is False
        assert [entry.value async for entry in client.journal(first.id) if entry.event == "signalled"] == [False]
        assert await second.cancel(force=True)
        assert await second.state() == "cancelled"


def test_each_line_is_logged_once_and_outlives_the_timeline(client: quorate.Client, live: LiveCluster) -> None:
    rounds = 26
    handle = client.submit(flows.talk, rounds)
    followed = client.logs(handle.id, follow=True)
    lines: list[str] = []
    for number in range(rounds):
        while f"step {number}" not in lines:
            lines += [line.text for line in next(followed).lines]
        wait_until_waiting(client, handle.id, "approval")
        handle.signal(flows.approval, True)
    assert list(followed) == []
    kinds = ("printed", "logged", "structured", "step")
    assert lines == [f"{kind} {number}" for number in range(rounds) for kind in kinds]
    assert client.diagnostics.timeline(handle.id)[0].attempt > 1
    assert [line.text for part in client.logs(handle.id) for line in part.lines] == lines
    output = "".join(map(live.log, live.ids))
    assert [output.count(f"{kind} 0 ") for kind in kinds] == [1] * len(kinds)


def test_cancellation_is_a_request_and_a_failed_compensation_can_be_skipped(
    client: quorate.Client, cli: Cli, live: LiveCluster, tmp_path: Path
) -> None:
    handle = client.submit(flows.book, str(tmp_path / "missing"))
    wait_until_waiting(client, handle.id, "approval")
    assert "needs_intervention" not in cli("-o", "json", "status")[1] + str(live.request("a", "GET", "/v1/health"))
    assert "asked to cancel" in cli("task", "cancel", handle.id)[1]
    eventually(lambda: handle.state == "held", 30.0, "the compensation fails")
    why = client.why(handle.id).explanation
    assert all(words in why for words in ("operated.refund", "--skip", "asked to cancel")), why
    assert "needs_intervention" in str(live.request("a", "GET", "/v1/health"))
    assert cli("task", "ready", "--skip", handle.id)[0] == 0
    assert isinstance(handle.exception(30), quorate.TaskCancelledError)


def test_replay_command_finds_divergence_and_missing_versions(
    client: quorate.Client, cli: Cli, live: LiveCluster, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr("sys.path", [*sys.path])
    scope = ("--namespace", "replayed")
    submitter = client.options(namespace="replayed")
    handle = submitter.submit(flows.approve, submitter.submit(flows.echo, "from a dependency").output)
    # A float would turn these numbers into 19.9 and 0.1, which are other arguments.
    quoted = cli("submit", "operated.quote", "base=19.90", *scope)[1].strip()
    assert cli("task", "signal", quoted, "price", "0.10")[0] == 0
    for task in (handle.id, quoted):
        wait_until_waiting(client, task, "approval")
    assert any("19.90 0.10" in entry.arguments for entry in client.journal(quoted))
    before = list(client.journal(handle.id))
    assert cli("task", "replay", flows.__name__, *scope) == (0, "Replayed 2 unfinished workflows, and none diverged.\n")

    monkeypatch.setenv("CHANGED_CODE", "1")
    code, output = cli("task", "replay", flows.__name__, *scope)
    assert code == 7
    assert all(words in output for words in (handle.id, "other", "operated_workflows.py:", "1 of 2")), output
    assert list(client.journal(handle.id)) == before

    source = "import quorate\n@quorate.workflow('operated.approve', version='2')\ndef approve(order: str): ...\n"
    (tmp_path / "only_version_2.py").write_text(source)
    monkeypatch.chdir(tmp_path)
    code, output = cli("task", "replay", "only_version_2", *scope)
    assert (code, "runs on version 1" in output) == (7, True), output


@pytest.mark.parametrize(
    ("module", "declaration", "expected"),
    [
        ("operated", "workflow('operated.renamed')", "no workflow named operated.approve"),
        ("operated", "task('operated.approve')", "is a plain task in the local code"),
        ("unrelated", "task('unrelated.approve')", "no workflow named operated.approve"),
    ],
)
def test_replay_command_reports_a_workflow_that_is_no_longer_declared(
    client: quorate.Client,
    cli: Cli,
    monkeypatch: pytest.MonkeyPatch,
    tmp_path: Path,
    module: str,
    declaration: str,
    expected: str,
) -> None:
    monkeypatch.setattr("sys.path", [*sys.path])
    monkeypatch.chdir(tmp_path)
    (tmp_path / f"{module}.py").write_text(f"import quorate\n@quorate.{declaration}\ndef approve(order: str): ...\n")
    wait_until_waiting(client, client.options(namespace="renamed").submit(flows.approve, "o-1").id, "approval")
    code, output = cli("task", "replay", module, "--namespace", "renamed")
    del sys.modules[module]
    assert (code, expected in output) == (7, True), output


def test_saved_journals_find_changed_types_without_the_cluster(
    client: quorate.Client, live: LiveCluster, tmp_path: Path
) -> None:
    def replay(*options: str, **environment: str) -> tuple[int, str]:
        command = [*QUORATE_COMMAND, "task", "replay", "local", *options]
        env = live.environment({"PYTHONDONTWRITEBYTECODE": "1", **environment})
        ended = subprocess.run(command, cwd=tmp_path, env=env, capture_output=True, text=True, timeout=90, check=False)
        return ended.returncode, ended.stdout + ended.stderr

    submitter = client.options(namespace="saved")
    finished, waiting = submitter.submit(flows.quote, Decimal("19.90")), submitter.submit(flows.nap, 86_400)
    finished.signal(flows.price, Decimal("0.10"))
    for handle in (finished, waiting):
        handle.signal(flows.approval, True)
    finished.result(30)
    wait_until_waiting(client, waiting.id, "timer")
    source = Path(flows.__file__).read_text()
    (tmp_path / "local.py").write_text(source)
    summary = "Replayed 1 unfinished and 1 finished workflows, and none diverged.\n"
    code, output = replay("--namespace", "saved", "--finished", "1", "--save", "saved", QUORATE_ENDPOINTS=live.url("a"))
    assert (code, summary in output, "Saved 2 journals" in output) == (0, True, True), output
    assert replay("--from", "saved") == (0, summary)

    (tmp_path / "local.py").write_text(source.replace('"approval", bool', '"approval", str'))
    for code, output in (
        replay("--from", "saved"),
        replay("--id", finished.id, "--id", waiting.id, QUORATE_ENDPOINTS=live.url("b")),
    ):
        assert (code, "2 of 2" in output, "would skip the signal approval" in output) == (7, True, True), output


def test_signal_command_accepts_a_negative_number(client: quorate.Client, cli: Cli) -> None:
    task = cli("submit", "operated.quote", "base=1")[1].strip()
    assert cli("task", "signal", task, "price", "--kye")[0] == 1
    assert cli("task", "signal", task, "price", "-1.5", "--key", "discount")[0] == 0
    assert [entry.value for entry in client.journal(task) if entry.event == "signalled"] == [-1.5]


def test_diverged_workflow_is_reported_and_continues_after_a_rollback(tmp_path: Path) -> None:
    with LiveCluster(tmp_path, "a", MODULES).running() as cluster, quorate.Client(cluster.url("a")) as client:

        def restart(**environment: str) -> None:
            cluster.kill("a")
            cluster.start("a", env=environment)
            cluster.wait_until_ready()

        def report() -> tuple[list[str], bool]:
            problems = [problem["kind"] for problem in cluster.request("a", "GET", "/v1/health")[1]["problems"]]
            metrics = cluster.request("a", "GET", "/metrics")[1].decode()
            return problems, 'quorate_stalled_tasks{reason="diverged"} 1.0' in metrics

        handle = client.submit(flows.approve, "o-1")
        wait_until_waiting(client, handle.id, "approval")
        assert report() == ([], False)
        restart(CHANGED_CODE="1")
        handle.signal(flows.approval, True)
        eventually(lambda: client.why(handle.id).reason == "diverged", 30.0, "the workflow diverges")
        words = ("o-1", "other", "operated_workflows.py:", "patched")
        eventually(lambda: all(map(client.why(handle.id).explanation.count, words)), 30.0, "the cause is explained")
        eventually(lambda: report() == (["workflows_diverged"], True), 30.0, "the divergence is reported")
        restart()
        assert handle.result(60) is True
        assert report() == ([], False)


def test_commands_accept_addresses(client: quorate.Client, cli: Cli) -> None:
    task = client.options(key="order 7/é", unique_key="ada").submit(flows.approve, "o-7").id
    assert cli("task", "signal", "handler=operated.approve,unique_key=ada", "approval", "true")[0] == 0
    assert cli("task", "wait", "key=order 7/é") == (0, "true\n")
    assert task in cli("task", "show", "key=order 7/é")[1]
    for command in (["task", "why"], ["events", "--follow"], ["logs"]):
        assert [cli(*command, address)[0] for address in ("key=order 7/é", "key=unknown")] == [0, 3]


def test_addresses_and_signals_from_a_body_respect_tenants_and_shards(tmp_path: Path) -> None:
    async def approve_in_other_shard() -> bool:
        async with quorate.AsyncClient(cluster.url("a"), token=cluster.tokens["tenant"]) as client:
            handle = await client.find(flows.approve, unique_key="a/é %", namespace="north")
            await handle.signal(flows.approval, False)
            return await handle.result()

    principals = "principals: {root: {}, tenant: {namespaces: [default, north]}}\n"
    with SecureCluster(tmp_path, more=MODULES + principals, tls=False).running() as cluster:
        eventually(lambda: not any(map(cluster.problems, cluster.ids)), 30.0, "all shards know the owners")
        root, tenant = (quorate.Client(cluster.url("a"), token=cluster.tokens[name]) for name in ("root", "tenant"))
        with root, tenant:
            own, private, remote = (
                root.options(namespace=namespace, key="k", unique_key="a/é %").submit(flows.approve, "o-1")
                for namespace in ("default", "private", "north")
            )
            ended = root.options(held=True).submit(flows.approve, "o-2")
            ended.cancel()
            expected = {
                "key=k": "sent",
                private.id: "not_found",
                f"id={private.id},key=k": "not_found",
                "namespace=private,key=k": "forbidden",
                "namespace=private,key=unknown": "forbidden",
                ended.id: "already_ended",
                remote.id: "cross_shard",
                "namespace=north,key=unknown": "cross_shard",
            }
            assert tenant.run(flows.relay, list(expected)) == list(expected.values())
            assert own.result() is True
            assert "signalled" not in [entry.event for entry in root.journal(private.id)]
        assert asyncio.run(approve_in_other_shard()) is False


def test_signal_from_a_body_to_another_shard_raises_cross_shard_also_on_replay(tmp_path: Path) -> None:
    cluster = ShardedCluster(tmp_path, {"office": "a", "north": "b"}, MODULES)
    with cluster.running(), quorate.Client(cluster.url("a")) as client:
        eventually(lambda: not any(map(cluster.problems, cluster.ids)), 30.0, "all shards know the owners")
        recipient = client.options(namespace="north", unique_key="depot").submit(flows.collect, Decimal(7))
        sender = client.submit(flows.ship, "north", recipient.id)
        wait_until_waiting(client, sender.id, "approval")
        recorded = [entry.error.code for entry in client.journal(sender.id) if entry.error]
        assert recorded == ["cross_shard"] * 4
        cluster.kill("a")
        cluster.start("a")
        cluster.wait_until_ready()
        sender.signal(flows.approval, True)
        errors = sender.result(60)
        assert [error.partition(":")[0] for error in errors] == recorded
        assert all("in a step" in error for error in errors)
        assert "signalled" not in [entry.event for entry in client.journal(recipient.id)]
        assert [task.id for task in client.tasks(namespace="north")] == [recipient.id]


def test_step_that_is_retried_signals_another_shard_once_with_its_call_id(tmp_path: Path) -> None:
    cluster = ShardedCluster(tmp_path, {"office": "a", "north": "b"}, MODULES)
    with cluster.running(), quorate.Client(cluster.url("a")) as client:
        eventually(lambda: not any(map(cluster.problems, cluster.ids)), 30.0, "all shards know the owners")
        sender = client.submit(flows.ship_in_steps, "north")
        sender.result(120)
        assert [entry.error.type for entry in client.journal(sender.id) if entry.error] == ["ConnectionError"] * 4
        (run,) = client.tasks(namespace="north")
        assert client.task(run.id).result(60) == [7, 1, 2, 2]
        assert [entry.event for entry in client.journal(run.id)].count("signalled") == 4


def test_any_shard_forwards_signals_and_journal_reads(tmp_path: Path) -> None:
    with ShardedCluster(tmp_path, {"office": "a", "north": "b"}, MODULES).running() as cluster:
        eventually(lambda: not any(map(cluster.problems, cluster.ids)), 30.0, "all shards know the owners")
        task = cluster.submit("a", "operated.approve", namespace="north", args=["o-1"])
        path = f"/v1/tasks/{task}"
        for name, value in (("shop%3Aunread", 1), ("shop%3Aunread", 1), ("approval", True)):
            sent = cluster.send(
                "a", "POST", f"{path}/signals/{name}", {"value": value}, headers={"Idempotency-Key": name}
            )
            assert (sent.status_code, sent.headers["Quorate-Forwarded-By"]) == (200, "a"), sent.text
        ended = cluster.wait_for_task("a", task)
        assert (ended["result"], ended["peer"], ended["workflow"]["unread_signals"]) == (True, "b", 1)
        entries: list[dict[str, Any]] = cluster.request("a", "GET", f"{path}/journal")[1]["entries"]
        assert [entry["name"] for entry in entries if entry["event"] == "signalled"] == ["shop:unread", "approval"]
        (child,) = (entry["call"] for entry in entries if entry.get("kind") == "task")
        assert (cluster.task("a", child)["parent"], cluster.task("a", child)["peer"]) == (task, "b")


def test_replay_command_reports_what_it_cannot_read(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("sys.path", [*sys.path])
    principals = "principals: {root: {}, tenant: {namespaces: [default]}}\n"
    with SecureCluster(tmp_path, more=MODULES + principals, tls=False).running() as cluster:

        def replay(principal: str, *scope: str) -> tuple[int, str]:
            monkeypatch.setenv("QUORATE_TOKEN", cluster.tokens[principal])
            code = main(["--endpoints", cluster.url("a"), "task", "replay", flows.__name__, *scope])
            return code, "".join(capsys.readouterr())

        eventually(lambda: not any(map(cluster.problems, cluster.ids)), 30.0, "all shards know the owners")
        with quorate.Client(cluster.url("a"), token=cluster.tokens["root"]) as client:
            wait_until_waiting(client, client.submit(flows.delegate, "private").id, "approval")
        assert replay("root")[0] == 0
        hidden = replay("tenant", "--namespace", "default")
        cluster.kill("b")
        incomplete = replay("root")
        assert (incomplete[0], incomplete[1].count("north")) == (2, 1), incomplete
        assert (hidden[0], "`read` permission in the namespace private" in hidden[1]) == (7, True), hidden
        assert replay("root", "--namespace", "default")[0] == 0


@pytest.mark.parametrize("processes", [False, True])
def test_embedded_peer_runs_a_workflow_and_logs_each_line_once(
    tmp_path: Path, capfd: pytest.CaptureFixture[str], processes: bool
) -> None:
    cluster = LiveCluster(tmp_path, "a", MODULES)
    with quorate.Peer(cluster.file, "a", processes=processes), quorate.Client(cluster.url("a")) as client:
        handle = client.submit(flows.talk, 2)
        for _ in range(2):
            wait_until_waiting(client, handle.id, "approval")
            handle.signal("approval", True)
        handle.result(30)
        lines = [line.text for part in client.logs(handle.id) for line in part.lines]
    assert [line for line in lines if line.endswith("0") and "structured" not in line] == [
        "printed 0",
        "logged 0",
        "step 0",
    ]
    assert capfd.readouterr().out.count("printed 0") == 1


def test_body_cannot_use_the_open_connection_of_a_client(tmp_path: Path) -> None:
    client: quorate.Client

    @quorate.workflow("operated.impatient")
    def impatient() -> None:
        client.signal(quorate.current().task, flows.approval, True)

    cluster = LiveCluster(tmp_path, "a")
    with quorate.Peer(cluster.file, "a", handlers=[impatient]), quorate.Client(cluster.url("a")) as client:
        handle = client.submit(impatient)
        assert "I/O (quorate.client)" in str(handle.exception(30))
        assert "signalled" not in [entry.event for entry in client.journal(handle.id)]

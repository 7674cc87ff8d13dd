"""Run every row of the table in the Celery guide, including the differences that it states."""

import json
import re
import subprocess
import sys
from collections import Counter
from collections.abc import Callable, Iterator
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any, TypeVar
from uuid import uuid4

import pytest

import quorate
from quorate import patterns
from quorate.cli import main
from quorate.client import default
from quorate.testing import Cluster
from tests.examples import celery_handlers as app
from tests.live.processes import ROOT, LiveCluster
from tests.polling import eventually

WAIT_S = 60.0
MODULES = "modules: [tests.examples.celery_handlers]\n"
TESTED_ROWS: list[str] = []

Test = TypeVar("Test", bound=Callable[..., object])


def row(*first_cells: str) -> Callable[[Test], Test]:
    """Declare the rows of the table that a test runs."""
    TESTED_ROWS.extend(first_cells)
    return pytest.mark.slow


@pytest.fixture(scope="module")
def marks(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("marks")


@pytest.fixture(scope="module")
def peers(tmp_path_factory: pytest.TempPathFactory, marks: Path) -> Iterator[LiveCluster]:
    with LiveCluster(tmp_path_factory.mktemp("peers"), "abc", MODULES).running(
        {app.MARKS_VARIABLE: str(marks)}
    ) as live:
        yield live


@pytest.fixture
def client(peers: LiveCluster, monkeypatch: pytest.MonkeyPatch) -> Iterator[quorate.Client]:
    monkeypatch.setattr(default, "_configured", None)  # Restores the default client afterwards.
    with quorate.configure([peers.url(peer) for peer in peers.ids]) as configured:
        yield configured


def wait_for_mark(marks: Path, name: str) -> None:
    eventually((marks / name).exists, WAIT_S, f"the handler reports {name}")


def test_every_row_of_the_table_has_a_test() -> None:
    page = (ROOT / "docs/celery.md").read_text("utf-8")
    first_cells = re.findall(r"^\| (.+?) \|", page, re.MULTILINE)
    assert sorted(first_cells[1:]) == sorted(TESTED_ROWS)


@row("`add.delay(1, 2)`")
async def test_submit(client: quorate.Client) -> None:
    assert app.add.submit(1, 2).result(WAIT_S) == 3
    assert await (await app.add.asubmit(1, 2)).result(WAIT_S) == 3
    with pytest.raises(TypeError, match="argument y"):
        app.add.submit(1, "2")  # type: ignore[arg-type]


@row("`add.apply_async(...)`")
def test_options(client: quorate.Client) -> None:
    handle = app.add.options(queue="reports", priority=5).submit(1, 2)
    assert (handle.result(WAIT_S), handle.info().queue, handle.info().priority) == (3, "reports", 5)


@row('`app.send_task("math.add")`')
def test_submit_by_name(client: quorate.Client) -> None:
    assert client.submit("math.add", 1, 2).result(WAIT_S) == 3
    with pytest.raises(quorate.RequestRejectedError, match="subtract"):
        client.submit("math.subtract", 1, 2)


@row("`delay` inside a task")
def test_child_is_created_only_if_the_handler_succeeds(client: quorate.Client) -> None:
    succeeding, failing = app.spawn.submit(1), app.spawn.submit(1, fail=True)
    assert succeeding.exception(WAIT_S) is None
    assert failing.exception(WAIT_S) is not None
    eventually(lambda: len(list(client.tasks(parent=succeeding.id))) == 1, WAIT_S)
    assert not list(client.tasks(parent=failing.id))


ON_COMMIT = """
import sys, django
from django.conf import settings
from django.db import transaction

backend = {"BACKEND": "quorate.contrib.django.QuorateBackend", "OPTIONS": {"ENDPOINTS": [sys.argv[1]]}}
database = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
apps = ["quorate.contrib.django"]
settings.configure(DATABASES={"default": database}, TASKS={"default": backend}, INSTALLED_APPS=apps)
django.setup()

from tests.examples.celery_handlers import add

for outcome in ("rollback", "commit"):
    with transaction.atomic():
        add.options(held=True, labels={"transaction": outcome}).submit(1, 2)
        transaction.set_rollback(outcome == "rollback")
"""


@row("`delay_on_commit`")
def test_submission_commits_with_the_transaction(client: quorate.Client, peers: LiveCluster) -> None:
    subprocess.run([sys.executable, "-c", ON_COMMIT, peers.url("a")], cwd=ROOT, check=True, timeout=WAIT_S)
    outcomes = [task.labels.get("transaction") for task in client.tasks(state="held")]
    assert list(filter(None, outcomes)) == ["commit"]


@row("`result.get()`")
def test_result_raises_the_original_class(client: quorate.Client) -> None:
    with pytest.raises(app.DeclinedError, match="visa was declined") as raised:
        app.decline.submit("visa").result(WAIT_S)
    assert isinstance(raised.value, quorate.TaskFailedError)
    assert raised.value.card == "visa"


@row("`result.get()` inside a task")
def test_only_a_workflow_can_wait(client: quorate.Client, peers: LiveCluster) -> None:
    assert app.wait_in_workflow.submit().result(WAIT_S) == 13
    with pytest.raises(quorate.TaskFailedError, match=r"@quorate\.workflow"):
        app.wait_for_subtask.submit(peers.url("a")).result(WAIT_S)


@row("`AsyncResult(id)`")
def test_lookup(client: quorate.Client) -> None:
    task = app.add.submit(1, 2).id
    assert app.add.handle(task).result(WAIT_S) == client.task(task).result(WAIT_S) == 3
    with pytest.raises(quorate.NotFoundError):
        client.task(task[:-6] + "000000").info()


@row("`result.state`, `result.ready()`")
def test_handle_reports_the_state(client: quorate.Client) -> None:
    handle = app.add.options(held=True).submit(1, 2)
    assert (handle.info().state, handle.done()) == ("held", False)
    handle.cancel()
    assert (handle.info().state, handle.done()) == ("cancelled", True)


@row("`result.revoke(terminate=True)`")
def test_cancel_interrupts_the_handler(client: quorate.Client, marks: Path) -> None:
    handle = app.spin.submit("cancel")
    wait_for_mark(marks, "cancel-started")
    assert handle.cancel()
    wait_for_mark(marks, "cancel-cleaned")
    with pytest.raises(quorate.TaskCancelledError):
        handle.result(WAIT_S)


@row("`revoke_by_stamped_headers`")
def test_bulk_cancellation_by_label(client: quorate.Client) -> None:
    stamped = app.add.options(held=True, labels={"stamp": "spring"})
    before, other = stamped.submit(1, 2), app.add.options(held=True).submit(1, 2)
    client.bulk.cancel(labels={"stamp": "spring"})
    assert [handle.info().state for handle in (before, other, stamped.submit(1, 2))] == ["cancelled", "held", "held"]


@row("Custom `headers`", "`argsrepr`, `kwargsrepr`")
def test_labels_and_arguments_are_stored(client: quorate.Client) -> None:
    handle = app.read_label.options(labels={"source": "web"}).submit("source")
    assert handle.result(WAIT_S) == "web"
    assert handle.info().args == {"name": "source"}


@row("The JSON serializer", "`ignore_result`")
def test_types(client: quorate.Client) -> None:
    values = [uuid4(), datetime.now(UTC), date(2030, 1, 2), Decimal("1.10"), b"\xff", (1, 2), {3: {4}}]
    assert app.echo.submit(values).result(WAIT_S) == values
    assert app.mirror.submit(app.Point(1, 2)).result(WAIT_S) == app.Point(2, 1)
    with pytest.raises(TypeError):
        app.echo.submit(app.Point(1, 2))
    assert app.echo.submit(Counter("aab")).result(WAIT_S) == {"a": 2, "b": 1}
    assert app.echo.submit(None).result(WAIT_S) is None
    with pytest.raises(quorate.TaskFailedError, match="cannot be stored"):
        app.return_object.submit().result(WAIT_S)


@row("Large messages")
def test_large_message(client: quorate.Client) -> None:
    assert app.echo.submit(b"x" * 5_000_000).result(WAIT_S) == b"x" * 5_000_000
    with pytest.raises(quorate.RequestRejectedError, match="args"):
        app.echo.submit(bytes(65 * 1024 * 1024))


@row("`bind=True`, `self.request`", "`get_task_logger`")
def test_context_and_log(client: quorate.Client) -> None:
    handle = app.describe.submit()
    assert handle.result(WAIT_S) == (handle.id, 1)
    assert [line.text for part in client.logs(handle.id, follow=True) for line in part.lines] == ["described"]


@row("`update_state`")
def test_progress(client: quorate.Client) -> None:
    handle = app.spin.submit("progress")
    eventually(lambda: client.diagnostics.progress(handle.id).message == "halfway", WAIT_S)
    assert (client.diagnostics.progress(handle.id).done, client.diagnostics.progress(handle.id).total) == (1, 2)
    handle.cancel()


@row("`parent_id`, `root_id`")
def test_parent_and_root(client: quorate.Client) -> None:
    root = app.spawn.submit(2).id
    (child,) = eventually(lambda: list(client.tasks(parent=root)), WAIT_S)
    (grandchild,) = eventually(lambda: list(client.tasks(parent=child.id)), WAIT_S)
    assert (grandchild.parent, grandchild.root) == (child.id, root)
    assert client.task(root).info().root is None


@row("`countdown`, `eta`")
def test_delay_and_not_before(client: quorate.Client) -> None:
    tomorrow = datetime.now(UTC) + timedelta(days=1)
    assert app.add.options(delay=timedelta(days=1)).submit(1, 2).info().state == "scheduled"
    assert app.add.options(not_before=tomorrow).submit(1, 2).info().state == "scheduled"
    assert app.add.options(delay=0.1).submit(1, 2).result(WAIT_S) == 3
    with pytest.raises((ValueError, quorate.RequestRejectedError), match="not_before"):
        app.add.options(not_before=tomorrow.replace(tzinfo=None)).submit(1, 2)


@row("`expires`")
def test_expires(client: quorate.Client) -> None:
    handle = app.add.options(held=True, expires=timedelta(milliseconds=100)).submit(1, 2)
    assert "expired" in str(handle.exception(WAIT_S))
    assert handle.info().started_at is None


@row("`soft_time_limit`, `time_limit`")
def test_timeout(client: quorate.Client, marks: Path) -> None:
    handle = app.spin.options(timeout=2).submit("timeout")
    assert isinstance(handle.exception(WAIT_S), quorate.TaskFailedError)
    wait_for_mark(marks, "timeout-interrupted")
    assert not (marks / "timeout-caught").exists()
    assert app.add.submit(1, 2).info().timeout == 300


@row("`autoretry_for`, `max_retries`")
def test_retry_policy(client: quorate.Client) -> None:
    handles = [app.unreliable.submit(is_transient=is_transient) for is_transient in (True, False)]
    assert all(handle.exception(WAIT_S) for handle in handles)
    assert [handle.info().attempt for handle in handles] == [3, 1]


@row("`self.retry(countdown=60)`")
def test_retry_after(client: quorate.Client) -> None:
    assert app.busy_once.options(retry=quorate.Retry(max=1)).submit().result(WAIT_S) == 2
    assert isinstance(app.busy_once.submit().exception(WAIT_S), quorate.TaskFailedError)


@row("`acks_late`, `task_reject_on_worker_lost`")
def test_task_of_a_lost_peer_runs_again(client: quorate.Client, peers: LiveCluster, marks: Path) -> None:
    handle = app.spin.submit("lost")
    wait_for_mark(marks, "lost-started")
    peer = handle.info().peer
    assert peer is not None
    peers.kill(peer)
    peers.start(peer, env={app.MARKS_VARIABLE: str(marks)})
    peers.wait_until_ready()
    assert handle.exception(WAIT_S) is None
    assert handle.info().attempt == 2


@row("`link`, `chain`")
def test_chain(client: quorate.Client) -> None:
    assert app.add.submit(10, y=app.add.submit(1, 2).output).result(WAIT_S) == 13
    assert patterns.sequential([app.echo.request([1, 2]), app.total]).submit().result(WAIT_S) == 3
    dependent = app.add.submit(app.decline.submit("visa").output, 1)
    assert isinstance(dependent.exception(WAIT_S), quorate.TaskFailedError)


@row("`link_error`")
def test_failure_handler(client: quorate.Client, marks: Path) -> None:
    failing = app.decline.options(on_failure=app.alarm.request("own-failure")).submit("visa")
    app.add.options(on_failure=app.alarm.request("failed-dependency")).submit(failing.output, 1)
    wait_for_mark(marks, "own-failure")
    wait_for_mark(marks, "failed-dependency")
    app.pay.options(on_failure=app.alarm.request("failed-chord")).submit("visa", catch=False)
    chain = patterns.sequential([app.decline.request("visa"), app.echo])
    chain.options(on_failure=app.alarm.request("failed-chain")).submit()
    wait_for_mark(marks, "failed-chord")
    wait_for_mark(marks, "failed-chain")
    assert app.pay.submit("visa", catch=True).result(WAIT_S) == -1


@row("`group`")
def test_group(client: quorate.Client) -> None:
    assert quorate.gather([app.add.submit(n, n) for n in range(3)], WAIT_S) == [0, 2, 4]
    assert list(client.map(app.total, [[1], [2, 3]])) == [1, 5]
    failing, other = client.submit_many([app.decline.request("visa"), app.add.options(delay=0.5).request(1, 2)])
    assert failing.exception(WAIT_S) is not None
    assert other.result(WAIT_S) == 3
    tasks = [app.decline.request("visa"), app.add.options(delay=0.5).request(1, 2)]
    assert patterns.parallel(tasks, failure_tolerance=50).submit().result(WAIT_S) == [None, 3]
    assert isinstance((strict := patterns.parallel(tasks).submit()).exception(WAIT_S), app.DeclinedError)
    assert sorted(task.state for task in client.tasks(parent=strict.id)) == ["failed", "succeeded"]
    assert patterns.parallel([]).submit().result(WAIT_S) == []


@row("`chord`")
def test_chord(client: quorate.Client) -> None:
    header = [app.add.submit(1, 2).output, app.total.submit([3, 4]).output]
    assert app.total.submit(header).result(WAIT_S) == 10
    assert patterns.map_reduce([[1, 2], [3, 4]], app.total, app.total).submit().result(WAIT_S) == 10


@row("Nested canvas")
def test_nesting(client: quorate.Client) -> None:
    chord = patterns.map_reduce([1, 2], app.echo, app.total)
    group = patterns.parallel([chord, app.wait_in_workflow.request(), app.add.request(2, 2)])
    assert patterns.sequential([group, app.total]).submit().result(WAIT_S) == 20


@row("`replace`")
def test_dependent_receives_the_result_of_the_replacement(client: quorate.Client) -> None:
    assert app.add.submit(app.replace_with_total.submit(4).output, 10).result(WAIT_S) == 16


@row("`add_to_chord`")
def test_workflow_adds_to_its_header(client: quorate.Client) -> None:
    assert app.grow.submit(3).result(WAIT_S) == 6


def test_code_blocks_run(cluster: Cluster) -> None:
    page = (ROOT / "docs/celery.md").read_text("utf-8")
    task, calls, chord, canvas = re.findall(r"```python\n(.*?)```", page, re.DOTALL)
    exec(task + chord + canvas, names := dict[str, Any](__name__="guide"))  # noqa: S102
    cluster.register(names["add"], names["notify"], names["sum_of_doubles"])
    assert names["submit_chord"]().exception() is None
    exec(calls, names)  # noqa: S102
    assert cluster.run(names["sum_of_doubles"], 3) == 7


@pytest.mark.parametrize(("waits", "state"), [(True, "succeeded"), (False, "cancelled")])
def test_other_tasks_of_a_failed_group_finish_only_if_the_workflow_waits(
    cluster: Cluster, waits: bool, state: str
) -> None:
    @quorate.task("math.add")
    def add(x: int, y: int) -> int:
        if not x:
            raise quorate.Fail
        quorate.current().sleep(10)
        return x + y

    canvas = re.findall(r"```python\n(.*?)```", (ROOT / "docs/celery.md").read_text("utf-8"), re.DOTALL)[-1]
    canvas = canvas.replace("return -1", "raise")
    if not waits:
        canvas = canvas.replace("handle.exception()", "pass")
    exec(canvas, names := dict[str, Any](__name__="guide", quorate=quorate, add=add))  # noqa: S102
    cluster.register(add, names["sum_of_doubles"])
    assert names["sum_of_doubles"].submit(3).exception() is not None
    cluster.run(60)
    assert sorted(task.state for task in cluster.tasks(handler="math.add")) == sorted(["failed", state, state])


@row("`priority`")
def test_higher_priority_starts_first(client: quorate.Client) -> None:
    client.pause("queue", "default/ranked")
    ranked = app.add.options(queue="ranked", throttle={"key": "ranked", "running": 1})
    low, high = (ranked.options(priority=priority).submit(1, 2) for priority in (-100, 100))
    client.resume("queue", "default/ranked")
    quorate.gather([low, high], WAIT_S)
    assert (high.info().fence or 0) < (low.info().fence or 0)


@row("`rate_limit`")
def test_throttle_applies_to_the_whole_cluster(client: quorate.Client, peers: LiveCluster) -> None:
    tasks = [peers.submit(peer, app.limited.name) for peer in peers.ids]

    def outcomes() -> list[str]:
        infos = [client.task(task).info() for task in tasks]
        return sorted(str(info.reason) if info.state == "ready" else info.state for info in infos)

    eventually(lambda: outcomes() == ["succeeded", "succeeded", "throttled"], WAIT_S)


@row("`task_routes`, `celery worker -Q`")
def test_where_selects_peers_and_queue_does_not(client: quorate.Client, peers: LiveCluster) -> None:
    handles = [app.on_c.submit() for _ in range(6)]
    handles += [app.shared_pid.options(queue="gpu", where={"peer": peer}).submit() for peer in peers.ids]
    quorate.gather(handles, WAIT_S)
    assert [handle.info().peer for handle in handles] == [*"cccccc", *peers.ids]


@row("celery-once, celery-singleton")
def test_unique_key(client: quorate.Client) -> None:
    once = app.add.options(unique_key="once", held=True)
    assert once.submit(1, 2).id == once.submit(3, 4).id


@row("`beat_schedule`, `crontab`", "django-celery-beat")
def test_schedules(client: quorate.Client) -> None:
    (occurrence,) = client.schedules.next(app.nightly.name, 1)
    assert (occurrence.at.hour, occurrence.at.minute) == (2, 30)
    client.schedules.set("edited", "0 0 1 1 *", app.add.request(1, 2))
    handle = client.schedules.trigger("edited")
    assert handle is not None
    assert handle.result(WAIT_S) == 3


@row("A beat entry's `expires`")
def test_scheduled_task_expires(client: quorate.Client) -> None:
    handle = client.schedules.trigger("never-starts")
    assert handle is not None
    assert isinstance(handle.exception(WAIT_S), quorate.TaskCancelledError)


@row("`--concurrency`")
def test_concurrency(tmp_path: Path) -> None:
    peer = LiveCluster(tmp_path, "a", MODULES + "workers: {min: 1, max: 1}\n")
    with peer.running({app.MARKS_VARIABLE: str(tmp_path)}), quorate.Client(peer.url("a")) as client:
        running = client.submit(app.spin, "only")
        wait_for_mark(tmp_path, "only-started")
        waiting = client.submit(app.add, 1, 2)
        with pytest.raises(TimeoutError):
            waiting.result(1)
        running.cancel()
        assert waiting.result(WAIT_S) == 3


@row("The prefork pool", "`worker_max_tasks_per_child`", "`worker_process_init`, `worker_process_shutdown`")
def test_worker_processes(tmp_path: Path) -> None:
    peer = LiveCluster(tmp_path, "a", MODULES + "workers: {processes: 1, recycle_after_tasks: 3}\n")
    with peer.running({app.MARKS_VARIABLE: str(tmp_path)}), quorate.Client(peer.url("a")) as client:
        first = client.run(app.shared_pid)
        assert client.run(app.shared_pid) == first
        assert client.run(app.isolated_pid) != first
        eventually(lambda: client.run(app.shared_pid) != first, WAIT_S, "the worker is recycled")
        assert (tmp_path / f"start-{first}").exists()
        wait_for_mark(tmp_path, f"stop-{first}")


@row("`task_prerun`, `task_postrun`, `task_failure`", "`task_revoked`")
def test_attempt_middleware(client: quorate.Client, marks: Path) -> None:
    cancelled = app.add.options(held=True).submit(1, 2)
    cancelled.cancel()
    failed = app.decline.submit("visa")
    failed.exception(WAIT_S)
    assert {path.name.partition("-")[0] for path in marks.glob(f"*-{failed.id}")} == {"before", "failed", "after"}
    assert not list(marks.glob(f"*-{cancelled.id}"))


@row("`before_task_publish`, `after_task_publish`")
def test_submit_middleware(client: quorate.Client, peers: LiveCluster) -> None:
    @quorate.submit_middleware
    def add_release(request: dict[str, Any]) -> Iterator[None]:
        request["labels"] = {"release": "7"}
        yield

    with quorate.Client(peers.url("a"), middleware=[add_release]) as other:
        assert other.submit(app.add, 1, 2).info().labels == {"release": "7"}
    assert not app.add.submit(1, 2).info().labels


@row("`celery status`, `celery inspect`")
def test_commands(client: quorate.Client, peers: LiveCluster, capsys: pytest.CaptureFixture[str]) -> None:
    task = app.add.options(held=True).submit(1, 2).id
    assert main(["--cluster", str(peers.file), "-o", "json", "status"]) == 0
    assert json.loads(capsys.readouterr().out)["leader"] in peers.ids
    assert main(["--cluster", str(peers.file), "task", "list", "--state", "held"]) == 0
    assert task in capsys.readouterr().out


@row("`task_always_eager`")
def test_fixture(cluster: Cluster) -> None:
    cluster.register(app.add)
    handle = app.add.options(delay=timedelta(days=1)).submit(1, 2)
    assert not handle.done()
    assert handle.result() == 3

"""Tests that need Django to be set up in the test process. `tests/live/test_django.py` runs them."""

import asyncio
import contextlib
import contextvars
import copy
import io
import os
import uuid
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from pathlib import Path
from types import SimpleNamespace

import django
import pytest
from asgiref.sync import async_to_sync, sync_to_async
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.core.management import CommandError, call_command
from django.db import connection, connections, transaction
from django.test import override_settings
from django.utils import timezone

import quorate
from quorate.client.transactional.table import SubmissionTable
from quorate.contrib.django import backlog, get_client
from quorate.contrib.django.api import InvalidTask, TaskResultDoesNotExist, signals, task_backends
from quorate.contrib.django.backend import find_relay
from quorate.contrib.django.database import DATABASE_THREADS
from quorate.contrib.django.transactions import DjangoDatabase
from tests.live.postgres import PostgresServer
from tests.live.processes import ROOT, LiveCluster
from tests.polling import eventually

BACKEND = "quorate.contrib.django.QuorateBackend"


@pytest.fixture(scope="module")
def postgres():
    with PostgresServer() as server:
        yield server


@pytest.fixture(scope="module")
def tasks(postgres, tmp_path_factory):
    """Start a peer for the site, set up Django, and return the module `shop.tasks`."""
    # The tasks of one test wait for each other in memory, so they must share a worker process.
    more = "modules: [quorate.contrib.django]\nworkers: {min: 4, max: 4, processes: 1}\n"
    cluster = LiveCluster(tmp_path_factory.mktemp("cluster"), "a", more)
    os.environ.update(
        DJANGO_SETTINGS_MODULE="site_settings", SITE_DATABASE_PORT=str(postgres.port), SITE_ENDPOINT=cluster.url("a")
    )
    postgres.query("CREATE TABLE shop_order (id serial PRIMARY KEY, name text)")
    with cluster.processes:
        environment = cluster.environment({"PYTHONPATH": f"{ROOT}{os.pathsep}{Path(__file__).parent}"})
        cluster.processes.start("a", cluster.command("a"), env=environment)
        django.setup()
        call_command("migrate", "quorate", verbosity=0)
        from shop import tasks

        cluster.wait_until_ready()
        yield tasks


@pytest.fixture(autouse=True)
def _close_connections(tasks):
    yield
    connections.close_all()


@contextlib.contextmanager
def rolled_back(using="default"):
    with transaction.atomic(using):
        yield
        transaction.set_rollback(True, using)


def finished(result):
    eventually(lambda: result.refresh() or result.is_finished, 60, "the task has finished")
    return result


def value_of(result):
    assert finished(result).status == "SUCCESSFUL", result.errors
    return result.return_value


def wait_for_delivery():
    eventually(lambda: all(each.state != "pending" for each in backlog.list()), 60, "the relay has sent every row")


def manage(*arguments):
    call_command("quorate_submissions", *arguments, stdout=(output := io.StringIO()))
    return output.getvalue()


def exists(result):
    try:
        result.refresh()
    except TaskResultDoesNotExist:
        return False
    return True


# --- The Tasks API ---


def test_result_reports_arguments_and_times(tasks):
    result = tasks.echo.enqueue(1, ("a", b"b"), two={2: None})
    assert (result.status, result.attempts) == ("READY", 0)
    assert value_of(result) == [[1, ["a", "b"]], {"two": {"2": None}}]
    loaded = tasks.echo.get_result(result.id)
    assert (loaded.args, loaded.kwargs) == ([1, ["a", "b"]], {"two": {"2": None}})
    assert (loaded.worker_ids, loaded.errors, loaded.backend) == (["a"], [], "default")
    assert loaded.enqueued_at <= loaded.started_at == loaded.last_attempted_at <= loaded.finished_at


@pytest.mark.parametrize("use_tz", [True, False])
@pytest.mark.parametrize("is_deferred", [False, True])
def test_loaded_result_equals_the_enqueued_one(tasks, use_tz, is_deferred):
    with override_settings(USE_TZ=use_tz):
        later = tasks.echo.using(run_after=timezone.now() + timedelta(days=1), priority=3)
        with transaction.atomic() if is_deferred else contextlib.nullcontext():
            result = later.enqueue((1, 2**70, 0.1), {"$result": "x"}, tag={"$quorate": "uuid", "value": "no"})
        enqueued_at = result.enqueued_at
        assert later.get_result(result.id) == async_to_sync(later.aget_result)(result.id) == result
        async_to_sync(result.arefresh)()
        assert result.enqueued_at == enqueued_at


def test_times_stay_in_order_if_the_clock_of_the_caller_is_ahead(tasks, monkeypatch):
    ahead = timezone.now() + timedelta(hours=1)
    monkeypatch.setattr(timezone, "now", lambda: ahead)
    result = finished(tasks.echo.enqueue())
    assert ahead == result.enqueued_at <= result.started_at <= result.last_attempted_at <= result.finished_at
    assert tasks.echo.get_result(result.id) == result


def test_start_time_does_not_change_when_a_task_is_retried(tasks):
    result = finished(tasks.fail.enqueue("builtin"))
    before = result.enqueued_at, result.started_at
    get_client().retry(result.id)
    eventually(lambda: result.refresh() or result.attempts == 2, 60, "the second attempt has started")
    assert (result.enqueued_at, result.started_at) == before


def test_async_api(tasks):
    result = async_to_sync(tasks.create_async.aenqueue)("async")
    assert value_of(result) == "async"
    assert async_to_sync(tasks.create_async.aget_result)(result.id).return_value == "async"


def test_priority_and_queue_reach_the_cluster(tasks):
    results = [tasks.add.enqueue(1), tasks.add.using(priority=-3, queue_name="default").enqueue(1)]
    wait_for_delivery()
    stored = [get_client().task(result.id).info() for result in results]
    loaded = [tasks.add.get_result(result.id).task for result in results]
    assert [(task.priority, task.queue) for task in stored] == [(7, "mail"), (-3, "default")]
    assert [(task.priority, task.queue_name) for task in loaded] == [(7, "mail"), (-3, "default")]


@pytest.mark.parametrize("use_tz", [True, False])
def test_run_after_delays_the_task_and_cancellation_fails_it(tasks, use_tz):
    expected = timezone.now() + timedelta(hours=1)
    with override_settings(USE_TZ=use_tz):
        run_after = timezone.now() + timedelta(hours=1)
        result = tasks.add.using(run_after=run_after).enqueue(1)
        loaded = tasks.add.get_result(result.id)
    assert (loaded.status, loaded.task.run_after) == ("READY", run_after)
    wait_for_delivery()
    stored = get_client().task(result.id).info()
    assert stored.state == "scheduled"
    assert abs(stored.not_before - expected) < timedelta(minutes=10)
    get_client().cancel(result.id)
    assert finished(result).errors[0].exception_class is quorate.TaskCancelledError


def test_context_and_signals(tasks, postgres):
    enqueued = []

    def on_enqueued(task_result, **_kwargs):
        enqueued.append(task_result.id)

    signals.task_enqueued.connect(on_enqueued)
    with transaction.atomic():
        deferred = tasks.describe.using(priority=2).enqueue("x")
        assert enqueued == [deferred.id]
        assert deferred.enqueued_at is not None
    direct = tasks.describe.using(backend="eager").enqueue(word="y")
    assert enqueued == [deferred.id, direct.id]
    assert value_of(deferred) == [deferred.id, 1, "RUNNING", ["x"], 2, "default", "x"]
    assert value_of(direct) == [direct.id, 1, "RUNNING", [], 0, "eager", "y"]
    sent = postgres.query(f"SELECT name FROM shop_order WHERE name LIKE '{deferred.id}%' ORDER BY id")
    assert sent == [f"{deferred.id} QuorateBackend {status}" for status in ("RUNNING", "SUCCESSFUL")]


def test_attempts_are_counted(tasks):
    result = task_backends["default"].get_result(
        get_client().options(retry=quorate.Retry(max=1)).submit("shop.tasks.second_attempt").id
    )
    assert value_of(result) == 2
    assert result.worker_ids == ["a", "a"]
    assert result.started_at < result.last_attempted_at


def test_errors_have_their_class_and_traceback(tasks, postgres):
    expected = [
        (tasks.fail.enqueue("own"), tasks.OutOfStockError),
        (tasks.fail.enqueue("builtin"), ValueError),
        (tasks.fail.enqueue("result"), TypeError),
        (tasks.fail_async.enqueue(), tasks.OutOfStockError),
    ]
    for result, kind in expected:
        assert finished(result).status == "FAILED"
        assert [error.exception_class for error in result.errors] == [kind]
        assert f"{result.id} QuorateBackend FAILED" in postgres.query("SELECT name FROM shop_order")
    assert "KeyError: 'cause'" in expected[0][0].errors[0].traceback


@pytest.mark.parametrize(
    ("args", "kwargs", "error"),
    [((), {}, TypeError), ((1,), {"c": 1}, TypeError), ((object(),), {}, TypeError), ((float("nan"),), {}, ValueError)],
)
def test_invalid_arguments_fail_before_the_commit(tasks, args, kwargs, error):
    with transaction.atomic(), pytest.raises(error):
        tasks.add.enqueue(*args, **kwargs)


def test_decorated_tasks_and_tasks_of_other_backends_run(tasks):
    assert value_of(tasks.price.enqueue(5)) == "5 EUR"
    assert value_of(tasks.elsewhere.using(backend="default").enqueue()) == "moved"


def test_django_task_is_an_ordinary_handler(tasks):
    handle = get_client().submit("shop.tasks.add", a=1, b=2)
    assert handle.result(60) == tasks.add.get_result(handle.id).return_value == 3
    with pytest.raises(quorate.RequestRejectedError, match="unknown"):
        get_client().submit("shop.tasks.add", a=1, unknown=2)


@pytest.mark.parametrize("name", ["shop.tasks.not_a_task", "os.getpid"])
def test_undeclared_functions_do_not_run(tasks, name):
    with pytest.raises(quorate.RequestRejectedError, match=name):
        get_client().submit(name)


def test_unknown_results_do_not_exist(tasks):
    native = get_client().submit("builtin.echo").id
    for result_id in ("", "../cluster", f"tx-{uuid.uuid4().hex}", "01JD2X5Q8ZK4M7N9P3R6T1V0WB", native):
        with pytest.raises(TaskResultDoesNotExist):
            tasks.add.get_result(result_id)


def list_problems():
    return [f"{message.id} {message.msg}" for message in checks.run_checks()]


@pytest.fixture
def _autocommit(monkeypatch):
    monkeypatch.setitem(connections.settings["manual"], "AUTOCOMMIT", True)


@pytest.mark.usefixtures("_autocommit")
def test_system_checks(tasks):
    assert list_problems() == []
    direct = {"TRANSACTIONAL": False}
    invalid = {
        "default": {"BACKEND": BACKEND, "OPTIONS": {"ENDPOINT": "a:1"}},
        "address": {"BACKEND": BACKEND, "OPTIONS": {"ENDPOINTS": "a:port", **direct}},
        "queue": {"BACKEND": BACKEND, "QUEUES": ["two words"], "OPTIONS": direct},
        "second": {"BACKEND": BACKEND},
    }
    with override_settings(TASKS=invalid):
        assert [message.id for message in checks.run_checks()] == [f"quorate.E00{number}" for number in (1, 2, 3, 5)]
        with pytest.raises(InvalidTask, match="invalid queue name"):
            tasks.add.using(backend="queue", queue_name="two words")
        with pytest.raises(ImproperlyConfigured, match="only the first Quorate backend"):
            tasks.add.using(backend="second", queue_name="default").enqueue(1)


@pytest.mark.usefixtures("_autocommit")
@pytest.mark.parametrize(
    ("alias", "setting", "value"),
    [("default", "AUTOCOMMIT", False), ("other", "AUTOCOMMIT", False), ("other", "ATOMIC_REQUESTS", True)],
)
def test_system_check_rejects_a_transaction_that_tasks_cannot_join(tasks, monkeypatch, alias, setting, value):
    monkeypatch.setitem(connections.settings["default"], "ATOMIC_REQUESTS", True)
    monkeypatch.setitem(connections.settings[alias], setting, value)
    (problem,) = list_problems()
    assert problem.startswith(f"quorate.E006 DATABASES[{alias!r}]")
    assert f"turn {setting}" in problem
    with override_settings(TASKS={"default": {"BACKEND": BACKEND, "OPTIONS": {"TRANSACTIONAL": False}}}):
        assert list_problems() == []


@pytest.mark.usefixtures("_autocommit")
def test_system_check_rejects_routers_that_do_not_create_the_table(tasks):
    with override_settings(DATABASE_ROUTERS=[SimpleNamespace(allow_migrate=lambda *_, **__: False)]):
        (problem,) = list_problems()
    assert problem.startswith("quorate.E006 Quorate stores submissions in the database 'default'")


# --- Transactions ---


def test_only_committed_tasks_are_submitted(tasks):
    with rolled_back():
        discarded = tasks.add.enqueue(1)
        eager = tasks.echo.using(backend="eager").enqueue()
    with transaction.atomic():
        with rolled_back():
            in_savepoint = async_to_sync(tasks.add.aenqueue)(2)
        with transaction.atomic():
            items = [1]
            kept = tasks.echo.enqueue(items)
        items.append(2)
        assert tasks.echo.get_result(kept.id) == kept
    assert value_of(kept) == [[[1]], {}]
    assert [exists(result) for result in (discarded, in_savepoint, eager)] == [False, False, True]


@pytest.mark.parametrize("aliases", [["other"], ["default", "other"], ["other", "default"]])
def test_submission_in_a_transaction_of_another_database_is_rejected(tasks, aliases):
    results = []
    with contextlib.ExitStack() as blocks:
        for alias in aliases:
            blocks.enter_context(transaction.atomic(alias))
        with pytest.raises(transaction.TransactionManagementError, match="on the database 'other'"):
            tasks.add.enqueue(1)
        transaction.on_commit(lambda: results.append(tasks.add.enqueue(2)), using="other")
    assert list(map(value_of, results)) == [2]


@pytest.mark.parametrize("block", [contextlib.nullcontext, transaction.atomic])
def test_submission_in_a_manual_transaction_is_rejected(tasks, block):
    transaction.set_autocommit(False)
    with block(), pytest.raises(transaction.TransactionManagementError, match="autocommit is off"):
        tasks.receipt.submit("manual")


def test_submit_commits_with_the_transaction(tasks):
    from billing.tasks.invoices import invoice

    with rolled_back():
        discarded = [invoice.submit(["rolled back"])]
    with transaction.atomic():
        with rolled_back():
            discarded.append(async_to_sync(invoice.asubmit)(["savepoint"]))
        names = ["committed"]
        kept = invoice.options(priority=3).submit(names)
        names.clear()
        tasks.Order.objects.create(name="committed")
        with pytest.raises(TypeError):
            invoice.submit()
        for handle in (kept, invoice.handle(kept.id)):
            assert handle.state == "scheduled"
            with pytest.raises(RuntimeError, match="until its transaction commits"):
                handle.result()
    assert kept.result(60) == invoice.handle(kept.id).result(60) == 1
    assert [(task.args, task.priority) for task in get_client().tasks(handler=invoice.name)] == [
        ({"names": ["committed"]}, 3)
    ]
    for handle in discarded:
        with pytest.raises(quorate.NotFoundError):
            invoice.handle(handle.id).result()


@pytest.mark.parametrize("name", ["place", "place_async"])
def test_submit_in_a_handler_commits_with_its_transaction_or_else_with_its_result(tasks, name):
    getattr(tasks, name).options(namespace=name).submit(name).result(60)
    wait_for_delivery()
    receipts = list(get_client().tasks(handler="shop.receipt", namespace=name))
    assert sorted(task.args["name"].removeprefix(f"{name} ") for task in receipts) == [
        "async attempt=2",
        "async is_rolled_back=False",
        "attempt=2",
        "callback is_rolled_back=False",
        "context attempt=2",
        "immediate callback",
        "is_rolled_back=False",
        "key",
    ]
    assert [task.labels for task in receipts] == [{"marked": "yes"}] * 8


@pytest.mark.parametrize("how", ["argument", "after"])
def test_task_in_a_transaction_of_a_handler_cannot_depend_on_a_staged_task(tasks, how):
    with pytest.raises(quorate.TaskFailedError, match="submit both inside"):
        tasks.depend_on_staged_task.submit(how).result(60)
    assert list(backlog.list()) == []


def test_signal_follows_its_workflow_in_one_transaction(tasks):
    async def resume(task):
        handle = tasks.connect.ahandle(task)
        await handle.signal(tasks.resume, True)
        return handle

    with transaction.atomic():
        submitted = tasks.connect.submit()
        with rolled_back():
            submitted.signal(tasks.resume, False)
        handle = async_to_sync(resume)(submitted.id)
    async_to_sync(handle.result)(60)
    assert [entry.value for entry in get_client().journal(handle.id) if entry.event == "signalled"] == [True]


def test_async_handle_works_after_the_thread_of_its_request_has_left(tasks):
    async def view():
        handle = await tasks.receipt.asubmit("background")
        await sync_to_async(connections.close_all)()
        return handle, contextvars.copy_context()

    async def continue_in_background():
        handle, context = await sync_to_async(async_to_sync(view), thread_sensitive=False)()
        await asyncio.create_task(handle.result(60), context=context)
        return await asyncio.create_task(tasks.receipt.ahandle(handle.id).state(), context=context)

    assert asyncio.run(continue_in_background()) == "succeeded"


def test_row_of_a_slow_transaction_is_delivered_after_later_rows(tasks):
    with transaction.atomic():
        slow = tasks.add.enqueue(1)
        with ThreadPoolExecutor(1) as pool:
            assert pool.submit(lambda: (value_of(tasks.add.enqueue(2)), connections.close_all())).result()[0] == 2
    assert value_of(slow) == 1


def test_command_lists_retries_and_discards_a_rejected_row(tasks):
    client = get_client()
    client.namespaces.set("default", closed=True)
    try:
        retried, discarded = finished(tasks.add.enqueue(1)), finished(tasks.add.enqueue(2))
    finally:
        client.namespaces.reset("default")
    assert retried.errors[0].exception_class is quorate.RequestRejectedError
    assert [line.split("\t")[:2] for line in manage("list").splitlines()] == [
        [retried.id, "rejected"],
        [discarded.id, "rejected"],
    ]
    assert 'quorate_transactional_submissions{state="rejected"} 2.0' in manage("metrics")
    manage("discard", discarded.id)
    manage("retry", "--rejected")
    assert value_of(retried) == 1
    assert not exists(discarded)
    with pytest.raises(CommandError, match="is not a rejected submission"):
        manage("retry", retried.id)


def test_migration_matches_the_model(tasks):
    call_command("makemigrations", "quorate", check=True, dry_run=True, verbosity=0)


# --- Connections ---


def create_orders(tasks):
    results = [task.enqueue(str(number)) for number in range(20) for task in (tasks.create, tasks.create_async)]
    assert [value_of(result) for result in results] == [result.args[0] for result in results]
    connections.close_all()


def count_connections(postgres, condition="true"):
    others = "backend_type = 'client backend' AND pid <> pg_backend_pid() AND query NOT LIKE '%quorate_submission%'"
    return postgres.query(f"SELECT count(*) FROM pg_stat_activity WHERE {others} AND {condition}")[0]


def test_database_restart_between_tasks_fails_none(tasks, postgres):
    create_orders(tasks)
    if connection.settings_dict["CONN_MAX_AGE"]:
        assert count_connections(postgres) > 0
    else:
        eventually(lambda: count_connections(postgres) == 0, 30, "the workers have closed their connections")
    postgres.restart()
    create_orders(tasks)


def test_database_connection_that_has_refused_a_write_is_replaced(tasks):
    for task in (tasks.write_to_demoted_server, tasks.write_to_demoted_server_async):
        assert "read-only" in finished(task.enqueue()).errors[0].traceback
    create_orders(tasks)


@pytest.mark.parametrize("fault", ["SET default_transaction_read_only = on", "SET idle_session_timeout = 1"])
def test_connection_in_a_thread_of_the_handler_is_replaced_after_one_failure(tasks, postgres, fault):
    value_of(tasks.query_in_own_thread.enqueue(fault))
    if "timeout" in fault:
        eventually(lambda: count_connections(postgres, "query LIKE 'SET idle%'") == 0, 30, "the session has ended")
    write = "DELETE FROM shop_order WHERE false"
    assert [finished(tasks.query_in_own_thread.enqueue(write)).status for _ in range(2)] == ["FAILED", "SUCCESSFUL"]
    finished(tasks.query_in_own_thread.enqueue("SELECT pg_terminate_backend(pg_backend_pid())"))


@pytest.mark.parametrize("how", ["block", "statement", "manual"])
def test_database_transaction_that_a_handler_leaves_open_is_rolled_back(tasks, postgres, how):
    value_of(tasks.leave_transaction_open.enqueue(how))
    errors = finished(tasks.leave_transaction_open_async.enqueue(how)).errors
    assert [error.exception_class for error in errors] == [transaction.TransactionManagementError] * (how != "manual")
    eventually(lambda: count_connections(postgres, "state = 'idle in transaction'") == 0, 30, "no transaction is open")
    create_orders(tasks)
    assert not tasks.Order.objects.filter(name="left open").exists()


@pytest.mark.parametrize("how", ["block", "statement", "autocommit"])
def test_write_on_a_shared_thread_does_not_join_the_transaction_of_an_earlier_call(tasks, how):
    value_of(tasks.write_after_open_transaction.enqueue(how))
    assert tasks.Order.objects.filter(name=f"after {how}").count() == 1


def test_caller_that_holds_a_connection_needs_no_second_one_from_the_pool(tasks, monkeypatch):
    find_relay().stop()  # The next thread reads the settings again.
    connection.ensure_connection()
    monkeypatch.setattr(connections["default"], "settings_dict", copy.deepcopy(connection.settings_dict))
    monkeypatch.setitem(connections.settings["default"]["OPTIONS"], "pool", {"is_unusable": True})
    # The relay of the worker must not deliver the row instead.
    connection.cursor().execute("CREATE TABLE private (LIKE quorate_submission INCLUDING ALL)")
    monkeypatch.setattr(find_relay(), "_table", SubmissionTable(DjangoDatabase("default", "private")))

    async def submit_and_wait():
        handle = await tasks.receipt.asubmit("pool")
        await tasks.receipt.ahandle(handle.id).info()
        await handle.result(60)
        return await tasks.receipt.ahandle(handle.id).cancel()

    try:
        assert async_to_sync(submit_and_wait)() is False
    finally:
        find_relay().stop()  # Its thread reads the private table.


def test_database_restart_between_the_steps_of_a_workflow_fails_none(tasks, postgres):
    counting, adding = (get_client().submit(workflow, "step") for workflow in (tasks.count_twice, tasks.add_twice))
    eventually(lambda: counting.state == adding.state == "blocked", 30, "both workflows wait")
    if not connection.settings_dict["CONN_MAX_AGE"]:
        eventually(lambda: count_connections(postgres) == 0, 30, "the steps have closed their connections")
    postgres.restart()
    for handle in (adding, counting):
        handle.signal(tasks.resume, True)
        handle.result(60)
    assert counting.result()[1] == 2


def test_database_connection_is_closed_when_a_workflow_waits(tasks, postgres):
    postgres.restart()
    handle = get_client().submit(tasks.connect)
    eventually(lambda: handle.state == "blocked", 30, "the workflow waits")
    eventually(lambda: count_connections(postgres) == 0, 30, "its thread has closed the connection")
    handle.signal(tasks.resume, True)
    handle.result(60)


def test_database_query_in_the_body_of_a_workflow_is_rejected(tasks):
    with pytest.raises(RuntimeError, match=r"move it into a @quorate\.step"):
        get_client().run(tasks.peek)


def test_database_restart_during_tasks_is_retried(tasks, postgres):
    handles = [get_client().submit(task) for task in (tasks.interrupted, tasks.interrupted_async)]
    eventually(lambda: count_connections(postgres, "wait_event = 'PgSleep'") == 2, 60, "both tasks are in a query")
    postgres.stop()
    failed = finished(tasks.create.using(backend="eager").enqueue("while down"))
    postgres.start()
    assert failed.errors[0].exception_class is django.db.OperationalError
    assert all(handle.result(60) > 1 for handle in handles)
    create_orders(tasks)


def test_database_connections_of_async_tasks_are_limited(tasks, postgres):
    assert tasks.EVERYONE > postgres.MAX_CONNECTIONS > DATABASE_THREADS
    postgres.query("INSERT INTO shop_order (name) VALUES ('row'), ('row'), ('row')")
    results = [tasks.read_together.enqueue(number) for number in range(tasks.EVERYONE)]
    assert [value_of(result) for result in results] == [2] * tasks.EVERYONE

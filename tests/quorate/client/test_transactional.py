"""The rounds of a relay, on a real table and a simulated cluster."""

import logging
from collections.abc import Iterator, Mapping
from typing import Any

import pytest

import quorate
from quorate.client.protocol.tasks import build_signal
from quorate.client.transactional import relay as relay_module
from quorate.client.transactional.backlog import Backlog
from quorate.client.transactional.delivery import DOUBT_LIMIT_MS, Round
from quorate.client.transactional.handles import TransactionalHandle, write_signal
from quorate.client.transactional.problems import DEPLOY_GRACE_MS, MAX_PAUSE_MS, make_problem, plan_retry_ms
from quorate.client.transactional.relay import CLAIM_MS, Commit, Relay, read_clock_ms, run_round
from quorate.client.transactional.rows import Row
from quorate.client.transactional.table import MAX_ROUND_ROWS, RECEIPT_RETENTION_MS, Claim, MemoryDatabase, Result
from quorate.errors import QuorateError, RequestRejectedError
from quorate.testing import Cluster
from tests.live import transaction_handlers
from tests.live.transaction_handlers import LAST, collect, confirm, echo, number


class Application:
    """Commits rows without delivering them, so that the test decides when a round runs."""

    def __init__(self, cluster: Cluster) -> None:
        self.runner = cluster._runner
        self.relay = Relay(MemoryDatabase(), lambda: self.runner)
        self.table = self.relay.find_table(self.runner)
        self.backlog = Backlog(lambda: self.relay)

    def execute(self, statement: str, parameters: Mapping[str, Any], /) -> Result:
        raise AssertionError("a simulated cluster has a private table")

    def on_commit(self, commit: Commit, /) -> None:
        self.table.insert(commit.row, self.table.database.execute)

    def submit(self, request: Mapping[str, Any]) -> quorate.Handle[Any]:
        return TransactionalHandle.submit(self.relay, self, request)

    def signal(self, task: Any, value: int) -> None:
        write_signal(self.relay, self, task, build_signal(number, value), "")

    @property
    def now_ms(self) -> int:
        return read_clock_ms(self.runner)

    def deliver(self) -> None:
        while run_round(self.table, self.runner) is not None:
            pass

    def claim(self, ids: list[str], token: str = "other") -> list[str]:
        return [row.id for row in self.table.claim(ids, Claim(token, self.now_ms, self.now_ms + CLAIM_MS))]

    def deliver_and_crash(self) -> None:
        """Run a round that dies after the cluster has answered."""
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(Round, "_record", lambda *_: None)
            run_round(self.table, self.runner)

    def list_states(self) -> list[str]:
        return [each.state for each in self.backlog.list()]


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with Cluster(peers=1) as cluster:
        cluster.register(transaction_handlers)
        cluster.run(1)
        yield cluster


@pytest.fixture
def app(cluster: Cluster) -> Application:
    return Application(cluster)


@pytest.mark.parametrize(
    "options", [{}, {"delay": 60}, {"key": "own"}, {"key": "own", "delay": 60}, {"unique_key": "u"}]
)
def test_row_gives_one_task_if_the_relay_dies_before_recording_it(
    cluster: Cluster, app: Application, options: Any
) -> None:
    handle = app.submit(confirm.options(**options).request(7))
    app.deliver_and_crash()
    cluster.run(100)
    assert app.list_states() == ["pending"]
    app.deliver()
    assert app.list_states() == []
    assert (handle.result(), len(list(cluster.tasks()))) == (7, 1)


def test_signals_arrive_once_and_in_order_if_the_relay_dies(cluster: Cluster, app: Application) -> None:
    handle = app.submit(collect.request())
    for value in (1, 2):
        app.signal(handle, value)
    app.deliver_and_crash()
    app.signal(handle.id, LAST)
    app.deliver()
    assert app.list_states() == ["pending"] * 4
    cluster.run(CLAIM_MS / 1000)
    app.deliver()
    assert handle.result() == [1, 2]


def test_relay_does_not_overtake_a_signal_that_another_has_claimed(cluster: Cluster, app: Application) -> None:
    workflow = collect.options(unique_key="c").submit()
    app.signal(workflow, 1)
    app.submit(collect.options(unique_key="c").request() | {"signal": build_signal(number, 2)})
    task = app.submit(confirm.request(3))
    first, second, third = app.table.list_due(app.now_ms)
    assert app.claim([first]) == [first]
    assert app.table.list_due(app.now_ms) == [third]
    assert app.claim([first, second, third], "racing") == [task.id]


def test_postponed_signal_holds_back_only_its_own_workflow(cluster: Cluster, app: Application) -> None:
    unknown = app.submit({"handler": "orders.later"})
    other = app.submit(collect.request())
    for handle in (unknown, other):
        app.signal(handle, 1)
        app.signal(handle, LAST)
    app.deliver()
    assert other.result() == [1]
    assert "no peer has ever registered" in (unknown.info().reason or "")
    cluster.run(2 * DEPLOY_GRACE_MS / 1000)
    app.deliver()
    assert app.list_states() == ["pending"] * 3
    cluster.register(quorate.workflow("orders.later")(collect.handler.function))
    cluster.run(MAX_PAUSE_MS / 1000)
    assert unknown.result() == [1]


def test_delay_and_expiry_count_from_the_call(cluster: Cluster, app: Application) -> None:
    called_at = cluster.wall_time
    delayed = app.submit(confirm.options(delay=100).request(1))
    expired = app.submit(confirm.options(expires=30, held=True).request(2))
    cluster.run(60)
    app.deliver()
    assert abs(((delayed.info().not_before or called_at) - called_at).total_seconds() - 100) < 1
    cluster.run(1)
    assert expired.state == "cancelled"


def test_debounced_rows_keep_their_order(app: Application) -> None:
    handles = [app.submit(confirm.options(unique_key="u", debounce=5).request(order)) for order in range(3)]
    assert quorate.gather(handles) == [2, 2, 2]


def test_handle_is_a_dependency_in_another_namespace(cluster: Cluster, app: Application) -> None:
    first = app.submit(echo.options(namespace="shop").request({"$result": "data"}))
    second = app.submit(echo.request(first.output))
    assert second.result() == cluster.task(first.id).result() == {"$result": "data"}


def test_rejected_row_is_kept_and_blocks_only_its_dependents(
    cluster: Cluster, app: Application, caplog: pytest.LogCaptureFixture
) -> None:
    first = confirm.options(key="taken").submit(1)
    rejected = app.submit(confirm.options(key="taken", delay=1).request(2))
    dependent, other = app.submit(echo.request(rejected.output)), app.submit(confirm.request(3))
    with caplog.at_level(logging.ERROR, "quorate"):
        assert other.result() == 3
    assert f"rejected the transactional submission {rejected.id}" in caplog.text
    assert (app.list_states(), rejected.state) == (["rejected"] * 2, "failed")
    for call in (rejected.result, rejected.cancel):
        with pytest.raises(quorate.RequestRejectedError, match="already used"):
            call()
    first.result()
    cluster.bulk.purge(ids=[first.id])
    assert app.backlog.retry(rejected.id)
    assert app.backlog.retry(dependent.id)
    assert dependent.result() == 2


def test_warning_about_an_unknown_handler_says_what_to_do(app: Application, caplog: pytest.LogCaptureFixture) -> None:
    app.submit({"handler": "orders.later"})
    with caplog.at_level(logging.WARNING, "quorate"):
        app.deliver()
    assert "a task of orders.later, will be retried: no peer has registered the handler" in caplog.text
    assert "quorate docs guide/transactions#monitoring" in caplog.text
    (pending,) = app.backlog.list()
    assert "orders.later" in pending.error


@pytest.mark.parametrize("body", ["{", "[]", "{}", '{"key": "k", "delay": [1]}'])
def test_damaged_row_is_rejected_and_blocks_no_others(cluster: Cluster, app: Application, body: str) -> None:
    before, damaged, after = (app.submit(confirm.request(order)) for order in range(3))
    damage = f"UPDATE quorate_submission SET body = :body, created_ms = -{DEPLOY_GRACE_MS} WHERE id = :id"  # noqa: S608
    app.table.database.execute(damage, {"body": body, "id": damaged.id})
    app.deliver()
    (rejected,) = app.backlog.list()
    assert (rejected.id, rejected.state, before.result(), after.result()) == (damaged.id, "rejected", 0, 2)
    assert app.backlog.discard(damaged.id)


def test_rows_that_keep_failing_hold_back_only_their_own_streams(cluster: Cluster, app: Application) -> None:
    failing = [app.submit({"handler": "orders.later", "unique_key": "u"})]
    failing += [app.submit({"handler": "orders.later"}) for _ in range(MAX_ROUND_ROWS)]
    for _ in range(2):
        app.deliver()
        cluster.run(1)
    behind = app.submit({"handler": "orders.later", "unique_key": "u"})
    new = [app.submit(confirm.request(1)), app.submit(confirm.options(unique_key="u").request(2))]
    due = app.table.list_due(app.now_ms)
    assert behind.id not in due
    assert due == [handle.id for handle in [*new, *failing]][:MAX_ROUND_ROWS]
    run_round(app.table, app.runner)
    assert len(list(cluster.tasks())) == len(new)


def test_signal_through_a_handle_reaches_only_a_task_of_its_handler(app: Application) -> None:
    app.signal(confirm.handle(collect.submit().id), 1)
    app.deliver()
    (rejected,) = app.backlog.list()
    assert "is not a task of the handler 'orders.confirm'" in rejected.error
    assert app.backlog.discard(rejected.id)
    assert app.list_states() == []


def test_outage_keeps_rows_and_shows_their_age(cluster: Cluster, app: Application) -> None:
    cluster.kill("a")
    kept = app.submit(confirm.request(1))
    with pytest.raises(TimeoutError, match="not delivered"):
        kept.result(20)
    with pytest.raises(quorate.ConnectError, match="not delivered"):
        kept.cancel()
    metrics = dict(line.rsplit(" ", 1) for line in app.backlog.render_metrics().decode().splitlines())
    assert metrics['quorate_transactional_submissions{state="pending"}'] == "1.0"
    assert float(metrics["quorate_oldest_transactional_submission_seconds"]) >= 20
    cluster.restart("a")
    assert (kept.result(), len(list(cluster.tasks()))) == (1, 1)


def test_cancel_waits_for_the_delivery(cluster: Cluster, app: Application) -> None:
    handle = app.submit(confirm.options(delay=60).request(1))
    assert app.list_states() == ["pending"]
    assert handle.cancel("too late")
    assert (app.list_states(), [task.state for task in cluster.tasks()]) == ([], ["cancelled"])
    with pytest.raises(quorate.TaskCancelledError, match="too late"):
        handle.result()


@pytest.mark.parametrize("is_forgotten", [False, True])
def test_row_that_has_been_in_doubt_for_long_is_never_sent_again(
    cluster: Cluster, app: Application, is_forgotten: bool
) -> None:
    handle = app.submit(confirm.request(1))
    app.deliver_and_crash()
    cluster.run(DOUBT_LIMIT_MS / 1000 + 1)
    if is_forgotten:
        cluster.bulk.purge(handler=confirm.name)
    app.deliver()
    assert len(list(cluster.tasks())) == (not is_forgotten)
    assert handle.state == ("failed" if is_forgotten else "succeeded")


def test_row_that_was_never_sent_does_not_expire(cluster: Cluster, app: Application) -> None:
    handle = app.submit(confirm.request(1))
    cluster.kill("a")
    run_round(app.table, app.runner)
    cluster.restart("a")
    cluster.run(2 * DOUBT_LIMIT_MS / 1000)
    assert handle.result() == 1


def test_receipt_resolves_the_id_of_a_submission_with_its_own_key(
    app: Application, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(relay_module, "RELAY_FINDERS", [lambda: app.relay])
    first, repeated = (app.submit(confirm.options(key="own").request(1)) for _ in range(2))
    assert confirm.handle(first.id).result() == confirm.handle(repeated.id).result() == 1
    assert first.info().id == repeated.info().id
    with pytest.raises(quorate.NotFoundError):
        echo.handle(first.id).info()
    assert not app.table.delete_expired(app.now_ms)
    assert app.table.delete_expired(app.now_ms + RECEIPT_RETENTION_MS)
    assert app.table.find(first.id) is None


def test_submit_middleware_runs_once_at_the_call(cluster: Cluster, app: Application) -> None:
    calls = []

    @quorate.submit_middleware
    def add_trace(request: dict[str, Any]) -> Iterator[None]:
        calls.append(request["handler"])
        request["traceparent"] = f"00-{'a' * 32}-{'b' * 16}-01"
        yield

    cluster._core.middleware = (add_trace,)
    handle = app.submit(confirm.request(1))
    assert calls == [confirm.name]
    handle.result()
    assert (calls, handle.info().trace_id) == ([confirm.name], "a" * 32)


def test_invalid_submission_raises_at_the_call(app: Application) -> None:
    with pytest.raises(ValueError, match="priority"):
        app.submit(confirm.options(priority=1000).request(1))
    with pytest.raises(ValueError, match="unique_key"):
        app.submit(collect.request() | {"signal": build_signal(number, 1)})
    with pytest.raises(quorate.NotFoundError):
        app.signal("key=guessed", 1)
    assert app.list_states() == []


@pytest.mark.parametrize(
    ("error", "retries"),
    [
        (quorate.OutcomeUnknownError(), (True, True)),
        (make_problem(401, "unauthorized", "", ""), (True, True)),
        (make_problem(403, "forbidden", "namespace", ""), (True, True)),
        (make_problem(421, "wrong_cluster", "Quorate-Cluster", ""), (True, True)),
        (make_problem(429, "quota", "", ""), (True, True)),
        (RequestRejectedError(404, {"detail": "a proxy's page"}), (True, True)),
        (make_problem(400, "bad_field", "args.currency", ""), (True, False)),
        (make_problem(409, "already_ended", "", ""), (False, False)),
        (make_problem(413, "too_large", "args", ""), (False, False)),
    ],
)
def test_rejection_is_final_only_if_waiting_cannot_help(error: QuorateError, retries: tuple[bool, bool]) -> None:
    row = Row(id="tx", handler="h", body="", size_bytes=0, created_ms=0)
    assert tuple(plan_retry_ms(row, error, now_ms) is not None for now_ms in (1, DEPLOY_GRACE_MS)) == retries


def test_workflow_signals_another_by_the_id_of_its_submission(cluster: Cluster, app: Application) -> None:
    @quorate.workflow("orders.notify")
    def notify(task: str) -> None:
        collect.handle(task).signal(number, LAST)

    cluster.register(notify)
    handle = app.submit(collect.request())
    app.submit(notify.request(handle.id))
    assert handle.result() == []


def test_handle_from_find_signals_the_run_that_it_has_found(app: Application) -> None:
    collect.options(unique_key="c").submit()
    found = collect.find(unique_key="c")
    app.signal(found, 1)
    app.signal(found, LAST)
    app.deliver()
    assert found.result() == [1]


def test_filters_accept_the_id_of_a_submission(cluster: Cluster, app: Application) -> None:
    @quorate.workflow("orders.place")
    def place() -> int:
        return confirm(1)

    cluster.register(place)
    handle, _ = app.submit(place.request()), app.submit(place.request())
    with pytest.raises(quorate.NotFoundError, match="no task for the submission"):
        list(cluster.tasks(parent=handle.id))
    assert cluster.bulk.preview("purge", ids=[handle.id]).matched == 0
    app.deliver()
    cluster.run(60)
    for children in (cluster.tasks(parent=handle.id), cluster.tasks(root=handle.id)):
        assert [child.parent for child in children] == [handle.info().id]
    assert cluster.bulk.purge(root=handle.id).done == 1
    assert cluster.bulk.purge(ids=[handle.id]).done == 1
    assert len(list(cluster.tasks())) == 2

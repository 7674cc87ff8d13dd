"""How the application uses each stable feature before and after a procedure.

Each function is a generator with three stages, between which the test performs procedures:

1. It leaves work waiting.
2. It finishes that work.
3. It checks that the cluster still has the outcome, and still recognizes the keys.

The client can change between two stages, so a function keeps task IDs instead of handles. Growing also changes
the client's principal, to which all idempotency keys except those of tasks belong.
"""

import random
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from typing import Any

import httpx
import pytest

import quorate
from quorate import testing
from quorate.types import TaskInfo
from tests.operations.installation import POLL_S, TIMEOUT_S, Installation
from tests.operations.shop import tasks
from tests.polling import eventually

Stages = Iterator[None]
Feature = Callable[[Installation, str], Stages]

DAY_S = 86_400
LARGE_BYTES = 100_000


def wait_for(condition: Callable[[], Any], what: str) -> Any:
    return eventually(condition, TIMEOUT_S, what, every_s=POLL_S)


def read_result(site: Installation, task: str, handler: Any = None) -> Any:
    return site.client.task(task, handler).result(TIMEOUT_S)


def read_error(site: Installation, task: str) -> BaseException | None:
    return site.client.task(task).exception(TIMEOUT_S)


def read_info(site: Installation, task: str) -> TaskInfo:
    return site.client.task(task).info()


def is_known(site: Installation, task: str) -> bool:
    try:
        read_info(site, task)
    except quorate.NotFoundError:
        return False
    return True


def wait_for_stage(site: Installation, task: str, stage: str) -> None:
    assert site.client.read(task, tasks.stage, after=0, timeout=TIMEOUT_S).value == stage


# --- Tasks ---


def waiting_tasks(site: Installation, name: str) -> Stages:
    item = tasks.Item("tea", timedelta(seconds=1))
    held = site.client.submit(tasks.pack.options(held=True), item)
    blocked = site.client.submit(tasks.pack, held.output).id
    scheduled = site.client.submit(tasks.book.options(delay=DAY_S), name, "remind").id
    yield
    assert [read_info(site, task).state for task in (held.id, blocked, scheduled)] == ["held", "blocked", "scheduled"]
    site.client.ready(held.id)
    site.client.cancel(scheduled)
    assert read_result(site, blocked, tasks.pack) == tasks.Item("tea", timedelta(seconds=4))
    yield
    assert isinstance(read_error(site, scheduled), quorate.TaskCancelledError)
    dependent = site.client.submit(tasks.pack, site.client.task(blocked).output)
    assert dependent.result(TIMEOUT_S) == tasks.Item("aet", timedelta(seconds=8))


def running_task(site: Installation, name: str) -> Stages:
    task = site.client.submit(tasks.export, name).id
    wait_for(lambda: site.read_ledger(name), "the task runs")
    yield
    site.set_flag(name)
    fence = read_result(site, task)
    assert site.list_effects(name) == ["export"]
    yield
    assert read_result(site, task) == fence


def keys(site: Installation, name: str) -> Stages:
    def submit() -> str:
        return site.client.submit(tasks.book.options(key=name), name, "pay").id

    def submit_unique() -> str:
        return site.client.submit(tasks.book.options(unique_key=name, held=True), name, "refresh").id

    paid, unique = submit(), submit_unique()
    receipt = read_result(site, paid)
    yield
    assert (submit(), submit_unique()) == (paid, unique)
    site.client.ready(unique)
    read_result(site, unique)
    yield
    assert (submit(), read_result(site, paid)) == (paid, receipt)
    assert site.client.find(tasks.book, unique_key=name).id == unique
    assert site.list_effects(name) == ["pay", "refresh"]


def large_values(site: Installation, name: str) -> Stages:
    document = random.Random(name).randbytes(LARGE_BYTES)
    finished = site.client.submit(tasks.reverse, document).id
    held = site.client.submit(tasks.reverse.options(held=True), document[1:]).id
    read_result(site, finished)
    yield
    site.client.ready(held)
    assert read_result(site, held, tasks.reverse) == document[:0:-1]
    yield
    assert read_result(site, finished, tasks.reverse) == document[::-1]


def retries(site: Installation, name: str) -> Stages:
    failed = site.client.submit(tasks.ship.options(retry=quorate.Retry(max=1, schedule=[0.1])), name).id
    assert isinstance(read_error(site, failed), quorate.TaskFailedError)
    yield
    assert [task.id for task in site.client.tasks(open_failures=True, search=name)] == [failed]
    assert read_info(site, failed).attempt >= 2
    site.set_flag(name)
    site.client.retry(failed)
    receipt = read_result(site, failed)
    yield
    assert read_result(site, failed) == receipt
    assert site.client.count(open_failures=True, search=name) == 0


def timeouts(site: Installation, _name: str) -> Stages:
    task = site.client.submit(tasks.hang.options(held=True)).id
    yield
    site.client.ready(task)
    assert "Timeout" in str(read_error(site, task))
    yield
    assert read_info(site, task).state == "failed"


def priorities(site: Installation, name: str) -> Stages:
    """Two tasks wait in a paused queue, and share a throttle."""
    site.client.pause("queue", f"default/{name}")
    queued = tasks.book.options(queue=name, throttle={"key": name, "running": 1})
    waiting = [site.client.submit(queued.options(priority=priority), name, "send").id for priority in (-50, 50)]
    yield
    infos = [read_info(site, task) for task in waiting]
    assert [(info.state, info.priority) for info in infos] == [("ready", -50), ("ready", 50)]
    site.client.resume("queue", f"default/{name}")
    receipts = [read_result(site, task) for task in waiting]
    yield
    assert [read_result(site, task) for task in waiting] == receipts


def placement(site: Installation, name: str) -> Stages:
    unplaced = site.client.submit(tasks.book.options(where={"region": "nowhere"}), name, "wait").id
    yield
    assert read_info(site, unplaced).state == "ready"
    site.client.cancel(unplaced)
    peers = site.list_executors()
    placed = [site.client.submit(tasks.book.options(where={"peer": peer}), name, peer).id for peer in peers]
    for task in placed:
        read_result(site, task)
    yield
    assert [read_info(site, task).peer for task in placed] == peers


def hooks_and_logs(site: Installation, name: str) -> Stages:
    def read_log() -> list[str]:
        return [line.text for attempt in site.client.logs(task) for line in attempt.lines]

    task = site.client.submit(tasks.greet.options(held=True), name).id
    yield
    site.client.ready(task)
    assert read_result(site, task) is True
    wait_for(lambda: read_log()[-2:] == ["before the handler", f"hello {name}"], "the log has the output")
    yield
    assert read_info(site, task).labels == {"origin": "shop"}


# --- Workflows ---


def open_sagas(site: Installation, name: str) -> Stages:
    """Of two orders that await a signal in a saga, one is approved and the other is cancelled."""
    approved, cancelled = (site.client.submit(tasks.order, subject).id for subject in (name, f"{name}-cancelled"))
    for task in (approved, cancelled):
        wait_for_stage(site, task, "charged")
    yield
    site.set_flag(name)
    site.client.signal(approved, tasks.approval, "ada")
    site.client.cancel(cancelled)
    assert read_result(site, approved) == "ada"
    assert isinstance(read_error(site, cancelled), quorate.TaskCancelledError)
    yield
    assert site.client.read(approved, tasks.stage).value == "shipped"
    assert site.list_effects(name) == ["open", "charge", "ship"]
    assert site.list_effects(f"{name}-cancelled") == ["open", "charge", "refund"]


def compensated_saga(site: Installation, name: str) -> Stages:
    task = site.client.submit(tasks.order, name).id
    site.client.signal(task, tasks.approval, "bob")
    assert isinstance(read_error(site, task), quorate.TaskFailedError)
    yield
    site.set_flag(name)
    site.client.retry(task, from_="failure")
    assert read_result(site, task) == "bob"
    yield
    assert site.list_effects(name) == ["open", "charge", "refund", "charge", "ship"]


def failed_child_workflow(site: Installation, name: str) -> Stages:
    document = random.Random(name).randbytes(LARGE_BYTES)
    task = site.client.submit(tasks.fulfil, name, document).id
    assert isinstance(read_error(site, task), quorate.TaskFailedError)
    executions = site.read_ledger(name)
    yield
    site.set_flag(name)
    assert site.client.bulk.retry(ids=[task]).done == 1
    assert read_result(site, task, tasks.fulfil) == document[::-1]
    yield
    assert [entry for entry in site.read_ledger(name) if entry["action"] == "label"] == executions
    assert site.list_effects(name) == ["label", "ship"]


def sleeping_workflow(site: Installation, name: str) -> Stages:
    """The workflow has an unread signal, whose key the cluster must remember."""
    task = site.client.submit(tasks.subscribe, name).id
    wait_for_stage(site, task, "asleep")
    site.client.signal(task, tasks.approval, "unread", key=name)
    journal, sender = list(site.client.journal(task)), site.principal
    yield
    if site.principal == sender:
        site.client.signal(task, tasks.approval, "unread", key=name)
    assert list(site.client.journal(task))[: len(journal)] == journal
    info = read_info(site, task)
    assert (info.state, info.workflow and info.workflow.unread_signals) == ("scheduled", 1)
    site.client.cancel(task)
    assert isinstance(read_error(site, task), quorate.TaskCancelledError)
    yield
    assert site.list_effects(name) == ["unsubscribe"]


def updates(site: Installation, name: str) -> Stages:
    task = site.client.submit(tasks.cart).id

    def add(amount: int) -> int:
        return site.client.update(task, tasks.add, amount, key=f"{name}-{amount}", timeout=TIMEOUT_S)

    assert add(3) == 3
    sender = site.principal
    yield
    assert site.principal != sender or add(3) == 3
    assert [add(4), add(0), read_result(site, task)] == [7, 7, 7]
    sender = site.principal
    yield
    assert site.principal != sender or add(4) == 7


def journal_replay(site: Installation, name: str) -> Stages:
    task = site.client.submit(tasks.order, name).id
    wait_for_stage(site, task, "charged")
    yield
    journal = testing.save_journal(site.client, task, site.directory / "journals")
    # Only a later release can replay its own journals, which the test lets it do after each procedure.
    assert site.release is not None or testing.replay_journals(journal, tasks) == 1
    site.client.cancel(task, force=True)
    yield
    assert read_info(site, task).state == "cancelled"


# --- Schedules ---


def schedules(site: Installation, name: str) -> Stages:
    def trigger() -> str:
        handle = site.client.schedules.trigger(name, key=name)
        assert handle is not None
        return handle.id

    site.client.schedules.set(name, "0 0 1 1 *", tasks.book.request(name, "report"))
    triggered = trigger()
    read_result(site, triggered)
    sender = site.principal
    yield
    ticks = site.client.count(handler=tasks.tick.name, state="succeeded")
    assert site.principal != sender or trigger() == triggered
    site.client.schedules.set(name, "every 1s", tasks.book.request(name, "poll"))
    wait_for(lambda: "poll" in site.list_effects(name), "the changed schedule fires")
    site.client.schedules.delete(name)
    wait_for(lambda: site.client.count(handler=tasks.tick.name, state="succeeded") > ticks, "the declared one fires")
    yield
    assert name not in [schedule.name for schedule in site.client.schedules.list()]
    occurrences = [task.occurrence for task in site.client.tasks(handler=tasks.tick.name)]
    assert len(set(occurrences)) == len(occurrences)


# --- Coordination ---


def held_lock(site: Installation, name: str) -> Stages:
    """A lease that has not ended keeps others out, even if its holder cannot renew it after a restore."""

    def acquire() -> int:
        with site.open_http() as http:
            response = http.post(f"/v1/locks/{name}/acquire", json={"owner": name, "ttl": DAY_S})
        assert response.status_code == 200, response.text
        return int(response.json()["fence"])

    fence = wait_for(acquire, "the lock is granted")
    yield
    lock = site.client.lock(name, ttl=TIMEOUT_S, wait=0)
    with pytest.raises(quorate.ConflictError):
        lock.acquire()
    lock.force_release(fence=fence, immediate=True)
    with lock as grant:
        assert grant.fence > max(fence, site.highest_fence)
    yield
    assert not site.client.lock(name).info().holders


def other_primitives(site: Installation, name: str) -> Stages:
    """These have the same names in every batch, so each use continues from the tokens of the last one."""
    for _stage in range(2):
        with (
            site.client.semaphore("gateway", 2, ttl=TIMEOUT_S) as permit,
            site.client.election("head", name, ttl=TIMEOUT_S) as leadership,
            quorate.standby(group="shop", task="mail", liveness_check_interval=TIMEOUT_S, client=site.client) as active,
        ):
            assert min(permit.fence, leadership.fence, active.fence) > site.highest_fence
        yield


# --- Integrations and operations ---


def transactional_submissions(site: Installation, name: str) -> Stages:
    mail, *held = site.submit_in_transactions(name)
    wait_for(lambda: all(is_known(site, task) for task in (mail, *held)), "the relays deliver the submissions")
    yield
    for task in held:
        site.client.ready(task)
    receipts = [read_result(site, task) for task in (mail, *held)]
    yield
    assert [read_result(site, task) for task in (mail, *held)] == receipts
    assert sorted(site.list_effects(name)) == ["django", "mail", "sqlalchemy"]


def flask_and_fastapi(site: Installation, name: str) -> Stages:
    held = site.submit_from_views(name)
    yield
    for task in held:
        site.client.ready(task)
    receipts = [read_result(site, task) for task in held]
    yield
    assert [read_result(site, task) for task in held] == receipts
    assert sorted(site.list_effects(name)) == ["fastapi", "flask"]


def access_control_and_metrics(site: Installation, name: str) -> Stages:
    principal = site.principal
    task = site.client.submit(tasks.book.options(held=True), name, "audit").id
    yield
    site.client.ready(task)
    read_result(site, task)
    assert site.client.run(tasks.look_up, task) == tasks.book.name
    with site.open_http() as http:
        metrics = http.get("/metrics")
        if site.has_worker:  # Only the peer that runs an attempt measures it.
            assert 'quorate_tasks_finished_total{state="succeeded"}' in metrics.text
            metrics = httpx.get(f"http://{site.worker_http}/metrics", timeout=TIMEOUT_S)
        assert f'handler="{tasks.book.name}"' in metrics.text
        if site.members:
            assert http.get("/v1/snapshot").status_code == 403
            assert http.get("/v1/tasks", headers={"Authorization": "Bearer wrong"}).status_code == 401
    yield
    assert read_info(site, task).principal == principal


STABLE_FEATURES: dict[str, list[Feature]] = {
    "Tasks, with their clients, arguments, retries, timeouts, priorities, placement, hooks and logs.": [
        waiting_tasks,
        running_task,
        keys,
        large_values,
        retries,
        timeouts,
        priorities,
        placement,
        hooks_and_logs,
    ],
    "Workflows.": [open_sagas, compensated_saga, failed_child_workflow, sleeping_workflow, updates],
    "Schedules.": [schedules],
    "Locks, semaphores and elections with their fencing tokens, and standby.": [held_lock, other_primitives],
    # The test modes and the fixture never contact a real cluster.
    "The test tools: the test modes, the pytest fixture and journal replay.": [journal_replay],
    "The Django and SQLAlchemy integrations.": [transactional_submissions],
    "Flask and FastAPI applications with a standalone peer.": [flask_and_fastapi],
    "Operating one cluster or a lone peer, including workers, access control, backups, upgrades and metrics.": [
        access_control_and_metrics
    ],
}
"""The functions that cover each item of the list in `docs/reference/compatibility.md`."""


class Batch:
    """One use of every feature. Creating it runs the first stage."""

    def __init__(self, site: Installation, name: str) -> None:
        features = [feature for group in STABLE_FEATURES.values() for feature in group]
        self._stages = [feature(site, f"{name}-{feature.__name__}") for feature in features]
        self.advance()

    def advance(self) -> None:
        """Run the next stage of all features at the same time, so that their waits overlap."""
        with ThreadPoolExecutor(len(self._stages)) as pool:
            list(pool.map(lambda stages: next(stages, None), self._stages))

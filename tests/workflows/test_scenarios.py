"""The conformance scenarios of workflows, written as a user would write them, each with a sync and an async body."""

import asyncio
import contextlib
import dataclasses
import itertools
import re
import sys
from collections import Counter
from datetime import timedelta
from types import ModuleType
from typing import Any

import msgspec
import pytest
from click.testing import CliRunner

import quorate
from quorate.cli.common.connection import CliConnection
from quorate.cli.tasks.replay import replay
from quorate.testing import Cluster

pytestmark = pytest.mark.exhaustive

pytest_plugins = ["pytester"]

HOUR, DAY = 3_600, 86_400
approval = quorate.Signal("approval", bool)
message = quorate.Signal("message", str | None)


class CardDeclinedError(Exception):
    def __init__(self, card: str, *, code: int) -> None:
        super().__init__(f"{card} was declined with {code}")


class Outside:
    """The systems that the tasks and steps of a scenario use."""

    cluster: Cluster
    broken: set[str]

    @classmethod
    def call(cls, name: str) -> str:
        cls.cluster.effect("call", what=name, key=quorate.current().call_id)
        if name in cls.broken:
            raise quorate.Fail(f"{name} is broken")
        return name.upper()

    @classmethod
    def calls(cls) -> list[str]:
        return [effect.data["what"] for effect in cls.cluster.effects("call")]


@quorate.task("t.work")
def work(name: str, seconds: float = 0) -> str:
    if seconds and not quorate.current().sleep(seconds):
        raise InterruptedError
    return Outside.call(name)


@quorate.task("t.work_async")
async def work_async(name: str, seconds: float = 0) -> str:
    await asyncio.sleep(seconds)
    return Outside.call(name)


@quorate.step("t.inline")
def inline(name: str) -> str:
    return Outside.call(name)


@quorate.step("t.inline_async")
async def inline_async(name: str) -> str:
    return Outside.call(name)


@quorate.step("t.owe")
def owe(name: str, seconds: float = 0) -> None:
    """Do nothing, so that the only effect is that of the compensation, `work(name, seconds)`."""


owe.compensation(work)


@dataclasses.dataclass
class Style:
    """Selects the sync or the async version of a scenario's workflow."""

    cluster: Cluster
    is_async: bool

    def declare(self, sync_body: Any, async_body: Any, name: str = "t.flow", **options: Any) -> Any:
        return quorate.workflow(name, **options)(async_body if self.is_async else sync_body)

    def deploy(self, sync_body: Any, async_body: Any, name: str = "t.flow", **options: Any) -> Any:
        self.cluster.deploy(workflow := self.declare(sync_body, async_body, name, **options))
        return workflow


@pytest.fixture(params=["sync", "async"])
def style(request: pytest.FixtureRequest, cluster: Cluster) -> Style:
    Outside.cluster, Outside.broken = cluster, set()
    cluster.register(work, work_async, book_travel, cancel_travel, book_room)
    return Style(cluster, request.param == "async")


def events(cluster: Cluster, task: str, event: str) -> list[Any]:
    return [entry for entry in cluster.journal(task) if entry.event == event]


@pytest.mark.parametrize("killed_after", [1, 2, 3, 4, 5])
def test_01_committed_calls_do_not_run_again_after_a_crash(cluster: Cluster, style: Style, killed_after: int) -> None:
    @quorate.step
    def checkpoint(done: int) -> None:
        if done == killed_after:
            cluster.effect("crash")

    def flow() -> list[str]:
        results = []
        for number, call in enumerate(list[Any]([work, inline, work, inline, inline]), 1):
            results.append(call(f"c{number}"))
            checkpoint(number)
        return results

    async def flow_async() -> list[str]:
        results = []
        for number, call in enumerate(list[Any]([work_async, inline_async] * 2 + [inline_async]), 1):
            results.append(await call(f"c{number}"))
            checkpoint(number)
        return results

    cluster.when("crash", lambda effect: cluster.kill(effect.peer))
    assert cluster.run(style.deploy(flow, flow_async)) == ["C1", "C2", "C3", "C4", "C5"]
    assert Outside.calls() == ["c1", "c2", "c3", "c4", "c5"]


def test_02_step_runs_again_with_the_same_idempotency_key(cluster: Cluster, style: Style) -> None:
    def flow() -> list[str]:
        return [inline("charge"), inline("charge")]

    async def flow_async() -> list[str]:
        return [await inline_async("charge"), await inline_async("charge")]

    cluster.when("call", lambda effect: cluster.kill(effect.peer))
    assert cluster.run(style.deploy(flow, flow_async)) == ["CHARGE", "CHARGE"]
    crashed, repeated, second = cluster.effects("call")
    assert crashed.peer != repeated.peer
    assert crashed.data["key"] == repeated.data["key"] != second.data["key"]


def test_03_frozen_peer_records_nothing_after_another_has_continued(cluster: Cluster, style: Style) -> None:
    @quorate.step
    def locate() -> str:
        cluster.effect("located")
        quorate.current().put("located", token := f"{quorate.current().fence}")
        return token

    def flow() -> str:
        work(token := locate())
        approval.get()
        return token

    async def flow_async() -> str:
        await work_async(token := locate())
        await approval
        return token

    cluster.when("located", lambda effect: cluster.freeze(effect.peer, for_s=20))
    handle = style.deploy(flow, flow_async).submit()
    cluster.run(15)
    frozen, successor = cluster.effects("located")
    journal = list(cluster.via(successor.peer).journal(handle.id))
    cluster.run(15)
    assert list(cluster.journal(handle.id)) == journal
    handle.signal(approval, True)
    assert handle.result() == cluster.value("located") == f"{successor.fence}" != f"{frozen.fence}"
    assert Outside.calls() == [f"{successor.fence}"]


@pytest.fixture
def one_slot(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.testing.cluster.SLOTS", 1)
    monkeypatch.setattr("quorate.testing.workers.SLOTS", 1)


@pytest.mark.quorate(peers=1)
@pytest.mark.usefixtures("one_slot")
@pytest.mark.parametrize("sleepers", [10, pytest.param(1_000, marks=pytest.mark.slow)])
def test_04_waiting_workflows_hold_no_slot(cluster: Cluster, style: Style, sleepers: int) -> None:
    def sleeper() -> None:
        quorate.sleep(DAY)

    async def sleeper_async() -> None:
        await asyncio.sleep(DAY)

    def flow(depth: int) -> str:
        return str(nested(depth - 1)) if depth > 1 else work("leaf")

    async def flow_async(depth: int) -> str:
        return str(await nested(depth - 1)) if depth > 1 else await work_async("leaf")

    cluster.force_replays = False  # The peer itself must ask for the slot.
    sleeping, nested = style.deploy(sleeper, sleeper_async, "t.sleeper"), style.deploy(flow, flow_async)
    cluster.submit_many([sleeping.request()] * sleepers)
    cluster.run(sleepers / 20)
    assert nested.submit(3).result(timeout=0.9) == "LEAF"
    assert Counter(task.state for task in cluster.tasks(handler="t.sleeper")) == {"scheduled": sleepers}
    cluster.run(DAY + 60)
    assert Counter(task.state for task in cluster.tasks(handler="t.sleeper")) == {"succeeded": sleepers}


def test_05_sleep_survives_a_restart_of_all_peers_and_ignores_the_timeout(cluster: Cluster, style: Style) -> None:
    def flow() -> None:
        quorate.sleep(timedelta(days=30))

    async def flow_async() -> None:
        await asyncio.sleep(30 * DAY)

    handle = style.deploy(flow, flow_async, timeout=60).submit()
    cluster.run(timedelta(days=10))
    cluster.kill(*cluster.peers, for_s=5)
    cluster.run(10)
    handle.result()
    assert 30 * DAY < cluster.now < 30 * DAY + 5
    assert handle.info().error is None


@pytest.mark.quorate(seeds=3)
def test_06_parallel_branches_get_their_own_results(cluster: Cluster, style: Style) -> None:
    def flow() -> list[list[str]]:
        first = {work.submit(name): name for name in "abc"}
        second = {first[done]: work.submit(f"{done.result()}2") for done in quorate.as_completed(first)}
        return [quorate.gather([handle, second[name]]) for handle, name in first.items()]

    async def branch(name: str) -> list[str]:
        first = await work_async(name)
        return [first, await inline_async(f"{first}2")]

    async def flow_async() -> list[list[str]]:
        return await asyncio.gather(*map(branch, "abc"))

    cluster.latency = (0.0, 0.5)
    assert cluster.run(style.deploy(flow, flow_async)) == [["A", "A2"], ["B", "B2"], ["C", "C2"]]
    assert sorted(Outside.calls()) == ["A2", "B2", "C2", "a", "b", "c"]


def test_07_winner_of_a_race_does_not_change(cluster: Cluster, style: Style) -> None:
    def flow() -> str:
        winner: str = next(quorate.as_completed([work.submit("slow", 20), work.submit("fast", 5)])).result()
        quorate.sleep(60)
        return winner

    async def flow_async() -> str:
        racers = [asyncio.create_task(work_async("slow", 20)), asyncio.create_task(work_async("fast", 5))]
        (winner,), _ = await asyncio.wait(racers, return_when=asyncio.FIRST_COMPLETED)
        await asyncio.sleep(60)
        return str(winner.result())

    assert cluster.run(style.deploy(flow, flow_async)) == "FAST"
    assert Outside.calls() == ["fast", "slow"]


def test_08_early_signals_are_read_once_and_in_order(cluster: Cluster, style: Style) -> None:
    def flow() -> list[str | None]:
        read = []
        with contextlib.suppress(TimeoutError):
            while True:
                read.append(message.get(timeout=60))
        return read

    async def flow_async() -> list[str | None]:
        read = []
        with contextlib.suppress(TimeoutError):
            while True:
                read.append(await asyncio.wait_for(message, 60))
        return read

    handle = style.deploy(flow, flow_async).options(delay=5).submit()
    for text in ("one", "two", "two", "three"):
        cluster.signal(handle.id, message, text, key=text)
    assert handle.info().attempt == 0
    assert handle.result() == ["one", "two", "three"]


def test_09_timeouts_and_none_are_distinct_in_every_replay(cluster: Cluster, style: Style) -> None:
    def flow() -> list[str | None]:
        seen: list[str | None] = []
        while None not in seen:
            try:
                seen.append(message.get(timeout=HOUR))
            except TimeoutError:
                seen.append("timeout")
        work(repr(seen))
        quorate.sleep(DAY)
        return seen

    async def flow_async() -> list[str | None]:
        seen: list[str | None] = []
        while None not in seen:
            try:
                async with asyncio.timeout(HOUR):
                    seen.append(await message)
            except TimeoutError:
                seen.append("timeout")
        await work_async(repr(seen))
        await asyncio.sleep(DAY)
        return seen

    handle = style.deploy(flow, flow_async).submit()
    cluster.run(2.5 * HOUR)
    handle.signal(message, None)
    assert handle.result() == ["timeout", "timeout", None]


def test_10_pending_timer_does_not_delay_the_end(cluster: Cluster, style: Style) -> None:
    def flow() -> bool:
        return approval.get(timeout=timedelta(hours=4))

    async def flow_async() -> bool:
        async with asyncio.timeout(4 * HOUR):
            return await approval

    handle = style.deploy(flow, flow_async).submit()
    cluster.run(HOUR)
    cluster.signal(handle.id, approval, True)
    assert handle.result(timeout=1) is True


def test_11_except_clause_matches_before_and_after_a_replay(cluster: Cluster, style: Style) -> None:
    caught: list[str] = []

    @quorate.task("t.charge", retry=quorate.Retry(max=0))
    def charge() -> None:
        raise CardDeclinedError("visa", code=51)

    def flow() -> None:
        try:
            charge()
        except CardDeclinedError as error:
            caught.append(str(error))
        quorate.sleep(HOUR)

    async def flow_async() -> None:
        try:
            await charge.submit()
        except CardDeclinedError as error:
            caught.append(str(error))
        await asyncio.sleep(HOUR)

    cluster.force_replays = False  # The first attempt must see the error itself.
    cluster.register(charge)
    handle = cluster.submit(style.deploy(flow, flow_async))
    cluster.run_until(lambda: handle.info().state == "scheduled")
    cluster.evict_workflows()
    handle.result()
    first, replayed = caught
    assert first == replayed
    assert "visa was declined with 51" in first


@quorate.task("t.book_travel")
def book_travel(part: str) -> None:
    Outside.call(part)


@book_travel.compensation
@quorate.task("t.cancel_travel")
def cancel_travel(part: str) -> None:
    Outside.call(f"undo {part}")


@quorate.task("t.book_room")
async def book_room(part: str) -> None:
    Outside.call(part)


@book_room.compensation
@quorate.step("t.cancel_room")
async def cancel_room(part: str) -> None:
    Outside.call(f"undo {part}")


def trip() -> None:
    with quorate.saga():
        book_travel("flight")
        book_room.submit("hotel").result()
        book_travel("car")


async def trip_async() -> None:
    async with quorate.saga():
        await book_travel.submit("flight")
        await book_room("hotel")
        await book_travel.submit("car")


@pytest.mark.parametrize(
    "crashes",
    ["once", pytest.param("everywhere", marks=[pytest.mark.quorate(crash_everywhere=True), pytest.mark.slow])],
)
def test_12_compensations_run_in_reverse_despite_a_crash(cluster: Cluster, style: Style, crashes: str) -> None:
    Outside.broken = {"car"}
    handle = style.deploy(trip, trip_async).submit()
    if crashes == "once":
        cluster.run_until(lambda: "undo hotel" in Outside.calls())
        cluster.kill(cluster.effects("call")[-1].peer)
    with pytest.raises(quorate.TaskFailedError, match="car is broken"):
        handle.result()
    by_key = {effect.data["key"]: effect.data["what"] for effect in cluster.effects("call")}
    assert list(by_key.values()) == ["flight", "hotel", "car", "undo car", "undo hotel", "undo flight"]
    assert [entry.call for entry in events(cluster, handle.id, "ended")] == list(by_key)


@pytest.mark.parametrize("failing", ["undo car", "undo hotel"])
def test_13_failed_compensation_holds_the_workflow(cluster: Cluster, style: Style, failing: str) -> None:
    Outside.broken = {"car", failing}
    handle = style.deploy(trip, trip_async).submit()
    cluster.run(DAY)
    assert (handle.state, handle.info().reason) == ("held", "needs_intervention")
    assert f"{failing} is broken" in cluster.why(handle.id).explanation
    before = Outside.calls()
    assert before[-1] == failing
    Outside.broken.clear()
    cluster.ready(handle.id)
    with pytest.raises(quorate.TaskFailedError, match="car is broken"):
        handle.result()
    order = ["undo car", "undo hotel", "undo flight"]
    assert Outside.calls() == before + order[order.index(failing) :]


def test_14_cancellation_reaches_grandchildren_but_not_detached_tasks(cluster: Cluster, style: Style) -> None:
    def flow(depth: int) -> None:
        if depth == 0:
            quorate.current().submit_detached(work, "detached", 30)
        try:
            family(depth + 1) if depth < 2 else quorate.sleep(DAY)
        except quorate.Cancelled:
            work(f"cleanup {depth}")
            raise

    async def flow_async(depth: int) -> None:
        if depth == 0:
            quorate.current().submit_detached(work, "detached", 30)
        try:
            await (family(depth + 1) if depth < 2 else asyncio.sleep(DAY))
        except asyncio.CancelledError:
            await work_async(f"cleanup {depth}")
            raise

    family = style.deploy(flow, flow_async)
    handle = family.submit(0)
    cluster.run(10)
    handle.cancel("no longer needed")
    assert isinstance(handle.exception(), quorate.TaskCancelledError)
    cluster.run(60)
    assert [task.state for task in cluster.tasks(handler="t.flow")] == ["cancelled"] * 3
    assert sorted(Outside.calls()) == ["cleanup 0", "cleanup 1", "cleanup 2", "detached"]


def original() -> str:
    with quorate.saga():
        owe("refund")
        work("charge")
        quorate.sleep(DAY)
        return work("ship")


async def original_async() -> str:
    async with quorate.saga():
        owe("refund")
        await work_async("charge")
        await asyncio.sleep(DAY)
        return await work_async("ship")


def test_15_divergent_replay_starts_nothing_and_completes_after_a_rollback(cluster: Cluster, style: Style) -> None:
    def changed() -> str:
        with quorate.saga():
            owe("refund")
            work("screen")
            return work("charge")

    async def changed_async() -> str:
        async with quorate.saga():
            owe("refund")
            await work_async("screen")
            return await work_async("charge")

    handle = style.deploy(original, original_async).submit()
    cluster.run(HOUR)
    style.deploy(changed, changed_async)
    cluster.run(DAY - HOUR + 5)
    explanation = cluster.why(handle.id).explanation
    assert all(part in explanation for part in ("charge", "screen", "test_scenarios.py:")), explanation
    cluster.run(HOUR)
    assert (handle.state, handle.info().reason, Outside.calls()) == ("held", "diverged", ["charge"])
    style.deploy(original, original_async)
    cluster.ready(handle.id)
    assert (handle.result(), Outside.calls()) == ("SHIP", ["charge", "ship"])


def test_16_patched_code_keeps_old_workflows_on_their_path(
    cluster: Cluster, style: Style, monkeypatch: pytest.MonkeyPatch
) -> None:
    def changed() -> str:
        if quorate.patched("screening"):
            work("screen")
        return original()

    async def changed_async() -> str:
        if quorate.patched("screening"):
            await work_async("screen")
        return await original_async()

    old = style.deploy(original, original_async).submit()
    cluster.run(HOUR)
    workflow = style.deploy(changed, changed_async)
    new = workflow.submit()
    cluster.run(HOUR)
    assert "Replayed 2 unfinished workflows, and none diverged" in run_task_replay(cluster, monkeypatch, workflow)
    assert "1 of 2 workflows" in run_task_replay(cluster, monkeypatch, style.declare(original, original_async))
    assert (old.result(), new.result()) == ("SHIP", "SHIP")
    assert Outside.calls() == ["charge", "screen", "charge", "ship", "ship"]


def run_task_replay(cluster: Cluster, monkeypatch: pytest.MonkeyPatch, workflow: Any) -> str:
    """Run `quorate task replay` against the simulated cluster, on a module that declares the workflow."""
    module = ModuleType("deployed")
    vars(module)["workflow"] = workflow
    monkeypatch.setitem(sys.modules, "deployed", module)
    monkeypatch.setattr(sys, "path", list(sys.path))
    monkeypatch.setattr(CliConnection, "client", lambda _connection: cluster.connect())
    return CliRunner().invoke(replay, ["deployed"], catch_exceptions=False).output


def test_17_workflow_stays_on_the_version_of_its_first_attempt(cluster: Cluster, style: Style) -> None:
    def second() -> str:
        return "second"

    async def second_async() -> str:
        return "second"

    one, two = style.deploy(original, original_async), style.declare(second, second_async, version="2")
    handle = one.submit()
    cluster.run(HOUR)
    cluster.deploy(two)
    cluster.rollouts.start("t.flow", "2", old="1", percent=100)
    cluster.rollouts.promote("t.flow")
    assert cluster.run("t.flow") == "second"
    cluster.run(DAY)
    assert not handle.done()
    assert re.search(r"version '?1", cluster.why(handle.id).explanation)
    cluster.deploy(one, two)
    assert handle.result() == "SHIP"


@pytest.mark.parametrize("kind", ["task", "step"])
def test_18_retry_runs_only_the_failed_call(cluster: Cluster, style: Style, kind: str) -> None:
    def flow() -> list[str]:
        return [(work if kind == "task" else inline)(name) for name in "abcd"]

    async def flow_async() -> list[str]:
        return [await (work_async if kind == "task" else inline_async)(name) for name in "abcd"]

    Outside.broken = {"c"}
    handle = style.deploy(flow, flow_async).submit()
    assert "c is broken" in str(handle.exception())
    Outside.broken.clear()
    cluster.retry(handle.id)
    assert cluster.task(handle.id).result() == ["A", "B", "C", "D"]
    assert Outside.calls() == ["a", "b", "c", "c", "d"]
    assert len({(effect.data["key"], effect.task) for effect in cluster.effects("call", what="c")}) == 1


@pytest.mark.slow
@pytest.mark.quorate(peers=1)
def test_19_fan_out_is_bounded_and_keeps_the_order_of_the_calls(cluster: Cluster, style: Style) -> None:
    @quorate.task("t.square")
    def square(number: int) -> int:
        return number * number

    def flow() -> list[int]:
        return quorate.gather([square.submit(number) for number in range(5_000)])

    async def flow_async() -> list[int]:
        return await asyncio.gather(*map(square.submit, range(5_000)))

    cluster.register(square)
    handle = style.deploy(flow, flow_async).submit()
    assert handle.result() == [number * number for number in range(5_000)]
    changes = ({"called": 1, "ended": -1}.get(entry.event, 0) for entry in cluster.journal(handle.id))
    assert max(itertools.accumulate(changes)) == 1_000


def set_journal_limit(cluster: Cluster, entries: int) -> None:
    """Change `limits.journal_entries` as an operator does: in the settings of the peers, followed by a restart."""
    world, settings_of = cluster._world, cluster._world.settings_of
    limits = msgspec.structs.replace(settings_of("a").limits, journal_entries=entries)
    world.settings_of = lambda peer: msgspec.structs.replace(settings_of(peer), limits=limits)
    cluster.kill(*cluster.peers, for_s=1)
    cluster.run(10)


def test_20_full_journal_holds_the_workflow_until_the_limit_is_raised(cluster: Cluster, style: Style) -> None:
    def flow() -> int:
        return len([inline(f"{number}") for number in range(20)])

    async def flow_async() -> int:
        return len([await inline_async(f"{number}") for number in range(20)])

    set_journal_limit(cluster, 20)
    handle = style.deploy(flow, flow_async).submit()
    cluster.run(60)
    assert (handle.state, handle.info().reason) == ("held", "journal_full")
    with pytest.raises(quorate.RequestRejectedError) as rejected:
        handle.signal(approval, True)
    assert rejected.value.status == 429
    set_journal_limit(cluster, 100)
    cluster.ready(handle.id)
    assert handle.result() == 20
    assert Outside.calls() == [f"{number}" for number in range(20)]


def test_21_debounced_workflow_runs_with_the_latest_arguments(cluster: Cluster, style: Style) -> None:
    def flow(second: int) -> None:
        inline(f"{second}")

    async def flow_async(second: int) -> None:
        await inline_async(f"{second}")

    debounced = style.deploy(flow, flow_async).options(unique_key="product-7", debounce=5, debounce_max=60)
    cluster.run(1)
    started = cluster.now
    for second in range(90):
        debounced.submit(second)
        cluster.run(started + second + 1.005 - cluster.now)
    cluster.run(30)
    first, last = cluster.effects("call")
    assert (first.at - started, last.at - started) == pytest.approx((60, 94), abs=0.5)
    assert (first.data["what"], last.data["what"]) in {("59", "89"), ("60", "89")}


CHARGES = """
    import pytest, quorate

    @pytest.mark.quorate(crash_everywhere=True)
    @pytest.mark.parametrize("has_key", [False, True])
    def test_charges_once(cluster, has_key):
        payments = {{}}

        def pay(key):
            payments[key or len(payments)] = 999

        @quorate.step("shop.charge")
        {define} charge():
            cluster.call_external(pay, quorate.current().call_id if has_key else None)

        @quorate.workflow("shop.fulfil")
        {define} fulfil():
            {wait}charge()

        cluster.register(fulfil)
        cluster.run(fulfil)
        assert len(payments) == 1
"""


@pytest.mark.slow
@pytest.mark.parametrize(("define", "wait"), [("def", ""), ("async def", "await ")], ids=["sync", "async"])
def test_22_crash_everywhere_finds_a_charge_without_an_idempotency_key(
    pytester: pytest.Pytester, define: str, wait: str
) -> None:
    pytester.makepyfile(test_shop=CHARGES.format(define=define, wait=wait))
    result = pytester.runpytest_subprocess("-p", "no:asyncio", "-p", "no:schemathesis")
    result.assert_outcomes(failed=1, passed=1)
    result.stdout.fnmatch_lines(
        [
            "E *crashed after the effect *pay at test_shop.py:13, in step shop.charge of workflow shop.fulfil.",
            "To reproduce: *False*--quorate-crash-point 2",
        ]
    )

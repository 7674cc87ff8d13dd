"""Tests that a task goes to a peer whose handler accepts its arguments while the peers run different code."""

from collections.abc import Callable
from itertools import permutations
from typing import Any

import msgspec
import pytest

from quorate.consensus.fsm.queries import routing
from quorate.consensus.fsm.tasks.releases import MAX_REPLACED_TYPES
from quorate.consensus.protocol.commands import (
    Claim,
    CloseSession,
    Finish,
    FinishRollout,
    OpenSession,
    PeerDescriptor,
    SetError,
    SetRollout,
)
from quorate.scheduling.model.declaration import Declaration, accepts_arguments, declare
from quorate.scheduling.model.handler import Handler
from quorate.scheduling.model.options import HandlerCall, TaskOptions
from quorate.scheduling.model.task import TaskError
from tests.consensus.execution.support import make_planner
from tests.consensus.fsm.harness import TTL_MS, LogHarness, id_of, new

Function = Callable[..., None]


def original(to: int) -> None: ...
def with_optional(to: int, language: str = "en") -> None: ...
def with_required(to: int, language: str) -> None: ...
def renamed(recipient: int) -> None: ...
def retyped(to: list[int]) -> None: ...


def register(log: LogHarness, peer: str, *functions: Function, incarnation: int = 1) -> None:
    """Open a peer's session with one function for each version of the handler."""
    versions = [Handler("h", function, version=str(number)) for number, function in enumerate(functions, 1)]
    info = PeerDescriptor(
        "",
        10,
        ("h",),
        declared=(declare(versions[0], versions),),
        versions={"h": tuple(handler.version for handler in versions)},
    )
    log.done(OpenSession(peer, incarnation, TTL_MS, info), peer)


def cluster(**code: Function) -> LogHarness:
    log = LogHarness()
    for peer, function in code.items():
        register(log, peer, function)
    return log


def submit(log: LogHarness, args: Any, number: int = 1, **more: Any) -> None:
    log.submit(new(number, args=msgspec.json.encode(args), **more))


def claimers(log: LogHarness, number: int = 1) -> str:
    """Return the peers that would claim the task if the others did not."""
    return "".join(
        peer
        for peer in sorted(log.machine.sessions)
        if id_of(number) in [task.id for task in make_planner(peer, 0.0).choose(log.machine, (), 10, 0.0)]
    )


@pytest.mark.exhaustive(fast=6)
@pytest.mark.parametrize("order", ["".join(order) for order in permutations("abc")])
@pytest.mark.parametrize(
    ("deployed", "args", "expected"),
    [
        (with_optional, {"to": 1, "language": "de"}, "c"),
        (with_optional, {"to": 1}, "abc"),
        (with_optional, [1, "de"], "c"),
        (with_required, {"to": 1, "language": "de"}, "c"),
        (with_required, {"to": 1}, "ab"),
        (with_required, [1], "ab"),
        (renamed, {"recipient": 1}, "c"),
        (renamed, {"to": 1}, "ab"),
        (renamed, [1], "abc"),
        (retyped, {"to": [1]}, "c"),
        (retyped, [1], "ab"),
    ],
)
def test_only_peers_that_accept_the_arguments_claim_the_task(
    order: str, deployed: Function, args: Any, expected: str
) -> None:
    log = cluster(**{peer: deployed if peer == "c" else original for peer in order})
    submit(log, args)
    assert claimers(log) == expected
    assert log.machine.blocking_reason(log.task(1)) == ""


def test_task_queued_before_the_deploy_follows_the_remaining_old_peers() -> None:
    log = cluster(a=original, b=original, c=original)
    submit(log, {"to": 1})
    for peer, expected in (("a", "bc"), ("b", "c"), ("c", "abc")):
        register(log, peer, renamed, incarnation=2)
        assert claimers(log) == expected, "once no code accepts the task, any peer runs it and reports the error"


def test_debounced_task_is_routed_by_its_latest_arguments() -> None:
    log = cluster(a=original, c=renamed)
    options = TaskOptions(unique_key="u", debounce_ms=100)
    for number, args, expected in ((1, {"to": 1}, "a"), (2, {"recipient": 1}, "c")):
        submit(log, args, number, options=options)
        log.wait(100)
        assert claimers(log) == expected


def test_task_waits_while_the_only_peer_with_the_new_code_is_offline() -> None:
    log = cluster(a=original, c=with_optional)
    submit(log, {"to": 1, "language": "de"})
    log.done(CloseSession("c", 1), "c")
    assert claimers(log) == ""
    assert log.machine.blocking_reason(log.task(1)) == "no_suitable_peer"
    assert log.machine.count_by_blocking_reason() == {"no_suitable_peer": 1}
    (eligibility,) = log.machine.explain(log.task(1)).peers
    assert eligibility.missing == ("h does not accept the arguments: no parameter 'language'; expected to",)
    register(log, "a", with_optional, incarnation=2)
    assert claimers(log) == "a"


def test_task_stops_waiting_when_the_deploy_is_rolled_back() -> None:
    log = cluster(a=original, c=with_optional)
    submit(log, {"to": 1, "language": "de"})
    assert claimers(log) == "c"
    register(log, "c", original, incarnation=2)
    assert claimers(log) == "ac"
    assert log.machine.handlers["h"].differing == {}


def test_task_that_no_known_code_accepts_is_not_held_back() -> None:
    log = cluster(a=original, c=with_optional)
    submit(log, {"unknown": 1})
    assert claimers(log) == "ac"


@pytest.mark.parametrize("waiting", [100, 2_000])
def test_waiting_tasks_neither_block_the_queue_nor_wake_the_planner(waiting: int) -> None:
    log = cluster(a=original, c=with_optional)
    log.done(CloseSession("c", 1), "c")
    log.submit(*[new(number, args=b'{"to":1,"language":"de"}') for number in range(1, waiting + 1)])
    planner = make_planner("a", 0.05)
    assert planner.choose(log.machine, (), 10, 0.0) == []
    assert planner.due == float("inf")
    submit(log, {"to": 1}, waiting + 1)
    assert claimers(log, waiting + 1) == "a"


def test_failure_handler_is_routed_by_its_own_arguments() -> None:
    log = cluster(a=original, c=renamed)
    submit(log, {"to": 1}, options=TaskOptions(on_failure=HandlerCall("h", b'{"recipient":1}')))
    assert claimers(log) == "a"
    log.claim(1, "a")
    log.done(Finish(id_of(1), log.task(1).fence, (SetError(TaskError("Boom", ""), None),)))
    assert claimers(log) == "c"


def test_arguments_are_not_inspected_while_all_peers_declare_the_same_signature(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    log = cluster(a=original, b=with_optional)
    register(log, "a", with_optional, incarnation=2)
    monkeypatch.delattr(routing, "accepts_arguments")
    submit(log, {"to": 1})
    assert claimers(log) == "ab"
    assert make_planner("a", 0.0).can_claim_immediately(new(2), log.machine)


@pytest.mark.parametrize(("args", "version"), [({"to": 1}, "1"), ({"recipient": 1}, "2")])
def test_rollout_gives_a_task_the_only_version_that_accepts_it(args: Any, version: str) -> None:
    log = LogHarness()
    register(log, "a", original, renamed)
    log.done(SetRollout("h", "handler", "1", "2", 5_000))
    overrides = set()
    for number in range(1, 11):
        submit(log, args, number)
        assert claimers(log, number) == "a"
        route = log.machine.router.route(log.task(number))
        assert route is not None
        overrides.add(route["a"])
        log.done(Claim("a", 1, ((id_of(number), 0),), versions={id_of(number): route["a"]}))
        runtime = log.task(number).runtime
        assert runtime is not None
        assert (runtime.variants.version, runtime.variants.rollouts) == (version, ("h",) if version == "2" else ())
    assert overrides == {"", version}


def test_claim_cannot_name_a_version_that_the_rollout_no_longer_uses() -> None:
    log = LogHarness()
    register(log, "a", original, renamed)
    log.done(SetRollout("h", "handler", "1", "2", 5_000))
    log.done(FinishRollout("h", "rolled_back"))
    submit(log, {"recipient": 1})
    log.done(Claim("a", 1, ((id_of(1), 0),), versions={id_of(1): "2"}))
    assert log.task(1).state == "ready"


def test_submissions_are_checked_against_the_versions_in_use() -> None:
    log = LogHarness()
    register(log, "a", original, renamed)

    def parameters() -> list[tuple[str, ...]]:
        return [signature.named for signature in log.machine.router.signatures("h", None) if signature]

    assert parameters() == [("to",)]
    log.done(SetRollout("h", "handler", "1", "2", 5_000))
    assert parameters() == [("to",), ("recipient",)]
    log.done(FinishRollout("h", "promoted"))
    assert parameters() == [("recipient",)]


def test_offline_task_waits_if_only_another_peer_accepts_its_arguments() -> None:
    router = cluster(a=original, b=with_optional).machine.router
    assert [router.prefers_other_peer("h", b'{"to":1,"language":"de"}', peer) for peer in "ab"] == [True, False]
    assert not router.prefers_other_peer("h", b'{"unknown":1}', "a")


def test_one_planning_pass_checks_a_limited_amount_of_arguments(monkeypatch: pytest.MonkeyPatch) -> None:
    checked: set[bytes] = set()

    def recording(declaration: Declaration, args: bytes) -> bool:
        checked.add(args)
        return accepts_arguments(declaration, args)

    monkeypatch.setattr(routing, "accepts_arguments", recording)
    log = cluster(a=original, c=retyped)
    for number in range(1, 101):
        submit(log, {"to": [number] * 1_500}, number)
    submit(log, {"to": 1}, 101)
    passes: list[list[str]] = []
    while not passes or not passes[-1]:
        before = sum(map(len, checked))
        passes.append([task.id for task in make_planner("a", 0.0).choose(log.machine, (), 10, 0.0)])
        assert before < sum(map(len, checked)) < before + 2 * routing.CHECK_BUDGET_BYTES
    assert passes[-1] == [id_of(101)]


def test_handler_remembers_a_limited_number_of_replaced_types() -> None:
    log = cluster(a=original)
    register(log, "b", original)
    assert not log.machine.handlers["h"].replaced_types
    for number in range(1, MAX_REPLACED_TYPES + 2):
        submit(log, [1], number)
        register(log, "a", retyped if number % 2 else original)
    replaced = log.machine.handlers["h"].replaced_types
    assert [types.last_seq for types in replaced] == list(range(2, MAX_REPLACED_TYPES + 2))
    assert replaced[-1].signature == declare(Handler("h", original)).signature

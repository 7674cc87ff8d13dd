"""Tests of a handler's key-value reads, checkpoints and staged side effects (writes that commit with its result)."""

from collections.abc import Callable

import msgspec
import pytest

from quorate.consensus.protocol.commands import (
    AppendJournal,
    Done,
    Refused,
    RejectCheckpoint,
    SaveCheckpoint,
    StageTasks,
    Unknown,
)
from quorate.consensus.protocol.commands.workflows import OutgoingSignal
from quorate.consensus.protocol.config import LimitsConfig
from quorate.consensus.protocol.handler_rpc import (
    DefaultsReply,
    FindTask,
    GetDefaults,
    GetValue,
    ReadJournal,
    RpcRequest,
    RpcResponse,
    ValueReply,
)
from quorate.context import InvalidEffectError, OperationFailedError, OperationTimeoutError, StaleFenceError
from quorate.node.handlers.context import Context
from quorate.node.handlers.effects import EVENTS_MAX, StagingSettings, verify_child_effects, verify_child_request
from quorate.node.security.authorization import Permissions
from quorate.node.workers.pool.pool import _bind_to_attempt
from quorate.scheduling.model.addresses import Address
from quorate.scheduling.model.effects import (
    CustomEvent,
    DeleteValue,
    IncrementValue,
    PutValue,
    SavedCheckpoint,
    checksum_of,
)
from quorate.scheduling.model.handler import Handler
from quorate.scheduling.model.journal import WorkflowStatus
from quorate.scheduling.model.task import NewTask, TaskId
from tests.node.workers.harness import make_attempt

SETTINGS = StagingSettings(
    LimitsConfig(kv_value_bytes=20, checkpoint_bytes=20), principals={"ann": Permissions(frozenset(["shop", "open"]))}
)


class ScriptedLink:
    """An RPC link that records requests and returns predefined responses."""

    def __init__(self, *responses: RpcResponse) -> None:
        self.responses = list(responses)
        self.requests: list[RpcRequest] = []

    def call(self, request: RpcRequest) -> RpcResponse:
        if isinstance(request, GetDefaults):
            return DefaultsReply(None, None, None)
        self.requests.append(request)
        return self.responses.pop(0)


def context_with(
    *responses: RpcResponse, checkpoints: tuple[SavedCheckpoint, ...] = ()
) -> tuple[Context, ScriptedLink]:
    link = ScriptedLink(*responses)
    context = Context(msgspec.structs.replace(make_attempt("t.add"), checkpoints=checkpoints), SETTINGS)
    context.link = link
    return context, link


@pytest.fixture
def context() -> Context:
    return context_with()[0]


def test_handler_side_effects_stay_in_order_and_use_the_task_namespace_by_default(context: Context) -> None:
    context.put("a", {"n": 1}, expect=3)
    context.delete("b", namespace="open")
    context.event("paid", 5)
    assert context.effects == (PutValue("shop", "a", b'{"n":1}', 3), DeleteValue("open", "b"), CustomEvent("paid", "5"))


@pytest.mark.parametrize(
    ("operation", "field"),
    [
        (lambda c: c.put("no/slash", 1), "key"),
        (lambda c: c.put("", 1), "key"),
        (lambda c: c.put(5, 1), "key"),
        (lambda c: c.put("k", object()), "value"),
        (lambda c: c.put("k", "x" * 20), "value"),
        (lambda c: c.put("k", 1, expect=-1), "expect"),
        (lambda c: c.put("k", 1, expect=True), "expect"),
        (lambda c: c.put("k", 1, namespace="no spaces"), "namespace"),
        (lambda c: c.put("k", 1, namespace="other"), "namespace"),
        (lambda c: c.delete("k", namespace="other"), "namespace"),
        (lambda c: c.get("k", namespace="other"), "namespace"),
        (lambda c: c.get("no/slash"), "key"),
        (lambda c: c.checkpoint("x" * 20, final=True), "state"),
        (lambda c: c.checkpoint({1, 2, object()}), "state"),
        (lambda c: c.event("no spaces"), "name"),
        (lambda c: c.event("paid", "x" * 1_100), "data"),
    ],
)
def test_invalid_side_effect_is_rejected_and_not_staged_for_commit(
    context: Context, operation: Callable[[Context], object], field: str
) -> None:
    with pytest.raises(InvalidEffectError) as raised:
        operation(context)
    assert raised.value.field == field
    assert (context.effects, context.staged) == ((), ())


def test_submit_rejects_forbidden_namespace(context: Context) -> None:
    class Elsewhere:
        def request(self) -> dict[str, object]:
            return {"handler": "t.add", "namespace": "other"}

    with pytest.raises(InvalidEffectError, match="may not submit in namespace 'other'"):
        context.submit(Elsewhere())
    assert context.staged == ()


def test_number_of_events_emitted_by_handler_is_limited(context: Context) -> None:
    for _ in range(EVENTS_MAX):
        context.event("tick")
    with pytest.raises(InvalidEffectError, match="16 events"):
        context.event("tick")


def test_total_size_of_uncommitted_side_effects_of_a_handler_is_limited() -> None:
    context = Context(make_attempt("t.add"), StagingSettings(LimitsConfig(kv_value_bytes=3 * 1024 * 1024)))
    context.put("a", "x" * (3 * 1024 * 1024 - 10))
    with pytest.raises(InvalidEffectError, match="4,194,304 bytes in total"):
        context.put("b", "x" * (3 * 1024 * 1024 - 10))


def test_get_returns_value_and_version() -> None:
    context, link = context_with(ValueReply(b'{"n":1}', 7), ValueReply(None, 0))
    assert context.get("k") == ({"n": 1}, 7)
    assert context.get("nothing") == (None, 0)
    assert link.requests == [GetValue("shop", "k"), GetValue("shop", "nothing")]


@pytest.mark.parametrize(
    ("response", "error"),
    [
        (Refused("stale_fence", "another has it"), StaleFenceError),
        (Refused("no_quorum"), OperationTimeoutError),
        (Unknown(), OperationTimeoutError),
        (Refused("too_many_bytes", "full"), OperationFailedError),
    ],
)
def test_failure_to_save_checkpoint_raises_the_exception_that_matches_its_cause(
    response: RpcResponse, error: type[OperationFailedError]
) -> None:
    context, link = context_with(response)
    with pytest.raises(error):
        context.checkpoint({"n": 1})
    (request,) = link.requests
    assert isinstance(request, SaveCheckpoint)
    assert (request.task, request.fence) == (context.task, context.fence)


def saved(number: int, state: bytes, checksum: bytes | None = None) -> SavedCheckpoint:
    return SavedCheckpoint(number, 1, 1, 0, state, checksum or checksum_of(state))


def test_restore_reports_checkpoint_with_bad_checksum_and_uses_previous_one() -> None:
    context, link = context_with(Done(), checkpoints=(saved(2, b"2", b"0" * 16), saved(1, b"1")))
    assert context.restored == 1
    assert link.requests == [RejectCheckpoint(context.task, context.raw_fence, 2, "checksum")]


def test_exception_in_checkpoint_validator_propagates_without_discarding_checkpoint() -> None:
    context, link = context_with(checkpoints=(saved(1, b"1"),))

    def broken(_state: object) -> bool:
        raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        context.restore(check=broken)
    assert link.requests == []


def test_restore_returns_none_without_valid_checkpoint() -> None:
    context, link = context_with(Done(), Unknown(), checkpoints=(saved(2, b"2"), saved(1, b"1")))
    assert context.restore(check=lambda _state: False) is None
    assert context.restored is None
    assert len(link.requests) == 2


def test_checkpoint_due_becomes_true_once_the_checkpoint_interval_has_elapsed() -> None:
    context, _ = context_with(Done(["1"]))
    seen = [context.checkpoint_due]
    context.definition = Handler("t.add", print, checkpoint_interval_s=1000.0)
    seen.append(context.checkpoint_due)
    context.started_at -= 1001
    seen.append(context.checkpoint_due)
    context.checkpoint(1)
    seen.append(context.checkpoint_due)
    assert seen == [False, False, True, False]


def test_child_process_cannot_write_to_forbidden_namespace_or_submit_as_another_user() -> None:
    attempt = make_attempt("t.add")
    assert verify_child_effects(attempt, SETTINGS, (), (PutValue("shop", "k", b"1"),)) == ""
    assert "may not submit in namespace 'other'" in verify_child_effects(
        attempt, SETTINGS, (), (PutValue("other", "k", b"1"),)
    )
    unrestricted = Context(attempt, StagingSettings())
    unrestricted.submit("t.add")
    (task,) = unrestricted.staged
    assert verify_child_effects(attempt, SETTINGS, (task,), ()) == ""
    assert "principal" in verify_child_effects(
        attempt, SETTINGS, (msgspec.structs.replace(task, principal="root"),), ()
    )


def test_child_process_cannot_read_a_forbidden_namespace_or_widen_its_dependency_scope() -> None:
    attempt = make_attempt("t.add")
    assert verify_child_request(attempt, SETTINGS, GetValue("shop", "k")) == ""
    assert "may not read in namespace 'other'" in verify_child_request(attempt, SETTINGS, GetValue("other", "k"))
    context = Context(attempt, SETTINGS)
    context.submit("t.add")
    task = msgspec.structs.replace(context.staged[0], after=(attempt.task,))
    assert "after" in verify_child_effects(attempt, SETTINGS, (task,), ())


def test_task_of_an_unlisted_principal_has_no_access_unless_a_declared_schedule_created_it() -> None:
    def context_of(principal: str) -> Context:
        return Context(msgspec.structs.replace(make_attempt("t.add"), principal=principal), SETTINGS)

    context_of("schedule").put("k", 1)
    with pytest.raises(InvalidEffectError, match="may not submit in namespace 'open'"):
        context_of("schedule").put("k", 1, namespace="open")
    with pytest.raises(InvalidEffectError, match="permission denied"):
        context_of("removed").put("k", 1)


def test_child_process_reaches_only_its_own_journal_with_the_permissions_of_its_principal() -> None:
    attempt, other = make_attempt("t.add"), TaskId("0" * 26)
    append = AppendJournal(other, attempt.fence + 1, 1, WorkflowStatus(0), ())
    assert _bind_to_attempt(attempt, ReadJournal(other, 0)) == ReadJournal(attempt.task, 0)
    assert _bind_to_attempt(attempt, append) == msgspec.structs.replace(append, task=attempt.task, fence=attempt.fence)
    assert verify_child_request(attempt, SETTINGS, append) == ""
    forged = StageTasks((NewTask(other, "t.add", b"{}", "shop", principal="root"),))
    assert "principal" in verify_child_request(attempt, SETTINGS, msgspec.structs.replace(append, tasks=forged))
    for effect in (PutValue("other", "k", b"1"), IncrementValue("other", "k", 1)):
        assert "may not" in verify_child_request(attempt, SETTINGS, msgspec.structs.replace(append, effects=(effect,)))


def test_child_process_cannot_find_or_signal_outside_its_principals_namespaces() -> None:
    attempt, other = make_attempt("t.add"), TaskId("0" * 26)
    append = AppendJournal(attempt.task, 1, 1, WorkflowStatus(0), (), signal=OutgoingSignal(other, "other", "s", b"1"))
    assert "may not submit" in verify_child_request(attempt, SETTINGS, append)
    assert "may not read" in verify_child_request(attempt, SETTINGS, FindTask(Address("other", "k"), "", ("shop",)))
    assert "its principal's namespaces" in verify_child_request(attempt, SETTINGS, FindTask(other, "", None))

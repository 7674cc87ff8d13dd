"""The part of the driver that finds and signals other workflows, and the conversion of these calls into writes.

Invariants:
- A signal is delivered by the write that records its call, so it takes effect once or not at all.
- A signal to another shard is recorded first, and then sent with the ID of its call as the idempotency key. It is sent
  again until its outcome is known, but never after the other shard may have forgotten that key.
- The calls are made one at a time, in the order of their requests, and never before their target has been submitted.
"""

from collections.abc import Mapping
from functools import partial
from typing import Any, NamedTuple

import msgspec

from quorate.consensus.protocol.commands import Done, Refused, reject
from quorate.consensus.protocol.commands.workflows import OutgoingSignal
from quorate.consensus.protocol.handler_rpc import (
    KEY_EXPIRED,
    FindTask,
    ForwardLookup,
    ForwardSignal,
    ProblemReply,
    RpcResponse,
    TaskReply,
)
from quorate.conversion.plain import decode_exact, encode_json
from quorate.conversion.requests import normalize_request
from quorate.errors import ORIGIN, ErrorOrigin, OutcomeUnknownError, QuorateError, make_rejection_error
from quorate.node.admission.errors import ProblemError, forbidden, invalid_field, problem_from_outcome, too_large
from quorate.node.handlers.context import Context
from quorate.node.handlers.effects import InvalidEffectError
from quorate.node.handlers.rpc import to_error
from quorate.node.handlers.values import NoRoomError
from quorate.node.security.authorization import AccessDeniedError, identify_task
from quorate.node.workers.workflows.actions import Action, ExternalStaged, RemoteStaged, StageExternal
from quorate.node.workers.workflows.children import ChildPayload, find_retry_time
from quorate.node.workers.workflows.journal import DELAYING_REJECTIONS, JournalClient
from quorate.node.workers.workflows.variables import isolate_variables
from quorate.scheduling.model.addresses import Address, parse_address
from quorate.scheduling.model.hooks import apply_submit_middleware
from quorate.scheduling.model.journal import Ended, Record
from quorate.scheduling.model.task import TERMINAL_STATES
from quorate.scheduling.model.types import TaskError
from quorate.scheduling.workflows.replay import Call, Replay


class ExternalPayload(NamedTuple):
    target: str
    """A task ID or an address."""
    handler: str = ""
    """The handler that the target must have, or "" for any."""
    value: bytes = b""
    """The JSON value of a signal."""
    start: ChildPayload | None = None
    """For a signal with start, the request that starts the target."""


class ExternalCaller:
    def __init__(self, replay: Replay, journal: JournalClient) -> None:
        self.delayed_until_ms: int | None = None
        """The Unix time until which the oldest call waits, for example for room in the journal of its target."""
        self.delay_reason = ""
        self._replay = replay
        self._journal = journal
        self._ended_target = ""
        """The latest target that has ended between its lookup and the write."""
        self._recorded: Call | None = None
        """The latest call that was recorded ahead of its outcome. The replay may not have loaded that entry yet."""

    def start(self) -> Action | None:
        """Stage the oldest call, unless it has to wait."""
        call = self._replay.external_calls[0]
        if not call.is_cancelled and (self.delayed_until_ms or 0) > self._journal.now_ms:
            return None
        self.delayed_until_ms = None
        if not call.is_cancelled and self._may_target_queued_task(call):
            return None
        return StageExternal(call) if self._journal.fits_outbox else self._journal.write()

    def _may_target_queued_task(self, call: Call) -> bool:
        target, queued = call.payload.target, self._replay.children
        if parse_address(target) is None:
            return any(child.id == target for child in queued)
        return any(child.record.kind == "detached" and child.number < call.number for child in queued)

    def on_staged(self, staged: ExternalStaged) -> None:
        if isinstance(staged.outcome, Refused):
            self._delay(f"capacity ({staged.outcome.detail})")
            return
        call = self._replay.external_calls[0]
        records: list[Record] = [staged.outcome] if self._is_recorded(call) else [call.record, staged.outcome]
        self._journal.prepare(records, staged.tasks, on_answer=partial(self._on_answer, staged), signal=staged.signal)

    def _on_answer(self, staged: ExternalStaged, rejection: Refused | None) -> None:
        signal = staged.signal
        if rejection is None:
            self._replay.on_external_call_written()
        elif (signal is None and not staged.tasks) or rejection.reason == "journal_full":
            self._journal.give_up(rejection)
        elif rejection.reason in (*DELAYING_REJECTIONS, "cross_shard"):  # The namespace has moved since the lookup.
            self._delay(f"capacity ({rejection.detail})")
        elif rejection.reason == "already_ended" and signal is not None and signal.task != self._ended_target:
            self._ended_target = signal.task  # The call is staged again, because another run may have the key by now.
        else:
            self.on_staged(_fail(self._replay.external_calls[0], problem_from_outcome(rejection)))

    def _delay(self, reason: str) -> None:
        self.delayed_until_ms = find_retry_time(self._replay, self._journal)
        self.delay_reason = reason

    # --- Other shards ---

    def _is_recorded(self, call: Call) -> bool:
        return call is self._recorded or self._replay.is_recorded(call)

    def on_remote_staged(self, staged: RemoteStaged) -> None:
        call = self._replay.external_calls[0]
        if staged.lookup is not None and not self._is_recorded(call):
            self._journal.forward(staged.lookup, partial(self._on_found, staged.signal))
            return
        assert staged.signal is not None
        if not self._is_recorded(call):
            self._record_ahead(staged.signal)
        else:
            self._send(staged.signal)

    def _send(self, signal: ForwardSignal) -> None:
        """Send a recorded signal. A call that a retry repeats counts from its first record, because it has that key."""
        now_ms = self._journal.now_ms
        first_sent_ms = self._replay.first_sent_ms.get(self._replay.external_calls[0].id, now_ms)
        signal = msgspec.structs.replace(signal, unconfirmed_ms=max(0, now_ms - first_sent_ms))
        self._journal.forward(signal, partial(self._on_sent, signal))

    def _on_found(self, signal: ForwardSignal | None, response: RpcResponse) -> None:
        if not isinstance(response, TaskReply):
            self._on_remote_failure(response)
        elif signal is None:
            call = self._replay.external_calls[0]
            self.on_staged(ExternalStaged(Ended(call.id, encode_json(response.task), namespace=response.namespace)))
        else:
            self._record_ahead(signal)

    def _record_ahead(self, signal: ForwardSignal) -> None:
        """Commit the call and the decisions that led to it, so that no replay can omit or change a sent signal."""
        call = self._replay.external_calls[0]

        def send(rejection: Refused | None) -> None:
            if rejection is not None:
                self._journal.give_up(rejection)
                return
            self._recorded = call
            self._send(signal)

        self._journal.prepare([call.record], on_answer=send)

    def _on_sent(self, signal: ForwardSignal, response: RpcResponse) -> None:
        call = self._replay.external_calls[0]
        if isinstance(response, Refused) and response.reason == KEY_EXPIRED:
            problem = (
                f"the shard of {call.payload.target} has not confirmed the signal {call.record.name}, and may no "
                "longer recognize a repetition; check whether the recipient has it before you send it again"
            )
            self.on_staged(ExternalStaged(Ended(call.id, error=TaskError(OutcomeUnknownError.__name__, problem))))
        elif not isinstance(response, Done):
            self._on_remote_failure(response)
        elif signal.is_start and isinstance(signal.target, Address):
            receiver = encode_json(response.value[0])
            self.on_staged(ExternalStaged(Ended(call.id, receiver, namespace=signal.target.namespace)))
        else:
            self.on_staged(ExternalStaged(Ended(call.id, b"null")))

    def _on_remote_failure(self, response: RpcResponse) -> None:
        if isinstance(response, ProblemReply):
            problem = ProblemError(response.status, response.kind, response.detail, field=response.field)
            self.on_staged(_fail(self._replay.external_calls[0], problem))
        else:
            self._delay(f"another shard ({to_error(response)})")


def stage_external(call: Call, context: Context) -> ExternalStaged | RemoteStaged:
    """Look up the target of a call, and decide what to write. This may block."""
    if call.is_cancelled:
        return ExternalStaged(Ended(call.id))
    try:
        return _stage(call, context) if call.payload.start is None else _stage_with_start(call, context)
    except AccessDeniedError as denial:
        return _fail(call, forbidden(denial))
    except ProblemError as problem:
        return _fail(call, problem)
    except OSError as error:
        raise NoRoomError(f"cannot store a large value: {error}") from error


def _stage(call: Call, context: Context) -> ExternalStaged | RemoteStaged:
    from quorate.node.admission.tasks import encode_signal  # Imported lazily to keep worker startup fast.

    payload: ExternalPayload = call.payload
    caller = identify_task(context.settings.principals, context.assignment.principal, context.namespace)
    address = parse_address(payload.target, context.namespace)
    if address is not None:
        caller.check_namespace("read", address.namespace)
    lookup = FindTask(address or payload.target, payload.handler, caller.dependency_scope)
    found = context.channel.call(lookup)
    if isinstance(found, Refused) and found.reason == "cross_shard":
        return _stage_remote(call, context, lookup)
    if isinstance(found, Refused) and found.reason == "not_found":
        raise problem_from_outcome(found)
    if not isinstance(found, TaskReply):
        return ExternalStaged(Refused("delayed", str(to_error(found))))
    if call.record.kind == "find":
        namespace = "" if found.namespace == context.namespace else found.namespace
        return ExternalStaged(Ended(call.id, encode_json(found.task), namespace=namespace))
    caller.check_namespace("submit", found.namespace)
    if found.state in TERMINAL_STATES:
        raise problem_from_outcome(reject("already_ended.task", task=found.task, state=found.state))
    limit_bytes = context.settings.limits.args_bytes
    value = encode_signal(decode_exact(payload.value), limit_bytes, found.namespace, context.blob_files.write)
    return ExternalStaged(Ended(call.id, b"null"), OutgoingSignal(found.task, found.namespace, call.record.name, value))


def _stage_remote(call: Call, context: Context, lookup: FindTask) -> RemoteStaged:
    if call.record.kind == "find":
        return RemoteStaged(ForwardLookup(lookup), None)
    body = _encode_body({"value": msgspec.Raw(call.payload.value)}, context)
    return RemoteStaged(ForwardLookup(lookup), ForwardSignal(lookup.target, call.record.name, body, call.id))


def _encode_body(body: Mapping[str, Any], context: Context) -> bytes:
    """Encode a request for another shard, which would close the connection if the body exceeded its limit."""
    encoded, limits = msgspec.json.encode(body), context.settings.limits
    limit_bytes = limits.args_bytes + limits.request_bytes
    if len(encoded) > limit_bytes:
        raise too_large(
            "value", f"the signal is too large: got {len(encoded):,} bytes, expected at most {limit_bytes:,}"
        )
    return encoded


def _stage_with_start(call: Call, context: Context) -> ExternalStaged | RemoteStaged:
    start: ChildPayload = call.payload.start
    request = {**start.request, "signal": {"name": call.record.name, "value": decode_exact(call.payload.value)}}

    def stage() -> ExternalStaged | RemoteStaged:
        with apply_submit_middleware(context.hooks.submit_middleware, [request]) as (final,):
            return _stage_submission(call, context, final)

    try:
        return isolate_variables(start.variables).run(stage)
    except (OSError, ProblemError):
        raise
    # Submit middleware can raise any error, and a replay must find it in the journal.
    except Exception as error:  # noqa: BLE001
        field = error.field if isinstance(error, InvalidEffectError) else "signal"
        return _fail(call, invalid_field(field, str(error).removeprefix(f"{field}: ")))


def _stage_submission(call: Call, context: Context, request: dict[str, Any]) -> ExternalStaged | RemoteStaged:
    """Stage the request of a signal with start. The middleware, which may choose its namespace, has already run."""
    namespace, buffer = request.get("namespace") or context.namespace, context.create_buffer()
    if namespace != context.namespace:
        buffer.check_permission("submit", namespace)
        buffer.check_permission("read", namespace)
        caller = identify_task(context.settings.principals, context.assignment.principal, context.namespace)
        address = Address(namespace, call.id)  # The lookup only shows whether this shard has the namespace.
        found = context.channel.call(FindTask(address, "", caller.dependency_scope))
        if isinstance(found, Refused) and found.reason == "cross_shard":
            body, key = _encode_body(normalize_request(request), context), "" if request.get("key") else call.id
            return RemoteStaged(None, ForwardSignal(address, call.record.name, body, key, is_start=True))
        if not isinstance(found, TaskReply) and to_error(found).reason != "not_found":
            return ExternalStaged(Refused("delayed", str(to_error(found))))
    buffer.middleware = ()
    buffer.add_request(request, call.id)
    # If an existing run receives the signal, the cluster replaces the result with its ID.
    outcome = Ended(call.id, encode_json(call.id), namespace="" if namespace == context.namespace else namespace)
    return ExternalStaged(outcome, tasks=buffer.take_tasks())


def _fail(call: Call, problem: ProblemError) -> ExternalStaged:
    """End a call with the error that a client would have raised."""
    error = make_rejection_error(problem.status, msgspec.to_builtins(problem.to_info()))
    recorded = TaskError(type(error).__name__, str(error), error.kind, attributes=encode_json(error.problem).decode())
    return ExternalStaged(Ended(call.id, error=recorded))


def restore_rejection(call: Call, recorded: TaskError) -> QuorateError:
    """Reverse `_fail`. The origin tells a retry of the workflow which call has failed it."""
    fields = recorded.to_fields()
    if recorded.type == OutcomeUnknownError.__name__:
        error: QuorateError = OutcomeUnknownError(recorded.message)
    else:
        error = make_rejection_error(fields["attributes"]["status"], fields["attributes"])
    vars(error)[ORIGIN] = ErrorOrigin(call.id, fields)
    return error

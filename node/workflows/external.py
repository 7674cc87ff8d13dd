"""The part of the driver that finds and signals other workflows, and the conversion of these calls into writes.

Invariants:
- A signal is delivered by the write that records its call, so it takes effect once or not at all.
- No write spans shards, so a call whose target is in another shard ends with the recorded error `cross_shard`.
- The calls are made one at a time, in the order of their requests, and never before their target has been submitted.
"""

from functools import partial
from typing import NamedTuple

import msgspec

from quorate.consensus.protocol.commands import Refused, reject
from quorate.consensus.protocol.commands.workflows import OutgoingSignal
from quorate.consensus.protocol.handler_rpc import FindTask, TaskReply
from quorate.conversion.plain import decode_exact, encode_json
from quorate.errors import ORIGIN, ErrorOrigin, QuorateError, make_rejection_error
from quorate.node.admission.errors import ProblemError, forbidden, invalid_field, problem_from_outcome
from quorate.node.handlers.context import Context
from quorate.node.handlers.effects import InvalidEffectError
from quorate.node.handlers.rpc import to_error
from quorate.node.handlers.values import NoRoomError
from quorate.node.security.authorization import AccessDeniedError, identify_task
from quorate.node.workflows.actions import Action, ExternalStaged, StageExternal
from quorate.node.workflows.children import ChildPayload, find_retry_time
from quorate.node.workflows.journal import DELAYING_REJECTIONS, JournalClient
from quorate.node.workflows.variables import isolate_variables
from quorate.scheduling.model.addresses import parse_address
from quorate.scheduling.model.journal import Ended
from quorate.scheduling.model.task import TERMINAL_STATES
from quorate.scheduling.model.types import TaskError
from quorate.scheduling.workflows.calls import Call
from quorate.scheduling.workflows.replay import Replay


class ExternalPayload(NamedTuple):
    """What the driver needs to find or signal another workflow."""

    target: str
    """A task ID or an address."""
    handler: str = ""
    """The handler that the target must have, or "" for any."""
    value: bytes = b""
    """The JSON value of a signal."""
    start: ChildPayload | None = None
    """For a signal with start, the request that starts the target."""


class ExternalCaller:
    """Makes the queued `find` and `send` calls, oldest first, each with a write of its own."""

    def __init__(self, replay: Replay, journal: JournalClient) -> None:
        self.delayed_until_ms: int | None = None
        """The Unix time until which the oldest call waits, for example for room in the journal of its target."""
        self.delay_reason = ""
        self._replay = replay
        self._journal = journal
        self._ended_target = ""
        """The ID of the latest target that has ended between its lookup and the write of the signal.

        `_on_answer` repeats the lookup after such a rejection, and uses this ID to do so only once for the same task.
        """

    def start(self) -> Action | None:
        """Return the action that prepares the write of the oldest call, or None if the call has to wait.

        Unless it is cancelled, the call waits for a target that may not have been submitted yet, and for the end of a
        delay, for example after it has found the target's journal full. If the write buffer does not fit in one write,
        the action writes some of its records instead, because the record of the call must not overtake them.
        """
        call = self._replay.calls.queued_external[0]
        if not call.is_cancelled and (self.delayed_until_ms or 0) > self._journal.now_ms:
            return None
        self.delayed_until_ms = None
        if not call.is_cancelled and self._may_target_queued_task(call):
            return None  # The target must be submitted first, or the lookup would not find it.
        return StageExternal(call) if self._journal.can_write_all else self._journal.write()

    def _may_target_queued_task(self, call: Call) -> bool:
        """Return whether the target may be a task that this workflow has requested, but has not submitted yet."""
        target = call.payload.target
        queued = self._replay.calls.queued_children
        if parse_address(target) is None:
            return any(child.id == target for child in queued)
        # The target is a key. A child cannot have one, but any detached task that was requested earlier may match.
        return any(child.record.kind == "detached" and child.number < call.number for child in queued)

    def on_staged(self, staged: ExternalStaged) -> None:
        """Write the oldest call together with the outcome and the signal that `stage_external` has prepared for it.

        A `Refused` outcome is a temporary fault, so the call stays queued and is tried again later. A permanent error
        arrives as an `Ended` outcome, and is written like a result.
        """
        if isinstance(staged.outcome, Refused):
            self._delay(staged.outcome.detail)
            return
        records = (self._replay.calls.queued_external[0].record, staged.outcome)
        self._journal.prepare(records, staged.tasks, on_answer=partial(self._on_answer, staged), signal=staged.signal)

    def _on_answer(self, staged: ExternalStaged, rejection: Refused | None) -> None:
        """Handle the cluster's answer to the write of the oldest queued call.

        A committed write dequeues the call. For a rejection, the first case that applies decides:

        1. The write had only records, or the journal is full: the workflow is suspended or held.
        2. The reason is in `DELAYING_REJECTIONS`: the call stays queued, and is made again after a delay.
        3. The signal's target has ended since its lookup: the call stays queued for another lookup, once per target.
        4. Otherwise, the rejection becomes the call's recorded error.
        """
        signal = staged.signal
        # Besides its journal records, a write may carry a signal, or a signal with start (`staged.tasks`).
        has_only_records = signal is None and not staged.tasks
        if rejection is None:
            self._replay.calls.on_external_call_written()
        elif has_only_records or rejection.reason == "journal_full":
            self._journal.suspend_or_hold(rejection)  # The rejection concerns this journal, and not the target.
        elif rejection.reason in DELAYING_REJECTIONS:
            self._delay(rejection.detail)
        elif rejection.reason == "already_ended" and signal is not None and signal.task != self._ended_target:
            self._ended_target = signal.task  # The next lookup may find a new run that has the target's key.
        else:
            self.on_staged(_reject(self._replay.calls.queued_external[0], rejection))

    def _delay(self, reason: str) -> None:
        self.delayed_until_ms = find_retry_time(self._replay, self._journal)
        self.delay_reason = reason


def stage_external(call: Call, context: Context) -> ExternalStaged:
    """Prepare the write that records an external call's outcome and delivers its signal, if any. This may block.

    A cancelled call ends without an effect. A signal with start (`payload.start`) becomes a task submission. An error
    that a client would get becomes the outcome of the call, but a disk error ends the attempt.
    """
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


def _stage(call: Call, context: Context) -> ExternalStaged:
    """Find the target of a lookup or signal, and return the outcome to record and the signal to deliver, if any.

    The call gets the same checks as the request of a client. A failed check becomes the call's recorded error, either
    here or in `stage_external`, which catches the exception. After a temporary fault, the outcome is `Refused`, and the
    call is tried again later.
    """
    from quorate.node.admission.tasks import encode_signal  # Imported lazily to keep worker startup fast.

    payload: ExternalPayload = call.payload
    caller = identify_task(context.settings.principals, context.assignment.principal, context.namespace)
    address = parse_address(payload.target, context.namespace)
    if address is not None:
        caller.check_namespace("read", address.namespace)
    lookup = FindTask(address or payload.target, payload.handler, caller.dependency_scope)
    found = context.link.call(lookup)
    if isinstance(found, Refused) and found.reason in ("not_found", "cross_shard"):
        return _reject(call, found)
    if not isinstance(found, TaskReply):  # The fault is temporary, such as a timeout.
        return ExternalStaged(Refused("delayed", str(to_error(found))))
    if call.record.kind == "find":
        # An outcome names its namespace only if that is not the workflow's own.
        namespace = "" if found.namespace == context.namespace else found.namespace
        return ExternalStaged(Ended(call.id, encode_json(found.task), namespace=namespace))
    caller.check_namespace("submit", found.namespace)
    if found.state in TERMINAL_STATES:
        raise problem_from_outcome(reject("already_ended.task", task=found.task, state=found.state))
    limit_bytes = context.settings.limits.args_bytes
    value = encode_signal(decode_exact(payload.value), limit_bytes, found.namespace, context.blob_files.write)
    return ExternalStaged(Ended(call.id, b"null"), OutgoingSignal(found.task, found.namespace, call.record.name, value))


def _stage_with_start(call: Call, context: Context) -> ExternalStaged:
    """Convert a signal with start into a task that carries the signal, and the record that ends the call.

    `buffer.add_request` builds the task and runs the submit middleware, with a copy of the call's context variables.
    If it raises, the record has the error, and there is no task.
    """
    start: ChildPayload = call.payload.start
    request = {**start.request, "signal": {"name": call.record.name, "value": decode_exact(call.payload.value)}}
    buffer = context.create_buffer()
    try:
        isolate_variables(start.variables).run(buffer.add_request, request, call.id)
    except OSError:
        raise  # A full disk concerns this peer, and not the call.
    # Submit middleware can raise any error, and a replay must find it in the journal.
    except Exception as error:  # noqa: BLE001
        field = error.field if isinstance(error, InvalidEffectError) else "signal"
        return _fail(call, invalid_field(field, str(error).removeprefix(f"{field}: ")))
    tasks = buffer.take_tasks()
    # The record names the namespace only if it differs from the workflow's. Middleware may have changed it.
    namespace = "" if tasks[0].namespace == context.namespace else tasks[0].namespace
    # The result is the ID of the workflow that receives the signal. A new task gets the ID of the call. If an existing
    # run receives the signal instead, the cluster replaces the result with the ID of that run.
    return ExternalStaged(Ended(call.id, encode_json(call.id), namespace=namespace), tasks=tasks)


def _reject(call: Call, rejection: Refused) -> ExternalStaged:
    """End a call that the cluster has rejected."""
    if rejection.reason == "cross_shard":
        detail = (
            f"{call.payload.target} is in another shard, which the body of a workflow cannot find or signal; use a "
            "client in a step, and send the signal with `key=quorate.current().call_id`"
        )
        rejection = Refused("cross_shard", detail)
    return _fail(call, problem_from_outcome(rejection))


def _fail(call: Call, problem: ProblemError) -> ExternalStaged:
    """End a call with the error that a client would have raised."""
    error = make_rejection_error(problem.status, msgspec.to_builtins(problem.to_info()))
    recorded = TaskError(type(error).__name__, str(error), error.kind, attributes=encode_json(error.problem).decode())
    return ExternalStaged(Ended(call.id, error=recorded))


def restore_rejection(call: Call, recorded: TaskError) -> QuorateError:
    """Rebuild the error with which the cluster rejected an external call, from the form that `_fail` has recorded.

    The error carries the call's ID in an `ErrorOrigin`. If it fails the workflow, a manual retry thus knows which call
    was the cause.
    """
    fields = recorded.to_fields()
    error = make_rejection_error(fields["attributes"]["status"], fields["attributes"])
    vars(error)[ORIGIN] = ErrorOrigin(call.id, fields)
    return error

"""Checks a signal against the types that the peers have published for its workflow, and stores a large value.

Invariants:
- A value is accepted if a signal of its name may accept it in any version of the workflow on any live peer.
- An unknown name is never rejected, because a body can create a signal at run time and a deploy can add one.
- A peer catches up with the leader before it rejects a value or warns about a name.
"""

import difflib
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

from quorate.api.workflows import SignalRequest
from quorate.consensus.replica.lookup import SubmissionLookup, look_up_submission
from quorate.conversion.plain import decode_exact
from quorate.conversion.schema import Budget
from quorate.conversion.uploads import DOCUMENT_TAG
from quorate.node.admission.decode import decode
from quorate.node.admission.documents import StoredValue, check_signal_value
from quorate.node.admission.tasks import encode_signal
from quorate.node.http.request import HttpRequest
from quorate.node.http.service import HttpService
from quorate.node.http.tasks.large_values import admit_blobs, read_large_body
from quorate.node.http.tasks.validation import TYPE_CHECK_STEPS, wait_for_registrations
from quorate.scheduling.model.signals import SignalType, find_signal_mismatch
from quorate.scheduling.model.task import NewTask, TaskId

MAX_SUGGESTED_SIGNALS: Final = 10


class IncomingSignal(NamedTuple):
    """A signal in a request.

    Attributes:
        handler: The name of the workflow.
        task: The ID of the workflow, if it exists already.
        data: The decoded JSON value.
        stored: The result of `encode_signal`.
        field: The place of the value in the request.
    """

    handler: str
    task: TaskId | None
    name: str
    data: Any
    stored: bytes
    field: str = "value"


async def read_signal(service: HttpService, request: HttpRequest) -> IncomingSignal:
    """Read the signal or update of a request whose path has the workflow and the name."""
    if service.peer.find(request.task_id) is None:
        await service.gateway.read_index(request.timeout_s())
    task = service.require_task(request)
    body = decode(await read_large_body(service, request, task.namespace, is_optional=True), SignalRequest)
    stored = encode_signal(body.value, service.settings.limits.args_bytes, task.namespace, request.blobs.add)
    return IncomingSignal(task.handler, task.id, request.path_params[1], body.value, stored)


async def admit_signal(
    service: HttpService,
    request: HttpRequest,
    signal: IncomingSignal,
    is_repeated: Callable[[], bool],
    *,
    warns: bool = True,
) -> tuple[str, ...]:
    """Return the warnings about a signal, or raise `ProblemError` (400) if its value has the wrong type.

    `is_repeated` tells whether the cluster has already accepted the request, which a later deploy must not change.
    """
    types, warnings = _find_types(service, signal)
    has_document = bool(types) and DOCUMENT_TAG in signal.stored
    if (warnings and warns) or has_document or find_signal_mismatch(types, signal.data, Budget(TYPE_CHECK_STEPS)):
        await wait_for_registrations(service, request.timeout_s())
        types, warnings = _find_types(service, signal)
        types = [] if is_repeated() else types
        check_signal_value(types, signal.data, Budget(TYPE_CHECK_STEPS), signal.field)
    await admit_blobs(service, request, [StoredValue(signal.field, signal.stored, signal_types=types)])
    return warnings if warns else ()


async def admit_start_signals(
    service: HttpService, request: HttpRequest, tasks: Sequence[NewTask], prefix: str = "", *, warns: bool = False
) -> tuple[str, ...]:
    """Call `admit_signal` for the signals of submissions. `prefix` is their field path, with `{}` for the position."""
    warnings: tuple[str, ...] = ()
    for position, task in enumerate(tasks):
        if task.signal is None:
            continue
        if position:
            await service.admission.background.yield_to_others()
        field = prefix.format(position) + task.signal.value_field
        receiver = service.peer.machine.workflows.find_receiver(task)
        stored = task.signal.value
        signal = IncomingSignal(task.handler, receiver, task.signal.name, decode_exact(stored), stored, field)
        warnings += await admit_signal(service, request, signal, partial(_is_submitted, service, task), warns=warns)
    return warnings


def _is_submitted(service: HttpService, task: NewTask) -> bool:
    """Return whether the idempotency key of a submission is in use."""
    lookup = look_up_submission(service.peer.replica, [task])
    is_known = not isinstance(lookup, SubmissionLookup) or bool(lookup.duplicates)
    return is_known or service.peer.machine.by_key(task.namespace, task.key) is not None


def _find_types(service: HttpService, signal: IncomingSignal) -> tuple[list[SignalType], tuple[str, ...]]:
    """Return the types that a signal may have, or none if any value must be accepted, and the warnings."""
    machine = service.peer.machine
    record = None if signal.task is None else machine.workflows.get(signal.task)
    if record is not None and signal.name in record.undeclared_signals:
        return [], ()
    declarations = machine.router.declarations(signal.handler, service.settings.handlers.get(signal.handler))
    published = [each.signals for each in declarations if each.signals is not None]
    if not published or len(published) < len(declarations):
        return [], ()
    types = [
        SignalType(name, each.schema, node) for each in published for name, node in each.types if name == signal.name
    ]
    if types:
        return list(dict.fromkeys(types)), ()
    names = sorted({name for each in published for name, _ in each.types})
    closest = difflib.get_close_matches(signal.name, names, MAX_SUGGESTED_SIGNALS, cutoff=0)
    advice = f"; its signals include {', '.join(closest)}" if closest else ""
    return [], (f"the workflow {signal.handler} declares no signal {signal.name!r}, so it may never read it{advice}",)

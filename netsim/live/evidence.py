"""The evidence from a live run: client requests, handler runs and the final state of each peer.

Evidence is plain data that is saved in the run directory. The checks use nothing else.
"""

from collections.abc import Mapping
from pathlib import Path
from typing import Any

import msgspec

from quorate.netsim.linearizability.history import EventType

DONE, REFUSED, UNKNOWN = "done", "refused", "unknown"
SUBMIT, GET, CANCEL = "submit", "get", "cancel"
SIGNAL, REQUEST_CANCEL = "signal", "request_cancel"
"""The actions on a workflow. An acknowledged cancellation of a workflow takes effect later, or never."""
ORDER, SIGNAL_NAME, SIGNALS = "chaos.order", "answer", 3
"""The workflow of the test. Its client sends it the signals 1 to `SIGNALS`, each after the previous one succeeded."""
TERMINAL_STATES = ("succeeded", "failed", "cancelled")


class RecordedRequest(msgspec.Struct, frozen=True, kw_only=True):
    """One client request and its outcome. Times are monotonic nanoseconds.

    `key` is the idempotency key of the task concerned. `task` and `state` are empty if they are unknown.
    """

    process: int
    via: str
    action: str
    key: str
    invoked_ns: int
    ended_ns: int
    outcome: str
    status: int
    task: str = ""
    state: str = ""
    fence: int = 0
    error: str = ""


class HandlerRun(msgspec.Struct, frozen=True):
    """The record that a handler writes when it starts, as proof that the attempt ran, and again when it ends."""

    peer: str
    pid: int
    run: str
    """A unique ID of this handler invocation."""
    task: str
    attempt: int
    fence: int
    """The fencing token of the attempt. For a workflow's function that has ended, it is that of its last attempt."""
    at_ns: int
    ended_ns: int = 0
    """The time at which the handler finished, or 0 if no exit was recorded."""
    outcome: str = ""
    """`succeeded` or `failed`, from the handler's point of view."""
    label: str = ""
    """`ORDER` for an attempt of that workflow. For one of its calls, the workflow's ID and the name of the call."""
    seen: tuple[str, ...] = ()
    """The outcomes that an attempt of a workflow saw. The outcome of a call is the ID of a run."""


class ObservedWorkflow(msgspec.Struct, frozen=True):
    unread_signals: int = 0


class ObservedTask(msgspec.Struct, frozen=True):
    """A task as one peer reports it at the end of the run."""

    id: str
    key: str | None
    handler: str
    state: str
    attempt: int
    fence: int
    result: Any = None
    error: Any = None
    workflow: ObservedWorkflow | None = None


class StatusSample(msgspec.Struct, frozen=True):
    """One peer's `/v1/cluster` status at a point in time."""

    at: float
    peer: str
    role: str
    term: int
    leader: str | None
    applied_index: int
    state_hash: str
    quarantined: str | None = None


class Incident(msgspec.Struct, frozen=True):
    """Unexpected behaviour of a peer, such as a crash that the test did not cause.

    `check` is the name of the check that reports this incident as a violation.
    """

    at: float
    peer: str
    check: str
    message: str


class Evidence(msgspec.Struct, frozen=True, kw_only=True):
    """Everything that the checks examine.

    `tasks` is keyed by peer and then by task ID. `effects` lists the recorded handler runs. It is None in a drill (a
    test of an existing cluster), where handlers record nothing.
    """

    requests: list[RecordedRequest]
    tasks: Mapping[str, Mapping[str, ObservedTask]]
    effects: list[HandlerRun] | None = None
    samples: list[StatusSample] = []
    final: list[StatusSample] = []
    """The status of each peer after the cluster had time to converge."""
    incidents: list[Incident] = []
    fault_counts: Mapping[str, int] = {}
    """Number of injected faults of each kind."""


def read_effects(directory: Path) -> list[HandlerRun]:
    """Read the handler runs of all processes in time order, ignoring a last line that was torn by a kill.

    Raises:
        ValueError: A complete line cannot be decoded.
    """
    runs: dict[str, HandlerRun] = {}
    for path in directory.glob("*.jsonl"):
        for number, line in enumerate(path.read_bytes().split(b"\n")[:-1], 1):
            try:
                run = msgspec.json.decode(line, type=HandlerRun)
            except msgspec.DecodeError as error:
                raise ValueError(f"{path.name}, line {number}: {error}") from None
            runs[run.run] = run
    return sorted(runs.values(), key=lambda run: run.at_ns)


class HistoryEvent(msgspec.Struct, omit_defaults=True):
    """One line of a history file for `quorate netsim check`."""

    process: int | str
    type: EventType
    f: str
    key: str | None
    value: Any = None
    time: int | None = None


def history_events(evidence: Evidence) -> list[HistoryEvent]:
    """Return the requests as a history for the `submissions` model. It ends with a read of every task on every peer."""
    events = []
    for request in evidence.requests:
        if request.action == SIGNAL:
            continue
        action = CANCEL if request.action == REQUEST_CANCEL else request.action
        kind = _KINDS[request.outcome]
        if request.action == GET and request.status == 404:
            kind = "ok"
        elif request.action == REQUEST_CANCEL and request.outcome == DONE:
            kind = "info"
        events.append(HistoryEvent(request.process, "invoke", action, request.key, None, request.invoked_ns))
        events.append(HistoryEvent(request.process, kind, action, request.key, _value(request), request.ended_ns))
    events.sort(key=lambda event: (event.time, event.type != "invoke"))
    for peer, tasks in evidence.tasks.items():
        for task in tasks.values():
            events.append(HistoryEvent(f"end {peer}", "invoke", GET, task.key))
            events.append(HistoryEvent(f"end {peer}", "ok", GET, task.key, [task.id, task.state, task.fence]))
    return events


_KINDS: dict[str, EventType] = {DONE: "ok", REFUSED: "fail", UNKNOWN: "info"}


def _value(request: RecordedRequest) -> object:
    if request.outcome != DONE:
        return None
    if request.action == SUBMIT:
        return request.task
    return [request.task, request.state, request.fence] if request.action == GET else None

"""The checker rejects known consistency anomalies and accepts similar valid histories."""

from typing import NamedTuple

import pytest

from quorate.netsim.linearizability import MODELS, OperationHistory, SearchBudget, check
from quorate.netsim.linearizability.history import EventType
from quorate.netsim.linearizability.model import Json

Event = tuple[int, EventType, str, Json]


class Anomaly(NamedTuple):
    model: str
    events: list[Event]


def call(process: int, f: str, argument: Json = None, result: Json = None) -> list[Event]:
    """Return the events of a call that overlaps no other event."""
    return [(process, "invoke", f, argument), (process, "ok", f, result)]


def open_call(process: int, f: str, argument: Json = None) -> list[Event]:
    return [(process, "invoke", f, argument), (process, "info", f, None)]


ANOMALIES = {
    "stale read": Anomaly("register", [*call(1, "write", 1), *call(1, "write", 2), *call(2, "read", result=1)]),
    "non-monotonic read": Anomaly(
        "register",
        [(1, "invoke", "write", 1), *call(2, "read", result=1), *call(3, "read", result=None), (1, "ok", "write", 1)],
    ),
    "read of an unwritten value": Anomaly("register", call(1, "read", result=7)),
    "true is not 1": Anomaly("register", [*call(1, "write", 1), *call(1, "read", result=True)]),
    "lost write": Anomaly("register", [*call(1, "write", 1), *call(2, "read", result=None)]),
    "a rejected write is seen": Anomaly(
        "register", [(1, "invoke", "write", 1), (1, "fail", "write", 1), *call(2, "read", result=1)]
    ),
    "an unknown write happens twice": Anomaly(
        "register",
        [*open_call(1, "write", 1), *call(2, "read", result=1), *call(2, "write", 2), *call(2, "read", result=1)],
    ),
    "lost update": Anomaly(
        "cas-register",
        [
            *call(1, "write", 0),
            (1, "invoke", "cas", [0, 1]),
            (2, "invoke", "cas", [0, 2]),
            (1, "ok", "cas", [0, 1]),
            (2, "ok", "cas", [0, 2]),
        ],
    ),
    "CAS on an overwritten value": Anomaly(
        "cas-register", [*call(1, "write", 0), *call(1, "write", 1), *call(2, "cas", [0, 2])]
    ),
    "a key with two tasks": Anomaly("submissions", [*call(1, "submit", "t1", "t1"), *call(2, "submit", "t2", "t2")]),
    "an acknowledged task is gone": Anomaly("submissions", [*call(1, "submit", "t1", "t1"), *call(2, "get")]),
    "an acknowledged task is not found": Anomaly(
        "submissions", [*call(1, "submit", "t1", "t1"), *call(2, "get", result=["t1", ""])]
    ),
    "an ended task runs again": Anomaly(
        "submissions",
        [
            *call(1, "submit", "t1", "t1"),
            *call(2, "get", result=["t1", "succeeded"]),
            *call(2, "get", result=["t1", "running"]),
        ],
    ),
    "the fence of a task decreases": Anomaly(
        "submissions",
        [
            *call(1, "submit", None, "t1"),
            *call(2, "get", result=["t1", "running", 3]),
            *call(2, "get", result=["t1", "ready", 2]),
        ],
    ),
    "a cancelled task succeeds": Anomaly(
        "submissions",
        [*call(1, "submit", "t1", "t1"), *call(1, "cancel", "t1"), *call(2, "get", result=["t1", "succeeded"])],
    ),
    "cancelled without a request": Anomaly(
        "submissions", [*call(1, "submit", "t1", "t1"), *call(2, "get", result=["t1", "cancelled"])]
    ),
}

HARMLESS = {
    "read concurrent with a write": Anomaly(
        "register",
        [
            (1, "invoke", "write", 1),
            *call(2, "read", result=None),
            *call(3, "read", result=1),
            (1, "ok", "write", None),
        ],
    ),
    "an unknown write seen much later": Anomaly(
        "register", [*open_call(1, "write", 1), *call(2, "write", 2), *call(2, "read", result=1)]
    ),
    "1 equals 1.0": Anomaly("register", [*call(1, "write", 1), *call(1, "read", result=1.0)]),
    "resubmission returns the first ID": Anomaly(
        "submissions", [*open_call(1, "submit", "t1"), *call(1, "submit", "t2", "t1")]
    ),
    "failed, retried, succeeded": Anomaly(
        "submissions",
        [
            *call(1, "submit", "t1", "t1"),
            *call(2, "get", result=["t1", "failed", 1]),
            *call(1, "retry", "t1"),
            *call(2, "get", result=["t1", "succeeded", 2]),
        ],
    ),
}


def verdict_of(anomaly: Anomaly) -> str:
    history = OperationHistory(MODELS[anomaly.model])
    for process, kind, f, value in anomaly.events:
        history.record(process, kind, f, value)
    return check(history.operations(), MODELS[anomaly.model], SearchBudget()).result


@pytest.mark.parametrize("name", ANOMALIES)
def test_known_anomaly_is_not_linearizable(name: str) -> None:
    assert verdict_of(ANOMALIES[name]) == "not linearizable"


@pytest.mark.parametrize("name", HARMLESS)
def test_valid_history_resembling_anomaly_is_linearizable(name: str) -> None:
    assert verdict_of(HARMLESS[name]) == "linearizable"

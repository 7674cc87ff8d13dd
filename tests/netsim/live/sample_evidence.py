"""Sample records of a correct chaos run on a real cluster. Tests corrupt them to verify that the checks fail."""

from msgspec import structs

from quorate.netsim.live.evidence import (
    ORDER,
    Evidence,
    HandlerRun,
    ObservedTask,
    ObservedWorkflow,
    RecordedRequest,
    StatusSample,
)

PEERS = ("a", "b", "c")


def recorded_request(
    process: int, action: str, key: str, at: int, outcome: str = "done", **overrides: object
) -> RecordedRequest:
    """Build a request that lasts from `at` to `at + 5` nanoseconds."""
    status = {"done": 201 if action == "submit" else 200, "refused": 503, "unknown": 504}[outcome]
    base = RecordedRequest(
        process=process,
        via="a",
        action=action,
        key=key,
        invoked_ns=at,
        ended_ns=at + 5,
        outcome=outcome,
        status=status,
    )
    return structs.replace(base, **overrides)


def task(number: int, state: str = "succeeded", attempt: int = 1, fence: int = 1) -> ObservedTask:
    result = {"run": f"run-{number}-{fence}", "fence": fence} if state == "succeeded" else None
    return ObservedTask(f"t{number}", f"k{number}", "chaos.record", state, attempt, fence, result)


def effect(number: int, attempt: int = 1, fence: int = 1) -> HandlerRun:
    return HandlerRun("b", 17, f"run-{number}-{fence}", f"t{number}", attempt, fence, 1_000 * number + attempt)


def workflow(state: str = "cancelled", unread_signals: int = 1) -> ObservedTask:
    return ObservedTask("w", "kw", ORDER, state, 2, 8, workflow=ObservedWorkflow(unread_signals))


def workflow_run(fence: int, *seen: str) -> HandlerRun:
    return HandlerRun("b", 17, f"w-{fence}", "w", fence, fence, fence, label=ORDER, seen=seen)


def call_run(name: str, fence: int) -> HandlerRun:
    return HandlerRun("b", 17, f"{name}-{fence}", name, fence, fence, fence, label=f"w {name}")


def status_sample(
    peer: str, at: float, role: str = "follower", term: int = 3, index: int = 9, state: str = "h9"
) -> StatusSample:
    return StatusSample(at, peer, role, term, "a", index, state)


def valid_evidence() -> Evidence:
    """Build the records of a correct run with five submissions.

    Task `t1` succeeds, `t2` is resubmitted and runs twice, `t3` is cancelled, and the submission with key `k4` is
    rejected. Workflow `w` reads one of two signals, is cancelled and compensates its step.
    """
    requests = [
        recorded_request(0, "submit", "k1", 10, task="t1", state="running"),
        recorded_request(0, "get", "k1", 20, task="t1", state="running", fence=1),
        recorded_request(0, "get", "k1", 30, task="t1", state="succeeded", fence=1),
        recorded_request(1, "submit", "k2", 12, "unknown"),
        recorded_request(2, "submit", "k2", 40, task="t2", state="ready"),
        recorded_request(2, "submit", "k3", 50, task="t3", state="ready"),
        recorded_request(2, "cancel", "k3", 60, task="t3", state="cancelled"),
        recorded_request(2, "get", "k3", 70, task="t3", state="cancelled"),
        recorded_request(3, "submit", "k4", 50, "refused"),
        recorded_request(3, "submit", "k4", 80, "refused", status=0),
        recorded_request(6, "submit", "kw", 10, task="w", state="ready"),
        recorded_request(6, "signal", "kw/1", 20, task="w"),
        recorded_request(6, "signal", "kw/2", 30, task="w"),
        recorded_request(6, "request_cancel", "kw", 40, task="w", state="ready"),
        recorded_request(7, "get", "kw", 50, task="w", state="running", fence=8),
    ]
    final_tasks = [task(1), task(2, attempt=2, fence=4), task(3, "cancelled", 0, 0), workflow()]
    calls = [call_run("reserve", 6), call_run("reserve", 7), call_run("release", 8)]
    attempts = [workflow_run(7, "reserve-7"), workflow_run(8, "reserve-7", "signal 1")]
    samples = [status_sample(peer, at, "leader" if peer == "a" else "follower") for at in (1.0, 2.0) for peer in PEERS]
    return Evidence(
        requests=requests,
        tasks={peer: {item.id: item for item in final_tasks} for peer in PEERS},
        effects=[effect(1), effect(2, 1, 2), effect(2, 2, 4), *calls, *attempts],
        samples=samples,
        final=[status_sample(peer, 3.0, index=12, state="h12") for peer in PEERS],
        fault_counts={"corrupt_wal": 1},
    )

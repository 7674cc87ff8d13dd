"""Helpers for sending lock commands to a state machine."""

from typing import Any

from quorate.consensus.fsm.records.coordination import LockTicket
from quorate.consensus.protocol.commands import Acquire, Applied, CloseClientSession, Done, OpenClientSession, Release
from tests.consensus.fsm.harness import LogHarness

TTL_MS = 10_000


def begin(log: LogHarness, *sessions: str, ttl_ms: int = TTL_MS) -> None:
    for session in sessions:
        log.done(OpenClientSession(session, ttl_ms))


def acquire_command(session: str, *names: str, key: str = "k", **overrides: Any) -> Acquire:
    """Build an `Acquire` command for a session, with a default wait timeout of one minute."""
    return Acquire(
        overrides.pop("kind", "lock"),
        "default",
        names,
        session,
        overrides.pop("owner", ""),
        key,
        wait_ms=overrides.pop("wait_ms", 60_000),
        **overrides,
    )


def acquire(log: LogHarness, session: str, *names: str, **overrides: Any) -> tuple[int, ...]:
    """Request locks for a session and return a tuple of integers.

    The first integer identifies the request. If all locks were acquired, their fencing tokens follow.
    """
    outcome: Applied = log.do(acquire_command(session, *names, **overrides))
    assert isinstance(outcome, Done), outcome
    return tuple(map(int, outcome.value))


def release(log: LogHarness, session: str, name: str, **overrides: Any) -> None:
    """Release a lock that the session holds."""
    kind = overrides.pop("kind", "lock")
    (ticket,) = [holder for holder in holders(log, name, kind) if holder.lease == session]
    log.done(Release(kind, "default", name, session, ticket.owner, ticket.fence, **overrides))


def end(log: LogHarness, session: str) -> None:
    log.done(CloseClientSession(session))


def holders(log: LogHarness, name: str, kind: str = "lock") -> list[LockTicket]:
    return log.machine.coordination.holders((kind, "default", name))


def held(log: LogHarness, name: str, kind: str = "lock") -> list[str]:
    """Return the sessions that hold a lock."""
    return [ticket.lease for ticket in holders(log, name, kind)]


def waiting(log: LogHarness, name: str, kind: str = "lock") -> list[str]:
    """Return the sessions that wait for a lock, in queue order."""
    return [ticket.lease for ticket in log.machine.coordination.waiting((kind, "default", name), 1_000)]

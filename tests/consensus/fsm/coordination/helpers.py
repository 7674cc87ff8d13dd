"""Short ways to ask a machine for locks."""

from typing import Any

from quorate.consensus.fsm.records.locks import LockTicket
from quorate.consensus.protocol.commands import Acquire, Applied, CloseClientSession, Done, OpenClientSession, Release
from tests.consensus.fsm.harness import LogHarness

TTL_MS = 10_000


def begin(log: LogHarness, *sessions: str, ttl_ms: int = TTL_MS) -> None:
    for session in sessions:
        log.done(OpenClientSession(session, ttl_ms))


def acquire_command(session: str, *names: str, key: str = "k", **more: Any) -> Acquire:
    """By the owner that is the session itself, for as long as a minute."""
    return Acquire(
        more.pop("kind", "lock"),
        "default",
        names,
        session,
        more.pop("owner", ""),
        key,
        wait_ms=more.pop("wait_ms", 60_000),
        **more,
    )


def acquire(log: LogHarness, session: str, *names: str, **more: Any) -> tuple[int, ...]:
    """The request's number, then its fences if it has all."""
    outcome: Applied = log.do(acquire_command(session, *names, **more))
    assert isinstance(outcome, Done), outcome
    return tuple(map(int, outcome.value))


def release(log: LogHarness, session: str, name: str, **more: Any) -> None:
    """What the session holds there."""
    kind = more.pop("kind", "lock")
    (place,) = [one for one in holders(log, name, kind) if one.lease == session]
    log.done(Release(kind, "default", name, session, place.owner, place.fence, **more))


def end(log: LogHarness, session: str) -> None:
    log.done(CloseClientSession(session))


def holders(log: LogHarness, name: str, kind: str = "lock") -> list[LockTicket]:
    return log.machine.coordination.holders((kind, "default", name))


def held(log: LogHarness, name: str, kind: str = "lock") -> list[str]:
    """The sessions that hold it."""
    return [place.lease for place in holders(log, name, kind)]


def waiting(log: LogHarness, name: str, kind: str = "lock") -> list[str]:
    """The sessions in line, the next one first."""
    return [place.lease for place in log.machine.coordination.waiting((kind, "default", name), 1_000)]

"""Handlers that fail in various ways. They have their own module so that child processes can import them."""

import errno

import quorate


class Refused(ConnectionError):
    """An error whose base class is listed in a retry policy."""


@quorate.task("f.raises", retry=quorate.Retry(max=2, schedule=(0.01,), on=("ConnectionError",)))
def raises(kind: str) -> int:
    if kind == "derived":
        raise Refused("connection lost")
    if kind == "errno":
        raise OSError(errno.ENOENT, "no such thing")
    raise ValueError(kind)


def raise_on_first_attempt(outcome: str) -> str:
    if quorate.current().attempt > 1:
        return "done"
    if outcome == "fail":
        raise quorate.Fail("no use", code=42)
    if outcome == "snooze":
        raise quorate.Snooze(0.01, "later")
    raise quorate.RetryAfter(0.01, "slow down", code=429)


@quorate.task("f.thread", retry=quorate.Retry(max=1, schedule=(600,), on=("Other",)))
def in_thread(outcome: str) -> str:
    return raise_on_first_attempt(outcome)


@quorate.task("f.async", retry=quorate.Retry(max=1, schedule=(600,), on=("Other",)))
async def in_loop(outcome: str) -> str:
    return raise_on_first_attempt(outcome)


@quorate.task("f.process", retry=quorate.Retry(max=1, schedule=(600,), on=("Other",)), isolation="process")
def in_process(outcome: str) -> str:
    return raise_on_first_attempt(outcome)


@quorate.task("f.cleanup")
def cleanup(fails: int = 0) -> dict[str, object]:
    """A failure handler that itself fails `fails` times before it succeeds."""
    context = quorate.current()
    assert context.failure is not None
    if context.attempt <= fails + 1:
        raise quorate.RetryAfter(0.01, "not now")
    return {"phase": context.phase, "of": context.failure.type, "fence": context.fence}


@quorate.task("f.stubborn")
def stubborn() -> None:
    raise quorate.Fail("cannot be handled either")


@quorate.task("f.declares", retry=quorate.Retry(preset="online"), timeout=7, queue="own", priority=3)
def declares(a: int, b: int = 0) -> int:
    return a + b


@quorate.task("f.breaks", breaker=quorate.Breaker(failures=2, open_ms=60_000))
def breaks() -> None:
    raise RuntimeError("always")


HANDLERS = (raises, in_thread, in_loop, in_process, cleanup, stubborn, declares, breaks)

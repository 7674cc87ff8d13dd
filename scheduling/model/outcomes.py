"""What a handler may raise to say how its attempt is to end.

Law: everything else that a handler raises is an error, judged by the retry rule of its task. These three say it
themselves.
"""

import math

SNOOZE_MAX_S = 31 * 24 * 3600.0
SNOOZES_MAX = 10_000
"""Of one task: one that snoozes for ever is a mistake, and fails in the end."""


class Fail(Exception):
    """No retry, whatever the rule says: the failure handler is next, or the task has failed.

    code: what programs tell the cause by; told back as `error.code`.
    """

    def __init__(self, message: str = "", code: str | int = "") -> None:
        super().__init__(message)
        self.code = str(code)


class Snooze(Exception):
    """Not yet: run me again in so many seconds. Counts neither as a failure nor towards `retry.max`.

    Raises ValueError for less than 0 or more than 31 days.
    """

    def __init__(self, seconds: float, reason: str = "") -> None:
        super().__init__(reason or f"snoozed for {seconds:g} s")
        self.seconds = _validate_delay(seconds)
        self.reason = reason


class RetryAfter(Exception):
    """Failed, and worth another attempt in so many seconds, as the other side has said (HTTP's `Retry-After`).

    Counts as a failure: `retry.max` bounds it; `retry.on` and the delays of the rule do not apply. Raises ValueError as
    `Snooze` does.
    """

    def __init__(self, seconds: float, message: str = "", code: str | int = "") -> None:
        super().__init__(message or f"asked to come back in {seconds:g} s")
        self.seconds = _validate_delay(seconds)
        self.code = str(code)


def _validate_delay(seconds: float) -> float:
    if not math.isfinite(seconds) or not 0 <= seconds <= SNOOZE_MAX_S:
        raise ValueError(f"seconds: got {seconds!r}, expected 0 to {SNOOZE_MAX_S:,.0f} (31 days)")
    return float(seconds)

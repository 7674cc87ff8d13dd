"""Arrivals that an attempt stages: `quorate.current().arrive("step", 3)`.

Law: checked by the rules of a request over HTTP. It hangs on nothing: the attempt has ended when it comes about.
"""

from collections.abc import Mapping
from typing import Any

import msgspec

from quorate.node.handlers.effects import InvalidEffectError
from quorate.scheduling.model.effects import StagedArrival
from quorate.scheduling.model.task import Attempt


def build_barrier_arrival(attempt: Attempt, namespace: str, name: str, said: Mapping[str, Any]) -> StagedArrival:
    """Raises StagingRefused."""
    from quorate.node.wire.gathering_model import BarrierArriveRequest

    asked = _validate(name, {**said, "party": said["party"] or attempt.task}, BarrierArriveRequest)
    if asked.style == "double":
        raise InvalidEffectError(
            "style", "who enters a double barrier has to leave it, and the attempt has ended by then"
        )
    timeout_ms, kept_ms = round(asked.timeout * 1000), round(asked.keep * 1000)
    return StagedArrival(
        "barrier", namespace, name, asked.party, asked.parties, timeout_ms, asked.on_death, asked.style, kept_ms
    )


def build_latch_arrival(attempt: Attempt, namespace: str, name: str, count: int, party: str) -> StagedArrival:
    """Raises StagingRefused."""
    from quorate.node.wire.gathering_model import LatchCountDownRequest

    asked = _validate(name, {"count": count, "party": party or attempt.task}, LatchCountDownRequest)
    lasts_ms, kept_ms = round(asked.lasts * 1000), round(asked.keep * 1000)
    return StagedArrival(
        "latch", namespace, name, party or attempt.task, asked.count, lasts_ms, "shrink", "once", kept_ms
    )


def _validate(name: str, said: Mapping[str, Any], form: type[Any]) -> Any:
    # Loaded by the first attempt that arrives somewhere: a peer has it already.
    from quorate.node.admission.decode import decode
    from quorate.node.admission.errors import ProblemError
    from quorate.node.wire.lock_model import PrimitiveName

    try:
        msgspec.convert(name, PrimitiveName)
        return decode(msgspec.json.encode(said), form)
    except msgspec.ValidationError:
        raise InvalidEffectError(
            "name", f"got {str(name)[:100]!r}, expected 1 to 256 characters, none of control"
        ) from None
    except ProblemError as problem:
        raise InvalidEffectError(problem.field, problem.detail) from None

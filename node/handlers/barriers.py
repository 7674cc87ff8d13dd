"""Build the barrier arrivals and latch countdowns for `Context.arrive` and `Context.count_down`.

These operations are staged: they take effect only when the handler's result is committed. The handler has finished by
then, so they are not tied to a session that could expire. Arguments are validated as in an HTTP request.
"""

from collections.abc import Mapping
from typing import Any, TypeVar

import msgspec

from quorate.node.handlers.effects import InvalidEffectError
from quorate.scheduling.model.effects import StagedArrival
from quorate.scheduling.model.task import Attempt

RequestT = TypeVar("RequestT", bound=msgspec.Struct)


def build_barrier_arrival(attempt: Attempt, namespace: str, name: str, fields: Mapping[str, Any]) -> StagedArrival:
    """Build a barrier arrival to commit with the handler's result. Raises InvalidEffectError if it is invalid."""
    from quorate.api.barriers import BarrierArriveRequest

    request = _validate(name, {**fields, "party": fields["party"] or attempt.task}, BarrierArriveRequest)
    if request.style == "double":
        raise InvalidEffectError(
            "style",
            (
                "a handler cannot use a double barrier, which each party must enter and later leave, "
                "because a handler's arrival is committed only after it returns; choose another `style`"
            ),
        )
    timeout_ms, retention_ms = round(request.timeout * 1000), round(request.retention * 1000)
    return StagedArrival(
        "barrier",
        namespace,
        name,
        request.party,
        request.parties,
        timeout_ms,
        request.on_death,
        request.style,
        retention_ms,
    )


def build_latch_arrival(attempt: Attempt, namespace: str, name: str, count: int, party: str) -> StagedArrival:
    """Build a latch countdown to commit with the handler's result. Raises InvalidEffectError if it is invalid."""
    from quorate.api.barriers import LatchCountDownRequest

    request = _validate(name, {"count": count, "party": party or attempt.task}, LatchCountDownRequest)
    timeout_ms, retention_ms = round(request.ttl * 1000), round(request.retention * 1000)
    return StagedArrival(
        "latch", namespace, name, party or attempt.task, request.count, timeout_ms, "shrink", "once", retention_ms
    )


def _validate(name: str, fields: Mapping[str, Any], request_type: type[RequestT]) -> RequestT:
    # Imported lazily to keep worker startup fast.
    from quorate.api.types import PrimitiveName
    from quorate.node.admission.decode import decode
    from quorate.node.admission.errors import ProblemError

    try:
        msgspec.convert(name, PrimitiveName)
        return decode(msgspec.json.encode(fields), request_type)
    except msgspec.ValidationError:
        raise InvalidEffectError(
            "name", f"invalid barrier or latch name: got {str(name)[:100]!r}, expected 1 to 256 non-control characters"
        ) from None
    except ProblemError as problem:
        raise InvalidEffectError(problem.field, problem.detail) from None

"""Build the barrier arrivals for `Context.arrive`.

Arrivals are staged: they take effect only when the handler's result is committed. The handler has finished by
then, so they are not tied to a session that could expire. Arguments are validated as in an HTTP request.
"""

from collections.abc import Mapping
from typing import Any

import msgspec

from quorate.node.handlers.effects import InvalidEffectError
from quorate.scheduling.model.effects import StagedArrival
from quorate.scheduling.model.task import Attempt


def build_barrier_arrival(attempt: Attempt, namespace: str, name: str, fields: Mapping[str, Any]) -> StagedArrival:
    """Build a barrier arrival to commit with the handler's result. Raises InvalidEffectError if it is invalid."""
    # Imported lazily to keep worker startup fast.
    from quorate.api.barriers import BarrierArriveRequest
    from quorate.api.types import PrimitiveName
    from quorate.node.admission.decode import decode
    from quorate.node.admission.errors import ProblemError

    try:
        msgspec.convert(name, PrimitiveName)
        body = msgspec.json.encode({**fields, "party": fields["party"] or attempt.task})
        request = decode(body, BarrierArriveRequest)
    except msgspec.ValidationError:
        raise InvalidEffectError(
            "name", f"invalid barrier name: got {str(name)[:100]!r}, expected 1 to 256 non-control characters"
        ) from None
    except ProblemError as problem:
        raise InvalidEffectError(problem.field, problem.detail) from None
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
        namespace,
        name,
        request.party,
        request.parties,
        timeout_ms,
        request.on_death,
        request.style,
        retention_ms,
    )

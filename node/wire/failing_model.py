"""What may be asked of failing: retry rules, and what handles a failure in the end."""

from typing import Annotated, Any, Literal

from msgspec import UNSET, Meta, Struct, UnsetType

from quorate.node.admission.errors import invalid_field
from quorate.node.wire.names import ErrorName, ErrorNames, HandlerName
from quorate.scheduling.model.handler import TIMEOUT_MAX_S
from quorate.scheduling.model.task import Retry
from quorate.scheduling.policy.retry import resolve_retry, split_errors

MAX_DELAY_S = round(TIMEOUT_MAX_S)
MAX_RETRY_ERRORS = 50


class RetryRequest(Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    max: Annotated[int, Meta(ge=0, le=1_000, description="retries after handler errors, 0 to 1,000")] | UnsetType = (
        UNSET
    )
    schedule: Annotated[
        tuple[Annotated[float, Meta(ge=0, le=MAX_DELAY_S)], ...],
        Meta(
            max_length=100,
            description=f"delays in seconds, row n before retry n, the last repeats; at most 100, 0 to {MAX_DELAY_S}",
        ),
    ] = ()
    preset: Annotated[
        Literal["", "online", "on-premises"], Meta(description="`online` or `on-premises`, in place of a schedule")
    ] = ""
    on: (
        Annotated[
            tuple[ErrorName, ...],
            Meta(
                max_length=MAX_RETRY_ERRORS,
                description="errors that are retried, as `Class` or `Class:code`; none: all",
            ),
        ]
        | ErrorNames
    ) = ()


class FailureHandlerRequest(Struct, frozen=True, forbid_unknown_fields=True):
    handler: HandlerName
    args: Annotated[dict[str, Any] | list[Any], Meta(description="keywords (object) or positions (array)")] = {}


def build_retry(request: RetryRequest | None) -> Retry | None:
    """Convert a retry request to the stored policy, expanding any preset. Raise `ProblemError` if it is invalid."""
    if request is None:
        return None
    on = split_errors(request.on) if isinstance(request.on, str) else request.on
    if len(on) > MAX_RETRY_ERRORS:
        raise invalid_field("retry.on", f"got {len(on)} errors, expected at most {MAX_RETRY_ERRORS}")
    if request.max == 0:
        return Retry(schedule=request.schedule, on=on)
    policy = Retry(0 if request.max is UNSET else request.max, request.schedule, on, request.preset)
    try:
        return resolve_retry(policy)
    except ValueError as error:
        field, _, problem = str(error).partition(": ")
        raise invalid_field(f"retry.{field}", problem) from None

"""Explain to an operator how the code of a workflow differs from its journal."""

from collections.abc import Sequence

from quorate.scheduling.model.journal import Called
from quorate.scheduling.workflows.calls import Call, describe_call


class DivergenceError(Exception):
    """The code did not make a call that its journal has, or cannot convert a recorded value."""


def describe_replacement(recorded: Called, new_calls: Sequence[Call]) -> str:
    """Describe what the code has requested instead of a recorded call, as the continuation of "but the code"."""
    same_name = [call for call in new_calls if (call.record.kind, call.record.name) == (recorded.kind, recorded.name)]
    # A record without a fingerprint, such as that of a timer, has no arguments to compare.
    if same_name and recorded.fingerprint:
        return _describe_difference(recorded, same_name[0])
    first = new_calls[0]
    # Only a new compensation has a `cause`: the error with which the changed code has failed a saga. The operator needs
    # to see that error, because the compensation is merely its consequence.
    if first.cause:
        return f"raised {first.cause}, and requested the compensation {describe_call(first.record)}"
    return f"requested {describe_call(first.record)}"


def _describe_difference(recorded: Called, new: Call) -> str:
    """Describe how the arguments of a new call differ from those of the recorded call of the same name."""
    difference = new.arguments.find_difference(recorded.fingerprint)
    if difference is None:  # The arguments are not the cause, so there is none to name.
        return f"requested {describe_call(new.record)}"
    if new.record.arguments != recorded.arguments:
        return f"requested {describe_call(new.record)}; the argument `{difference.name}` differs"
    # A record's `arguments` are only a shortened JSON preview. Both previews are equal, so they hide the difference.
    where = f" at {new.record.line}" if new.record.line else ""
    problem = f"passes another value for the argument `{difference.name}`{where}"
    is_in_preview = f'"{difference.name}":' in recorded.arguments
    if is_in_preview:  # The old and new values begin alike, so quoting the start of the new value would not help.
        return problem
    return f"{problem}, which is now {difference.value or 'omitted'}"

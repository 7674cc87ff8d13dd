"""Decode an attempt's JSON arguments and resolve `$result` references.

Invariant: an unresolvable reference fails the attempt. Arguments without references are not traversed.
"""

from collections.abc import Mapping
from typing import cast

import msgspec

from quorate.scheduling.model.handler import Arguments, BadArguments
from quorate.scheduling.model.task import TaskId
from quorate.scheduling.policy.graph import fill_results

RESULT_MARKER = b'"$result'
"""Bytes that show whether JSON arguments may contain a `$result` reference.

Arguments are re-encoded at submission, so JSON escape sequences cannot hide a reference from this search.
"""


def decode_arguments(args: bytes, results: Mapping[TaskId, bytes]) -> Arguments:
    """Decode arguments and substitute dependency results. Raises if they are not a JSON object or array."""
    value = msgspec.json.decode(args) if args else {}
    if RESULT_MARKER in args:
        value = fill_results(value, {task: msgspec.json.decode(result) for task, result in results.items()})
    if not isinstance(value, dict | list):
        raise BadArguments(f"args: expected a JSON object or array, got {type(value).__name__}")
    return cast("Arguments", value)

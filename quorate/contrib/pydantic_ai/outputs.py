"""Record the structured output of a run as the result of a step, because validating a response again may change it.

Invariant: a replay receives the first value of an output, apart from new fields that have a default, or diverges.
"""

import contextlib
from typing import Any

from pydantic import BaseModel

from quorate.contrib.pydantic_ai.determinism import ENVIRONMENT
from quorate.contrib.pydantic_ai.snapshots import digest
from quorate.conversion.codec import find_change, list_parts
from quorate.conversion.plain import ConversionError
from quorate.conversion.restoration import restoring
from quorate.scheduling.model.handler import Handler
from quorate.workflows import Step


async def record_output(step_name: str, context: Any, response: object, output: Any, declared_type: Any) -> Any:
    """Return the first value of an output. If no step could return it, make the journal compare it instead."""
    environment = ENVIRONMENT.get()
    variables, identity = environment.step_variables, environment.identity.identify_output(context)
    # The library declares no type for a union, and only the first parameter's type for an output function.
    for annotation in (declared_type, type(output)):
        step = _declare_if_recordable(step_name, output, annotation)
        if step is not None:
            recorded = await variables.run(step, response=digest(response), **identity)
            _keep_unset_fields(output, recorded)
            return recorded
    await variables.run(_declare_step(step_name, None, None), output=digest(output))
    return output


def _declare_step(name: str, result: Any, annotation: Any) -> Step[..., Any]:
    async def execute(**_identity: str) -> Any:
        return result

    execute.__annotations__["return"] = annotation
    return Step(Handler(name, execute, None))


def _declare_if_recordable(name: str, output: Any, annotation: Any) -> Step[..., Any] | None:
    with contextlib.suppress(TypeError, ConversionError), restoring():
        step = _declare_step(name, output, annotation)
        converter = step.step_handler.converter
        data = converter.encode_result(output, trusts_records=True)
        if find_change(output, converter.decode_result(data)) is None:
            return step
    return None


def _keep_unset_fields(output: Any, recorded: Any) -> None:
    """Mark the fields that the response has omitted, so that `model_dump(exclude_unset=True)` omits them too."""
    if isinstance(output, BaseModel) and isinstance(recorded, BaseModel):
        recorded.model_fields_set.intersection_update(output.model_fields_set)
    recorded_parts = list_parts(recorded) or {}
    for key, part in (list_parts(output) or {}).items():
        _keep_unset_fields(part, recorded_parts.get(key))

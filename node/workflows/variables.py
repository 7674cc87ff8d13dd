"""The context variables of a body, and of the steps and submissions that it starts.

Invariants:
- A body, each try of a step and each submission has its own variables, including the mutable data in them. A change
  thus never reaches another workflow, or a cached body whose replay would not see it.
- The variables of a body do not depend on the thread that continues it.
"""

import contextvars
import decimal
import sys

from quorate.conversion.copying import copy_data
from quorate.node.invocation.calls import copy_variables

_OPAQUE_PACKAGES = ("quorate",)
"""Their variables refer to the state of a running attempt."""


def isolate_variables(source: contextvars.Context | None = None) -> contextvars.Context:
    """Copy the variables of `source`, or by default those of the caller, together with the data in them.

    Quorate's own variables and objects (`_OPAQUE_PACKAGES`) stay shared, because they refer to the running attempt.
    """
    variables = copy_variables(source)
    for variable, value in list(variables.items()):
        is_copied = type(value) is decimal.Context  # `copy_variables` has already copied this kind of value.
        if is_copied or variable.name.startswith(_OPAQUE_PACKAGES):
            continue
        if (own := copy_data(value, _OPAQUE_PACKAGES)) is not value:
            variables.run(variable.set, own)
    return variables


def adopt_locals() -> None:
    """Make the current values of asgiref's `Local`, such as Django's time zone and language, visible on this thread.

    They are context variables, but asgiref hides them from every thread except the one that has set them. Those that
    are declared as `thread_critical`, such as database connections, have another class and stay hidden.

    asgiref has no public function for this. With a release that lacks these private names, its values stay as they are.
    """
    module = sys.modules.get("asgiref.local")
    if module is None or not (hasattr(module, "_Storage") and hasattr(module, "_rehome")):
        return
    for variable, value in contextvars.copy_context().items():
        if type(value) is module._Storage:
            variable.set(module._rehome(value))

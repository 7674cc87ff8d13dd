"""Find the types for which the arguments of a workflow, or of the child of one, were written.

A workflow can submit a child long after it has received the child's arguments. The relevant types are therefore all
those that the handler has had since the outermost workflow was submitted.

Invariant: arguments are decoded only if a deploy has changed the handler's types in that time, and never while a log
entry is applied.
"""

from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.workflows.journals import find_outermost_workflow
from quorate.scheduling.model.declaration import Declaration, accepts_arguments
from quorate.scheduling.model.task import Task


def find_expected_types(store: Store, task: Task) -> bytes:
    """Return the digest of the parameter types for which a task's arguments were presumably written.

    A worker uses it when its handler rejects the arguments. If the worker's types have this digest, the arguments are
    simply invalid, and the task fails. Otherwise, a deploy has changed the types, and the task is held.

    The result is the oldest of the replaced types that accepts the arguments, among those that were in use since the
    outermost workflow was submitted. If none does, it is normally the digest from the task's own submission.
    """
    handler = store.handlers.records.get(task.handler)
    if not task.types_digest or handler is None or handler.declared is None or not handler.replaced_types:
        return task.types_digest
    submitted_seq = find_outermost_workflow(store, task).seq
    replaced_since = [types for types in handler.replaced_types if types.last_seq >= submitted_seq]
    for types in replaced_since:
        if accepts_arguments(Declaration(task.handler, types.signature), task.args):
            return types.digest
    if any(types.digest == task.types_digest for types in replaced_since):
        # The loop has tried the types with which the task was submitted, so the arguments were never valid. The
        # current digest makes the task fail instead of being held.
        return handler.declared.types_digest
    return task.types_digest

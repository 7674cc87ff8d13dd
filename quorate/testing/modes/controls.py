"""The functions with which a test inspects and runs the tasks of its test mode."""

from typing import TYPE_CHECKING, cast

from quorate.api.tasks import TaskInfo
from quorate.connections.callers import TEST_MODES, is_test_mode_active
from quorate.conversion.durations import Duration, to_seconds
from quorate.testing.modes.selection import ModeScope

if TYPE_CHECKING:
    from quorate.testing.cluster import Cluster


def submitted_tasks(handler: object = None) -> list[TaskInfo]:
    """List the tasks that the current test and its handlers have submitted, whether or not they have run.

    Args:
        handler: Include only the tasks of this `@quorate.task` function, workflow, Django task or handler name.

    Returns:
        The tasks, oldest first. Their `args` and `result` have the JSON form.

    Raises:
        RuntimeError: No test mode is active.
        TypeError: `handler` is neither a handler nor a name.
    """
    name = None if handler is None else _name_handler(handler)
    cluster = _find_scope().cluster
    return [] if cluster is None else cluster.list_submitted(name)


def run_tasks(for_s: Duration | None = None) -> None:
    """Run the tasks that the current test has submitted, and those that they submit in turn.

    Args:
        for_s: Virtual seconds to let pass, so that 0 runs only the tasks that are due. By default, all delays, retry
            backoffs and sleeps pass, and only the tasks that need the test remain, such as a workflow that waits for
            a signal.

    Raises:
        RuntimeError: No test mode is active.
        WaitLimitError: The tasks did not end within `current_cluster().attempt_limit` attempts.
    """
    if (cluster := _find_scope().cluster) is not None:
        cluster.run_tasks(to_seconds(for_s))


def take_failures() -> list[TaskInfo]:
    """Return the failed tasks that would otherwise fail the current test, and mark them as expected.

    Returns:
        The tasks. Each has an `error` with `type`, `message` and `traceback`, unless it is a workflow that is held, or
        it has recovered from a failed assertion.

    Raises:
        RuntimeError: No test mode is active.
    """
    cluster = _find_scope().cluster
    return [] if cluster is None else [cluster.task(task).info() for task in cluster.failures.take()]


def current_cluster() -> "Cluster":
    """Get the simulated cluster of the current test mode, which is a `quorate.Client` and has one peer.

    Returns:
        The cluster. Its attribute `attempt_limit` is the number of attempts that one call may run, by default 1,000.

    Raises:
        RuntimeError: No test mode is active.
    """
    cluster = _find_scope().get_cluster()
    assert cluster is not None
    return cluster


def _find_scope() -> ModeScope:
    if not is_test_mode_active():
        raise RuntimeError("no test mode is active; select one with `quorate.testing.set_mode` or `override_mode`")
    return cast(ModeScope, TEST_MODES[-1])


def _name_handler(handler: object) -> str:
    for name in (handler, getattr(handler, "module_path", None), getattr(handler, "name", None)):
        if isinstance(name, str):
            return name
    raise TypeError(f"handler: got {handler!r}, expected a task function or its name")

"""Which steps of a saga are undone though their last attempt says that nothing is left, and with what priority."""

import pytest

from quorate.consensus.protocol.commands import CancelGroup, Finish, SetError
from quorate.scheduling.model.options import Compensation
from quorate.scheduling.model.task import Retry, TaskError
from tests.consensus.fsm.harness import copy_of, id_of
from tests.consensus.fsm.tasks.group_helpers import member, ready_log, run, submit


def test_a_step_one_of_whose_attempts_timed_out_is_undone_whatever_a_later_one_says() -> None:
    for error, undone in (("Broken", 0), ("TimeoutError", 1)):
        log = ready_log()
        tasks = [member(1, undo=Compensation("h", b"{}", (id_of(1),), 0), stage="step", retry=Retry(max=1))]
        group = submit(log, tasks, "saga")
        log.claim(1)
        log.done(Finish(id_of(1), log.task(1).fence, (SetError(TaskError(error, "no"), 10),)))
        log.wait(20)
        log.machine = copy_of(log.machine)
        run(log, id_of(1), "Broken")
        group = log.machine.groups.get(group.id) or pytest.fail("the group is not there")
        while group.compensation_task:
            run(log, group.compensation_task)
        assert (group.outcome, group.compensated) == ("undone", undone)


def test_a_compensation_has_the_priority_and_labels_of_its_step() -> None:
    """Or the labels of the group, where the step has none: a refund that matters is not the last to be made."""
    for own, told in (({"vip": "yes"}, {"vip": "yes"}), (None, {"day": "1"})):
        log = ready_log()
        step = member(1, undo=Compensation("h", b"{}", (id_of(1),), 0), stage="step", priority=7, labels=own)
        group = submit(log, [step], "saga", open=True, labels={"day": "1"})
        run(log, id_of(1))
        log.done(CancelGroup(group.id))
        undo = log.machine.tasks[group.compensation_task]
        assert (undo.priority, undo.labels) == (7, told)

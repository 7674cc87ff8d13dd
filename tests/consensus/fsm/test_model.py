"""Compares the state machine with the reference model under random commands."""

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from quorate.consensus.protocol.commands import (
    Applied,
    Cancel,
    Claim,
    CloseSession,
    Command,
    Done,
    Finish,
    FinishedDependency,
    FinishOp,
    Limits,
    MakeReady,
    OpenSession,
    PeerDescriptor,
    Refused,
    ReportStop,
    Requeue,
    RetryTask,
    SetError,
    SetLimits,
    SetResult,
    Submit,
    UpdateSession,
)
from quorate.scheduling.model.task import TERMINAL_STATES, Retry, Task, TaskError
from tests.consensus.fsm.harness import LogHarness, check_invariants, encode, id_of, new, ready_head
from tests.consensus.fsm.reference_model import LIVE, Model, ModelTask

PEERS = st.sampled_from("abc")
POISON_LIMIT = 2
RULE = Retry(max=1, schedule=(1,))


class ModelComparison(RuleBasedStateMachine):
    """Applies each Hypothesis rule as one log entry to both the state machine and the reference model.

    The state machine uses the measured run times of registered handlers to order tasks, but the model does not. The
    peers in this test therefore do not register the handler.
    """

    def __init__(self) -> None:
        super().__init__()
        self.log = LogHarness()
        self.log.expires_with_commands = False
        self.model = Model(POISON_LIMIT)
        self.incarnations = dict.fromkeys("abc", 1)
        self.history: dict[str, Task] = {}
        self.log.done(SetLimits(Limits(poison_limit=POISON_LIMIT)))
        self.model.elapsed, self.model.wall_ms = self.log.elapsed, self.log.wall_ms

    def entry(self, command: Command | None, peer: str = "a") -> Applied | None:
        """Apply a log entry to the state machine and advance the reference model's clocks to match.

        The caller must then apply the equivalent command to the reference model.
        """
        ops = [] if command is None else [self.log.op(command, peer, self.incarnations[peer])]
        change = self.log.entry(ops)
        self.history.update({row.id: row for row in change.ended})
        self.model.elapsed, self.model.wall_ms = self.log.elapsed, self.log.wall_ms
        if command is not None:
            self.model.record_activity(peer, self.incarnations[peer])
        return change.results[0][3] if change.results else None

    def rejected(self, command: Command, peer: str = "a") -> None:
        """Assert that a command is rejected. The invariants verify that it changed nothing."""
        assert isinstance(self.entry(command, peer), Refused)
        self.model.pass_time()

    def done(self, command: Command, peer: str = "a") -> list[str]:
        outcome = self.entry(command, peer)
        assert isinstance(outcome, Done), outcome
        return outcome.value

    def draw_task(self, data: st.DataObject, *states: str) -> ModelTask | None:
        numbers = [task.number for task in self.model.tasks.values() if not states or task.state in states]
        return self.model.tasks[data.draw(st.sampled_from(numbers))] if numbers else None

    @rule(
        data=st.data(),
        priority=st.sampled_from((0, 0, 3, -100)),
        held=st.booleans(),
        later_ms=st.sampled_from((0, 0, 2_000)),
        timeout_ms=st.sampled_from((0, 500, 300_000)),
        retry=st.sampled_from((None, RULE)),
        run_after_failure=st.booleans(),
    )
    def submit(
        self,
        data: st.DataObject,
        priority: int,
        held: bool,
        later_ms: int,
        timeout_ms: int,
        retry: Retry | None,
        run_after_failure: bool,
    ) -> None:
        number = len(self.model.tasks) + 1
        recent = list(self.model.tasks)[-6:]
        after = tuple(data.draw(st.lists(st.sampled_from(recent), max_size=3, unique=True))) if recent else ()
        not_before_ms = self.log.wall_ms + later_ms if later_ms else 0
        new_task = new(
            number,
            after=after,
            priority=priority,
            held=held,
            not_before_ms=not_before_ms,
            timeout_ms=timeout_ms,
            retry=retry,
            run_after_failure=run_after_failure,
        )
        rows = [self.history[id_of(dependency)] for dependency in after if id_of(dependency) in self.history]
        found = tuple(
            [FinishedDependency(row.id, row.state, row.result) for row in rows if row.state in TERMINAL_STATES]
        )
        assert self.done(Submit((new_task,), self.log.machine.index, found)) == [id_of(number)]
        retries = retry.max if retry else 0
        task = ModelTask(number, after, priority, not_before_ms, timeout_ms, retries, run_after_failure)
        self.model.submit(task, held)
        self.model.pass_time()

    @rule(peer=PEERS, newer=st.sampled_from((0, 0, 1)), ttl_ms=st.sampled_from((2_000, 5_000)), slots=st.integers(1, 3))
    def open(self, peer: str, newer: int, ttl_ms: int, slots: int) -> None:
        self.incarnations[peer] += newer
        self.done(OpenSession(peer, self.incarnations[peer], ttl_ms, PeerDescriptor("", slots, ("unused",))), peer)
        self.model.open(peer, self.incarnations[peer], ttl_ms, slots)
        self.model.pass_time()

    @rule(peer=PEERS, leave=st.sampled_from((False, False, True)))
    def renew_or_leave(self, peer: str, leave: bool) -> None:
        incarnation = self.incarnations[peer]
        command = CloseSession(peer, incarnation) if leave else UpdateSession(peer, incarnation, 3)
        if peer not in self.model.sessions:
            self.rejected(command, peer)
            return
        self.done(command, peer)
        if leave:
            self.model.close(peer)
        else:
            self.log.renew(peer)
            self.model.renew(peer)
            self.model.sessions[peer].slots = 3
        self.model.pass_time()

    @rule(data=st.data(), peer=PEERS, wrong=st.sampled_from((0, 0, 0, 1)))
    def claim(self, data: st.DataObject, peer: str, wrong: int) -> None:
        task = self.draw_task(data, "ready") or self.draw_task(data)
        if task is None:
            return
        session = self.model.sessions.get(peer)
        command = Claim(peer, self.incarnations[peer], ((id_of(task.number), task.attempt + wrong),))
        if session is None:
            self.rejected(command, peer)
            return
        (fence,) = self.done(command, peer)
        assert bool(fence) == self.model.may_claim(task.number, task.attempt + wrong, peer)
        if fence:
            self.model.claim(task.number, peer)
            assert int(fence) == self.model.fence
        self.model.pass_time()

    @rule(
        data=st.data(),
        outcome=st.sampled_from(("succeed", "succeed", "fail", "requeue")),
        stale=st.sampled_from((0, 0, 1)),
    )
    def finish(self, data: st.DataObject, outcome: str, stale: int) -> None:
        task = self.draw_task(data, "running")
        if task is None:
            return
        endings: dict[str, FinishOp] = {
            "succeed": SetResult(b"1"),
            "fail": SetError(TaskError("Broken", "it broke"), 700),
            "requeue": Requeue("full"),
        }
        command = Finish(id_of(task.number), task.fence - stale, (endings[outcome],))
        if stale:
            self.rejected(command)
            return
        self.done(command)
        if outcome == "succeed":
            self.model.end(task, "succeeded")
        elif outcome == "fail":
            self.model.fail(task, 700)
        else:
            self.model.requeue(task)
        self.model.pass_time()

    @rule(data=st.data())
    def cancel(self, data: st.DataObject) -> None:
        task = self.draw_task(data)
        if task is None:
            return
        outcome = self.entry(Cancel(id_of(task.number)))
        if task.state in LIVE:
            assert outcome == Done()
            self.model.revoke(task)
            self.model.end(task, "cancelled")
        self.model.pass_time()

    @precondition(lambda self: self.model.stopping)
    @rule(data=st.data())
    def report_stop(self, data: st.DataObject) -> None:
        number = data.draw(st.sampled_from(sorted(self.model.stopping)))
        self.done(ReportStop(id_of(number), self.model.tasks[number].fence, "", True))
        del self.model.stopping[number]
        self.model.pass_time()

    @rule(data=st.data())
    def make_ready(self, data: st.DataObject) -> None:
        task = self.draw_task(data, "held") or self.draw_task(data)
        if task is None:
            return
        if task.state != "held":
            self.rejected(MakeReady(id_of(task.number)))
            return
        self.done(MakeReady(id_of(task.number)))
        self.model.make_ready(task)
        self.model.pass_time()

    @rule(data=st.data())
    def retry(self, data: st.DataObject) -> None:
        task = self.draw_task(data, "failed") or self.draw_task(data)
        if task is None:
            return
        row = self.history.get(id_of(task.number))
        record = encode(row) if row is not None else b""
        rows = [self.history[id_of(dependency)] for dependency in task.after if id_of(dependency) in self.history]
        found = tuple([FinishedDependency(dependency.id, dependency.state, dependency.result) for dependency in rows])
        command = RetryTask(id_of(task.number), record, self.log.machine.index, found)
        if task.state != "failed":
            self.rejected(command)
            return
        self.done(command)
        self.model.retry(task)
        self.model.pass_time()

    @rule(ms=st.sampled_from((100, 1_000, 3_000, 6_000, 20_000)))
    def wait(self, ms: int) -> None:
        self.log.elapsed += ms
        self.log.wall_ms += ms
        self.entry(None)
        self.model.expire_session()
        self.model.pass_time()

    @rule()
    def change_leader(self) -> None:
        self.log.elapsed += 10_000
        change = self.log.entry([], first_of_term=True)
        self.history.update({row.id: row for row in change.ended})
        self.model.elapsed, self.model.wall_ms = self.log.elapsed, self.log.wall_ms
        for peer in self.model.sessions:
            self.model.renew(peer)
        self.model.pass_time()

    @invariant()
    def tasks_match_model(self) -> None:
        machine = self.log.machine
        for number, expected in self.model.tasks.items():
            task = machine.tasks.get(id_of(number)) or self.history[id_of(number)]
            seen = (
                str(task.state),
                task.attempt,
                task.fence,
                task.failures,
                task.peer_failures,
                task.pending_dependencies,
            )
            waits = len(expected.waits) if expected.state in LIVE else task.pending_dependencies
            assert seen == (
                expected.state,
                expected.attempt,
                expected.fence,
                expected.failures,
                expected.peer_losses,
                waits,
            ), f"task {number}"
        assert sorted(machine.sessions) == sorted(self.model.sessions)

    @invariant()
    def order_matches_model(self) -> None:
        head = ready_head(self.log.machine, ("h",), 1_000)
        assert [task.id for task in head] == [id_of(number) for number in self.model.ready_in_order()]

    @precondition(lambda self: len(self.log.entries) % 5 == 0)
    @invariant()
    def invariants_hold(self) -> None:
        check_invariants(self.log.machine)


TestStateMachineMatchesModel = ModelComparison.TestCase
TestStateMachineMatchesModel.settings = settings(stateful_step_count=60)

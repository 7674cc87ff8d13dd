"""Generates a seeded random log of valid and invalid commands of every type."""

from random import Random
from typing import Any

from msgspec.structs import replace

from quorate.consensus.fsm.codec import read_command
from quorate.consensus.fsm.history.retention import footprint_of, purge_target
from quorate.consensus.protocol.codec import decode_op
from quorate.consensus.protocol.commands import (
    Cancel,
    Claim,
    CloseSession,
    Command,
    Finish,
    FinishedDependency,
    MakeReady,
    OpenSession,
    PeerDescriptor,
    PurgedTask,
    PurgeRecords,
    PurgeTasks,
    ReportStop,
    Requeue,
    RestoreArchive,
    RetryTask,
    SetError,
    SetLimits,
    SetResult,
    StageBatch,
    StageTasks,
    Submit,
    UpdateSession,
    WithdrawClaim,
)
from quorate.scheduling.model.footprint import Footprint
from quorate.scheduling.model.task import NewTask, Retry, State, Task, TaskError, TaskId, TaskOptions
from tests.consensus.fsm.harness import LogHarness, encode, id_of, new, ready_head
from tests.consensus.fsm.traffic import failures
from tests.consensus.fsm.traffic.configs import config_command
from tests.consensus.fsm.traffic.kv import kv_command, staged_effects
from tests.consensus.fsm.traffic.locks import coordination_command
from tests.consensus.fsm.traffic.namespaces import NAMESPACES, order_command, throttle
from tests.consensus.fsm.traffic.operator_actions import open_capable_session, unblock_commands
from tests.consensus.fsm.traffic.placement import peer_attributes, requirements
from tests.consensus.fsm.traffic.reconciliation import reconcile_command
from tests.consensus.fsm.traffic.rollouts import rollout_command, versions
from tests.consensus.fsm.traffic.schedules import declared_schedules, schedule_command
from tests.consensus.fsm.traffic.workflows import workflow_command

PEERS = ("a", "b", "c", "d")
TTLS = (1_000, 2_000, 5_000)
UNBLOCK_PROBABILITY = 0.04
"""Probability per step of removing all pauses, quotas, circuit breakers and rollouts.

It is high enough that most tasks get to run, and low enough that every reason for blocking a task still occurs.
"""


class Traffic:
    """Generates random log entries from the current state, as peers would, and mixes in invalid commands."""

    def __init__(self, seed: int, *, has_workflows: bool = False) -> None:
        self.log = LogHarness()
        self.rng = Random(seed)
        self.lock_rng = Random(~seed)
        """A separate random number generator, so that lock commands do not alter the sequence of task commands."""
        self.island_rng = Random(seed ^ 0x15_1A_4D)
        self.rollout_rng = Random(~seed * 3)
        """A separate random number generator for rollout commands."""
        self.has_workflows = has_workflows
        self.workflow_rng = Random(seed ^ 0x3F_10)
        self.recovers_at = seed % 50 if seed % 4 in (0, 3) else None
        """The log index after which the fencing tokens and versions are those of a recovered cluster."""
        self.last = 0
        self.incarnations = dict.fromkeys(PEERS, 1)

    def step(self) -> None:
        rng, log = self.rng, self.log
        if log.machine.index == self.recovers_at:
            log.recover()
            return
        skip = rng.choice((0, 0, 1, 10, 300, 1_500, 16_000 if rng.random() < 0.1 else 1))
        log.elapsed += skip
        log.wall_ms += skip if rng.random() < 0.9 else -rng.randrange(1_000)
        unblock = rng.random() < UNBLOCK_PROBABILITY
        ops = [log.op(command, "operator") for command in unblock_commands(log.machine)] if unblock else []
        for _ in range(rng.choice((0, 1, 1, 2, 5))):
            peer = rng.choice(PEERS)
            command = self.command(peer)
            ops.append(log.op(command, peer, self.incarnations[peer] - (rng.random() < 0.02)))
        lock_rng = self.lock_rng
        ops += [log.op(coordination_command(lock_rng, log.machine), "door") for _ in range(lock_rng.choice((0, 1, 3)))]
        if self.island_rng.random() < 0.1:
            ops.append(log.op(reconcile_command(self.island_rng, log.machine, self.last), "healed"))
        if self.rollout_rng.random() < 0.1:
            ops.append(log.op(rollout_command(self.rollout_rng, log.machine), "operator"))
        if self.has_workflows and self.workflow_rng.random() < 0.8:
            ops.append(log.op(workflow_command(self.workflow_rng, log.machine, self.new_task), "runtime"))
        ops = [op for op in ops if read_command(decode_op(op).command)]  # A proposer rejects the others.
        log.entry(ops, first_of_term=rng.random() < 0.03)

    def command(self, peer: str) -> Command:
        incarnation = self.incarnations[peer]
        rare = "k" if self.rng.random() < 0.2 else "n"
        kind = self.rng.choice((*"ssssccccccccffffffffxargoornppvvvwtttuuu", rare))
        match kind:
            case "s":
                return Submit(self.tasks(), self.log.machine.index - self.rng.choice((0, 0, 0, 9)), self.found())
            case "c":
                return self.claim(peer, incarnation)
            case "f":
                return self.finish()
            case "x":
                return Cancel(self.some_id(), "enough")
            case "a":
                return self.retry()
            case "g":
                return MakeReady(self.some_id(), self.rng.choice((None, self.log.wall_ms + 500)))
            case "o":
                self.incarnations[peer] += self.rng.choice((0, 0, 1))
                declared = failures.declared(self.rng)
                info = PeerDescriptor(
                    "",
                    self.rng.choice((1, 3, 9)),
                    ("h", "g"),
                    declared=declared,
                    schedules=declared_schedules(Random(f"{peer} {self.log.machine.index}")),
                    versions=versions(self.rollout_rng),
                    **peer_attributes(self.rng),
                )
                return OpenSession(peer, self.incarnations[peer], self.rng.choice(TTLS), info)
            case "v" | "w" | "t" | "p" | "u":
                return self.resource_command(kind)
            case "r" | "n":
                self.log.renew(peer)
                return UpdateSession(peer, incarnation, 5)
            case _:
                return self.rng.choice(
                    (
                        CloseSession(peer, incarnation),
                        SetLimits(failures.limits(self.rng)),
                        failures.reset(self.rng),
                    )
                )

    def resource_command(self, kind: str) -> Command:
        """Return a random command of the given kind, such as a key-value write, a purge or a schedule change."""
        rng, machine = self.rng, self.log.machine
        match kind:
            case "v":
                return kv_command(rng, machine, self.running(), self.some_id())
            case "w":
                return self.purge()
            case "u":
                return config_command(rng, machine, self.tasks)
            case "p":
                return order_command(rng, machine, self.some_id())
        self.last += 1
        return schedule_command(rng, machine, self.log.wall_ms, id_of(self.last))

    def tasks(self) -> tuple[NewTask, ...]:
        return tuple([self.new_task() for _ in range(self.rng.choice((1, 1, 2, 4)))])

    def new_task(self) -> NewTask:
        rng = self.rng
        self.last += 1
        after = sorted({rng.randrange(max(1, self.last - 12), self.last + 1) for _ in range(rng.choice((0, 0, 1, 3)))})
        return new(
            self.last,
            after=[candidate for candidate in after if candidate != self.last],
            handler=rng.choice("hg"),
            namespace=rng.choice(NAMESPACES),
            queue=rng.choice(("default", "slow")),
            priority=rng.choice((0, 0, 5, -100, 100)),
            key=rng.choice(("", "", f"k{rng.randrange(40)}")),
            held=rng.random() < 0.1,
            not_before_ms=rng.choice((0, 0, self.log.wall_ms + rng.randrange(3_000))),
            timeout_ms=rng.choice((0, 100, 300_000)),
            run_after_failure=rng.random() < 0.4,
            retry=rng.choice((None, Retry(max=2), Retry(max=1, schedule=(0.5,), on=("Broken",)))),
            labels=rng.choice((None, {"b": "1", "a": "2"})),
            **self.task_options(),
        )

    def task_options(self) -> dict[str, Any]:
        """Return random task options, such as a deadline and a total timeout. Four in five calls set no options."""
        rng = self.rng
        if rng.random() < 0.8:
            return {}
        options = TaskOptions(
            at_deadline=rng.choice(("nothing", "cancel", "escalate")),
            total_timeout_ms=rng.choice((0, 700, 9_000)),
            expires_in_ms=900 if self.last % 5 == 0 else 0,
            expires_at_ms=self.log.wall_ms + 300 if self.last % 5 == 1 else 0,
            on_failure=failures.on_failure(rng),
            precomputed_recovery=failures.precomputed_recovery(rng),
            throttle=throttle(rng),
            unique_key="u" if self.last % 3 == 0 else "",
            debounce_ms=400 if self.last % 9 in (0, 3) else 0,
            debounce_max_ms=600 if self.last % 9 == 0 else 0,
            **requirements(rng),
        )
        return {"deadline_ms": rng.choice((0, self.log.wall_ms + rng.randrange(4_000))), "options": options}

    def found(self) -> tuple[FinishedDependency, ...]:
        """Invent the outcomes that a task history lookup would return for tasks that the state machine has dropped."""
        machine = self.log.machine
        recent = [id_of(number) for number in range(max(1, self.last - 12), self.last + 1)]
        gone = [
            candidate for candidate in recent if candidate not in machine.tasks and candidate not in machine.tombstones
        ]
        return tuple(
            [
                FinishedDependency(candidate, self.rng.choice((State.SUCCEEDED, State.FAILED)), b"1")
                for candidate in gone
            ]
        )

    def claim(self, peer: str, incarnation: int) -> Command:
        if peer not in self.log.machine.sessions and self.rng.random() < 0.5:
            return open_capable_session(peer, incarnation)
        machine = self.log.machine
        stopping = [machine.stopping[task] for task in sorted(machine.stopping)]
        if stopping and machine.index % 3:
            return ReportStop(stopping[0].task, stopping[0].fence, "stack", machine.index % 5 > 0)
        delegated = [task for task in machine.running_on(peer) if task.delegated]
        if delegated and machine.index % 4 == 0:
            return WithdrawClaim(delegated[0].id, delegated[0].fence, "no response")
        return Claim(peer, incarnation, self.claims(peer), delegated=machine.index % 3 == 0)

    def claims(self, peer: str) -> tuple[tuple[TaskId, int], ...]:
        """Choose tasks to claim, occasionally including ones for which the peer is not eligible."""
        machine = self.log.machine
        session = machine.sessions.get(peer)
        eligible_only = session is not None and self.rng.random() < 0.8
        ready = (
            machine.ready_for(session, 4)
            if session is not None and eligible_only
            else ready_head(machine, ("h", "g"), 4)
        )
        return tuple([(task.id, task.started_attempts + (self.rng.random() < 0.1)) for task in ready])

    def finish(self) -> Finish | StageBatch:
        rng = self.rng
        running = self.running()
        if not running:
            return Finish(id_of(1), 1, (SetResult(b"1"),))
        task = rng.choice(running)
        outcome = rng.choice(
            (
                (SetResult(b'{"n":1}'),),
                (SetResult(b'{"n":1}'),),
                (SetResult(b'{"n":1}'),),
                (SetError(TaskError("Broken", "it broke"), rng.choice((None, 0, 400))),),
                (failures.failed(rng),),
                (failures.failed(rng),),
                (Requeue("full", len(self.log.machine.tasks) % 3),),
                (StageTasks(self.tasks(), self.log.machine.index, self.found()), SetResult(b"2")),
                (*staged_effects(rng, self.log.machine), SetResult(b"3")),
            )
        )
        fence = task.fence - (rng.random() < 0.1)
        # An attempt that has sent a batch stays running, and is later ended in any of the other ways.
        if isinstance(outcome[0], StageTasks | Requeue) and task.seq % 2:
            return StageBatch(task.id, fence, StageTasks(self.tasks(), self.log.machine.index, self.found()))
        return Finish(task.id, fence, outcome)

    def running(self) -> list[Task]:
        held = [task for peer in PEERS for task in self.log.machine.running_on(peer)]
        return sorted(held, key=lambda task: task.seq)

    def purge(self) -> PurgeTasks | PurgeRecords:
        """Return a purge command for a mix of ended, live and unknown tasks."""
        rng, machine = self.rng, self.log.machine
        updates = [row for change in self.log.changes[-50:] for row in change.archived if row.name and row.task]
        if updates and machine.index % 2:
            return PurgeRecords(tuple([(row.task, footprint_of(row)) for row in updates]))
        named = []
        for _ in range(rng.choice((1, 3))):
            candidate = self.some_id()
            rows = self.list_rows(candidate)
            end_seq = rng.randrange(machine.end_seq + 2)
            unknown = PurgedTask(candidate, (Footprint(end_seq, end_seq, "default", False, 1_000, tasks=1),))
            named.append(purge_target(rng.choice(rows)) if rows else unknown)
        return PurgeTasks(tuple(named), machine.index - rng.choice((0, 0, 9)))

    def list_rows(self, task: TaskId) -> list[Task]:
        """Return the rows that a task has had in the history, oldest first."""
        return [row for change in self.log.changes for row in change.ended if row.id == task]

    def retry(self) -> RetryTask | RestoreArchive:
        """Return a retry, with or without the task's row from the history, or a command that prepares one."""
        task, choice = self.some_id(), self.rng.random()
        if choice < 0.2:
            return self.restore_archive()
        rows = self.list_rows(task) if choice < 0.6 else []
        return RetryTask(task, encode(rows[-1]), self.log.machine.index) if rows else RetryTask(task)

    def restore_archive(self) -> RestoreArchive:
        """Return a command that restores an archive, which may be outdated or damaged."""
        rows = [row for change in self.log.changes for row in change.ended if row.archive is not None]
        if not rows:
            return RestoreArchive(self.some_id(), Footprint(1, 1, "default", True, 1_000), 0, b"")
        command = self.log.restore_commands(self.rng.choice(rows[-10:]))[0]
        return replace(command, data=command.data[:-1]) if self.rng.random() < 0.1 else command

    def some_id(self) -> TaskId:
        return id_of(self.rng.randrange(max(1, self.last - 20), self.last + 2))

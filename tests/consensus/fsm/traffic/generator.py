"""Random traffic for a machine, from a seed: every command, right and wrong ones, in entries of several operations."""

from random import Random
from typing import Any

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
    PurgeTasks,
    RenewSession,
    Requeue,
    RetryTask,
    SetError,
    SetLimits,
    SetResult,
    StageTasks,
    Submit,
)
from quorate.scheduling.model.task import NewTask, Retry, State, Task, TaskError, TaskId, TaskOptions
from tests.consensus.fsm.harness import LogHarness, id_of, new
from tests.consensus.fsm.traffic import failures
from tests.consensus.fsm.traffic.groups import group_command
from tests.consensus.fsm.traffic.kv import kv_command, staged_effects
from tests.consensus.fsm.traffic.locks import coordination_command
from tests.consensus.fsm.traffic.namespaces import NAMESPACES, order_command, throttle
from tests.consensus.fsm.traffic.operator_actions import open_capable_session, unblock_commands
from tests.consensus.fsm.traffic.placement import load, peer_attributes, requirements
from tests.consensus.fsm.traffic.reconciliation import reconcile_command
from tests.consensus.fsm.traffic.rollouts import rollout_command, versions
from tests.consensus.fsm.traffic.schedules import schedule_command

PEERS = ("a", "b", "c", "d")
TTLS = (1_000, 2_000, 5_000)
UNBLOCK_PROBABILITY = 0.04
"""Of the steps: often enough that most tasks run, so seldom that everything is met that keeps them from it."""


class Traffic:
    """Makes the next entry from what the machine shows, as peers would, with mistakes."""

    def __init__(self, seed: int) -> None:
        self.log = LogHarness()
        self.rng = Random(seed)
        self.lock_rng = Random(~seed)
        """A stream of its own: tasks meet the same chance whether or not there are locks."""
        self.island_rng = Random(seed ^ 0x15_1A_4D)
        self.rollout_rng = Random(~seed * 3)
        """As well, of rollouts."""
        self.last = 0
        self.incarnations = dict.fromkeys(PEERS, 1)

    def step(self) -> None:
        chance, log = self.rng, self.log
        skip = chance.choice((0, 0, 1, 10, 300, 1_500, 16_000 if chance.random() < 0.1 else 1))
        log.elapsed += skip
        log.wall_ms += skip if chance.random() < 0.9 else -chance.randrange(1_000)
        is_eased = chance.random() < UNBLOCK_PROBABILITY
        ops = [log.op(command, "operator") for command in unblock_commands(log.machine)] if is_eased else []
        for _ in range(chance.choice((0, 1, 1, 2, 5))):
            peer = chance.choice(PEERS)
            command = self.command(peer)
            ops.append(log.op(command, peer, self.incarnations[peer] - (chance.random() < 0.02)))
        locking = self.lock_rng
        ops += [log.op(coordination_command(locking, log.machine), "door") for _ in range(locking.choice((0, 1, 3)))]
        if self.island_rng.random() < 0.1:
            ops.append(log.op(reconcile_command(self.island_rng, log.machine, self.last), "healed"))
        if self.rollout_rng.random() < 0.1:
            ops.append(log.op(rollout_command(self.rollout_rng, log.machine), "operator"))
        log.entry(ops, fresh=chance.random() < 0.03)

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
                return RetryTask(self.some_id())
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
                    versions=versions(self.rollout_rng),
                    **peer_attributes(self.rng),
                )
                return OpenSession(peer, self.incarnations[peer], self.rng.choice(TTLS), info)
            case "v" | "w" | "t" | "p" | "u":
                return self.resource_command(kind)
            case "r" | "n":
                return RenewSession(peer, incarnation, 5, load(self.rng))
            case _:
                return self.rng.choice(
                    (
                        CloseSession(peer, incarnation),
                        SetLimits(failures.limits(self.rng)),
                        failures.reset(self.rng),
                    )
                )

    def resource_command(self, kind: str) -> Command:
        """Commands about other things than tasks, attempts and sessions."""
        chance, machine = self.rng, self.log.machine
        match kind:
            case "v":
                return kv_command(chance, machine, self.running(), self.some_id())
            case "w":
                return self.purge()
            case "u":
                return group_command(chance, machine, self.tasks, self.running())
            case "p":
                return order_command(chance, machine, self.some_id())
        self.last += 1
        return schedule_command(chance, machine, self.log.wall_ms, id_of(self.last))

    def tasks(self) -> tuple[NewTask, ...]:
        return tuple([self.new_task() for _ in range(self.rng.choice((1, 1, 2, 4)))])

    def new_task(self) -> NewTask:
        chance = self.rng
        self.last += 1
        after = sorted(
            {chance.randrange(max(1, self.last - 12), self.last + 1) for _ in range(chance.choice((0, 0, 1, 3)))}
        )
        return new(
            self.last,
            after=[one for one in after if one != self.last],
            handler=chance.choice("hg"),
            namespace=chance.choice(NAMESPACES),
            queue=chance.choice(("default", "slow")),
            priority=chance.choice((0, 0, 5, -100, 100)),
            key=chance.choice(("", "", f"k{chance.randrange(40)}")),
            held=chance.random() < 0.1,
            not_before_ms=chance.choice((0, 0, self.log.wall_ms + chance.randrange(3_000))),
            timeout_ms=chance.choice((0, 100, 300_000)),
            run_after_failure=chance.random() < 0.4,
            retry=chance.choice((None, Retry(max=2), Retry(max=1, schedule=(0.5,), on=("Broken",)))),
            labels=chance.choice((None, {"b": "1", "a": "2"})),
            **self.task_options(),
        )

    def task_options(self) -> dict[str, Any]:
        """Of some tasks: a deadline at which something happens, a total timeout."""
        chance = self.rng
        if chance.random() < 0.8:
            return {}
        terms = TaskOptions(
            at_deadline=chance.choice(("nothing", "cancel", "raise")),
            total_timeout_ms=chance.choice((0, 700, 9_000)),
            on_failure=failures.on_failure(chance),
            foreseen=failures.precomputed_recovery(chance),
            throttle=throttle(chance),
            **requirements(chance),
        )
        return {"deadline_ms": chance.choice((0, self.log.wall_ms + chance.randrange(4_000))), "terms": terms}

    def found(self) -> tuple[FinishedDependency, ...]:
        """History, as it were: what has ended and has no stub any more."""
        machine = self.log.machine
        recent = [id_of(number) for number in range(max(1, self.last - 12), self.last + 1)]
        gone = [one for one in recent if one not in machine.tasks and one not in machine.tombstones]
        return tuple([FinishedDependency(one, self.rng.choice((State.SUCCEEDED, State.FAILED)), b"1") for one in gone])

    def claim(self, peer: str, incarnation: int) -> Command:
        if peer not in self.log.machine.sessions and self.rng.random() < 0.5:
            return open_capable_session(peer, incarnation)
        return Claim(peer, incarnation, self.wanted(peer))

    def wanted(self, peer: str) -> tuple[tuple[TaskId, int], ...]:
        """Mostly what the peer may have, also what it may not."""
        machine = self.log.machine
        session = machine.sessions.get(peer)
        may = session is not None and self.rng.random() < 0.8
        ready = machine.ready_for(session, 4) if session is not None and may else machine.ready_head(("h", "g"), 4)
        return tuple([(task.id, task.attempt + (self.rng.random() < 0.1)) for task in ready])

    def finish(self) -> Finish:
        chance = self.rng
        running = self.running()
        if not running:
            return Finish(id_of(1), 1, (SetResult(b"1"),))
        task = chance.choice(running)
        ending = chance.choice(
            (
                (SetResult(b'{"n":1}'),),
                (SetResult(b'{"n":1}'),),
                (SetResult(b'{"n":1}'),),
                (SetError(TaskError("Broken", "it broke"), chance.choice((None, 0, 400))),),
                (failures.failed(chance),),
                (failures.failed(chance),),
                (Requeue("full"),),
                (StageTasks(self.tasks(), self.log.machine.index, self.found()), SetResult(b"2")),
                (*staged_effects(chance, self.log.machine), SetResult(b"3")),
            )
        )
        return Finish(task.id, task.fence - (chance.random() < 0.1), ending)

    def running(self) -> list[Task]:
        held = [task for peer in PEERS for task in self.log.machine.running_on(peer)]
        return sorted(held, key=lambda task: task.seq)

    def purge(self) -> PurgeTasks:
        """Stubs, tasks that live, and ends that are anybody's guess."""
        chance, machine = self.rng, self.log.machine
        named = []
        for _ in range(chance.choice((1, 3))):
            one = self.some_id()
            stub = machine.tombstones.get(one)
            named.append((one, chance.randrange(machine.end_seq + 2) if stub is None else stub.end_seq))
        return PurgeTasks(tuple(named), machine.index - chance.choice((0, 0, 9)))

    def some_id(self) -> TaskId:
        return id_of(self.rng.randrange(max(1, self.last - 20), self.last + 2))

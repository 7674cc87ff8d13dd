"""Simulated clients for schedules, namespaces, pauses, priorities, rollouts, key-value entries and purges."""

from datetime import UTC

from quorate.consensus.fsm.history.retention import purge_target
from quorate.consensus.peer import Peer
from quorate.consensus.protocol.commands import (
    ChangeValue,
    Command,
    DeleteSchedule,
    Done,
    FinishRollout,
    Outcome,
    Pause,
    PauseSchedule,
    PurgeTasks,
    Refused,
    Resume,
    ResumeSchedule,
    SetNamespace,
    SetPriority,
    SetRollout,
    SetSchedule,
    StartErasure,
    TriggerSchedule,
)
from quorate.consensus.replica.keys import build_record_purges
from quorate.consensus.replica.proposer import ignore
from quorate.netsim.checkers.core.client_record import (
    ClientHistoryEntry,
    HistoryValue,
    ObservedPurge,
)
from quorate.netsim.linearizability.history import EventType
from quorate.netsim.scenario.operations import (
    DeployParams,
    KvParams,
    NamespaceParams,
    PriorityParams,
    RolloutParams,
    ScheduleParams,
)
from quorate.netsim.scenario.scenario import Operation
from quorate.netsim.workload.base import Connection, SimClient, SingleRequestClient
from quorate.netsim.workload.dags import RETRY, TIMEOUT_MS, new_task
from quorate.netsim.workload.tasks import TaskClient
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.workers import HANDLER, HandlerBehavior
from quorate.netsim.world.workflows import SYNC_WORKFLOW, WorkflowScript
from quorate.netsim.world.world import World
from quorate.scheduling.cron.calendar import next_ms, parse_rule
from quorate.scheduling.cron.schedule import ScheduleSpec
from quorate.scheduling.model.breaker import BreakerRule
from quorate.scheduling.model.declaration import Declaration
from quorate.scheduling.model.effects import DeleteValue, PutValue
from quorate.scheduling.model.schedules import ScheduleDeclaration
from quorate.scheduling.model.task import NewTask, TaskId

SCHEDULE_NAMESPACE = "calendar"
KV_NAMESPACE = "default"
ERASURE_TIMEOUT_S = 5.0
OPERATIONS = (
    "set_schedule", "delete_schedule", "pause_schedule", "resume_schedule", "trigger", "set_namespace", "pause",
    "resume", "prioritize", "purge", "roll_out", "promote", "roll_back",
)  # fmt: skip
"""For a pause, the key names what to pause, such as `peer a`. For a rollout, it is the handler's name."""


class ControlClient(SingleRequestClient):
    def send(self, connection: Connection) -> None:
        task = self.shared.accepted.get(self.key)
        if self.operation.do == "purge":
            self.purge(connection, task)
        elif command := _build_command(self.operation, connection.peer, task):
            connection.propose(command)

    def purge(self, connection: Connection, task: TaskId | None) -> None:
        """Permanently delete a finished task, then erase it and repeat the operation `submit` that had its key."""
        peer = connection.peer
        record = self.record
        if task is None or (found := peer.find(task)) is None or not found.end_seq or not peer.replica.history_complete:
            return
        record.purge_requested.add(task)
        record.purged_keys.add(found.key)
        if found.options is not None:
            self.shared.purged_unique_keys.add(found.options.unique_key)

        def on_response(outcome: Outcome, index: int) -> None:
            if not isinstance(outcome, Done) or outcome.value != [""]:
                return
            if found.lineage is None:  # The retry of a workflow gives the ID of a purged call to a new task.
                record.purged[task] = ObservedPurge(index, len(record.requests), len(record.history))
            if submission := self.shared.submitted.get(found.key):
                TaskClient(self.shared, submission, self.world.stream(f"anew {found.key}")).start()
            peer.propose(StartErasure(), peer.now() + ERASURE_TIMEOUT_S, ignore)

        for command in build_record_purges(peer.replica, [found]):
            connection.propose(command)
        connection.propose(PurgeTasks((purge_target(found),), peer.machine.index), on_response)


def _build_command(operation: Operation, peer: Peer, task: TaskId | None) -> Command | None:
    """Build the Raft command for an operation, or return None if the object to act on does not exist."""
    do = operation.do
    key = operation.key
    match do:
        case "set_schedule":
            params = operation.params_as(ScheduleParams)
            rule = f"every {params.every_s}s"
            template = _build_template(params)
            spec = ScheduleSpec(rule, "UTC", template, 0, params.overlap, params.catch_up, params.window_s * 1000)
            return SetSchedule(SCHEDULE_NAMESPACE, key, spec, *_next_and_now_ms(rule, peer))
        case "delete_schedule" | "pause_schedule":
            return (DeleteSchedule if do == "delete_schedule" else PauseSchedule)(SCHEDULE_NAMESPACE, key)
        case "resume_schedule" if found := peer.machine.schedules.get(SCHEDULE_NAMESPACE, key):
            return ResumeSchedule(SCHEDULE_NAMESPACE, key, found.generation, *_next_and_now_ms(found.spec.rule, peer))
        case "trigger":
            return TriggerSchedule(SCHEDULE_NAMESPACE, key, peer.new_id())
        case "set_namespace":
            limits = operation.params_as(NamespaceParams)
            return SetNamespace(key, limits.weight, limits.live, limits.running, limits.rate)
        case "pause" | "resume":
            kind, _, name = key.partition(" ")
            return (Pause if do == "pause" else Resume)(kind, name)  # type: ignore[arg-type]  # the state machine rejects invalid kinds
        case "prioritize" if task:
            return SetPriority(task, operation.params_as(PriorityParams).priority)
        case "roll_out":
            rollout = operation.params_as(RolloutParams)
            breaker = BreakerRule(failures=rollout.failures, percent=20) if rollout.failures else None
            return SetRollout(key, "handler", "1", "2", rollout.percent * 100, rule=breaker)
        case "promote" | "roll_back":
            return FinishRollout(key, "promoted" if do == "promote" else "rolled_back")
    return None


def _build_template(params: ScheduleParams) -> NewTask:
    if params.runs == "task":
        behavior = HandlerBehavior(params.run_s, params.failures)
        return new_task(TaskId(""), behavior, namespace=SCHEDULE_NAMESPACE, retry=RETRY)
    script = WorkflowScript(("step", "nested", "child"), params.runs == "saga", params.run_s)
    return NewTask(TaskId(""), SYNC_WORKFLOW, script.encode_arguments(), SCHEDULE_NAMESPACE)


def _next_and_now_ms(rule: str, peer: Peer) -> tuple[int, int]:
    return next_ms(parse_rule(rule), UTC, peer.scheduling_ms()) or 0, peer.scheduling_ms()


class KvClient(SingleRequestClient):
    """Reads or writes a key. A compare-and-set expects what the last client of the same peer has seen."""

    def send(self, connection: Connection) -> None:
        key = self.key
        params = self.operation.params_as(KvParams)
        number = self.shared.next_number("kv")
        known = self.shared.known_values
        known_key = (self.operation.via, key)
        version, previous = known.get(known_key, (0, None))
        f = "read" if self.operation.do == "kv_get" else "cas" if params.compare else "write"
        argument: HistoryValue = (previous, params.value) if params.compare else params.value  # type: ignore[assignment]  # None is a valid value

        def log(kind: EventType, value: HistoryValue) -> None:
            self.record.kv_history.append(ClientHistoryEntry(number, kind, f, key, value))

        def on_index(index: int | None) -> None:
            if index is None:
                log("fail", None)
                return
            found = connection.peer.machine.kv.value(KV_NAMESPACE, key)
            known[known_key] = (0, None) if found is None else (found.version, int(found.value))
            log("ok", known[known_key][1])

        def on_outcome(outcome: Outcome, _index: int) -> None:
            if isinstance(outcome, Done):
                known[known_key] = (int(outcome.value[0] or 0), params.value)
            log("ok" if isinstance(outcome, Done) else "fail" if isinstance(outcome, Refused) else "info", argument)

        log("invoke", argument)
        expect = version if params.compare else None
        if f == "read":
            connection.read(on_index)
        elif params.value is None:
            connection.propose(ChangeValue(DeleteValue(KV_NAMESPACE, key, expect)), on_outcome)
        else:
            connection.propose(ChangeValue(PutValue(KV_NAMESPACE, key, b"%d" % params.value, expect)), on_outcome)


class Deployer(SimClient):
    def start(self) -> None:
        params = self.operation.params_as(DeployParams)
        if host := self.world.hosts.get(params.peer):
            deploy(self.world, host, self.key, params.version)


def deploy(world: World, host: SimHost, name: str, version: int) -> None:
    """Change a schedule in the code of one host. A running peer advertises the change at once.

    Version 0 removes the schedule. Each other version has different arguments, and every second one changes the rule.
    """
    schedules = [] if host.deployed is None else [old for old in host.deployed.schedules if old.name != name]
    if version:
        rule = f"every {1 + version // 2 % 2}s"
        args = HandlerBehavior(version / 10_000, 0).encode()
        schedules.append(
            ScheduleDeclaration(name, rule, SCHEDULE_NAMESPACE, args=args, overlap="allow", catch_up="all")
        )
    host.deployed = Declaration(HANDLER, retry=RETRY, timeout_ms=TIMEOUT_MS, schedules=tuple(schedules))
    world.record("control", host.id, do="deploy", key=name)
    world.deliver_input(host, lambda peer: peer.describe(world.info_of(host.id)))

"""A simulated client for schedules, namespaces, pauses, priorities, rollouts, key-value entries and purges.

The client records only what it observes. It does not retry, so an unanswered request may or may not have been applied.

When the workload stops, the client acts as an operator so that every task can finish. It removes all pauses, schedules
and quotas.
"""

from collections.abc import Callable
from datetime import UTC

import msgspec

from quorate.consensus.peer import Peer
from quorate.consensus.protocol.commands import (
    ChangeValue,
    Command,
    DeleteSchedule,
    Done,
    FinishRollout,
    MakeReady,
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
    TriggerSchedule,
)
from quorate.netsim.checkers.core.client_record import (
    ClientHistoryEntry,
    ClientRecord,
    HistoryValue,
    ObservedPurge,
    ObservedRequest,
)
from quorate.netsim.scenario.operations import (
    DeployParams,
    KvParams,
    NamespaceParams,
    PriorityParams,
    RolloutParams,
    ScheduleParams,
)
from quorate.netsim.scenario.scenario import SHARD_OPERATIONS, Operation
from quorate.netsim.workload.dags import RETRY, TIMEOUT_MS
from quorate.netsim.workload.shards import ShardClient
from quorate.netsim.workload.slow_clients import pick_live_host
from quorate.netsim.workload.unique_keys import UniqueKeyClient
from quorate.netsim.workload.workflows import WorkflowClient
from quorate.netsim.world.clock import SeededEntropy
from quorate.netsim.world.workers import HANDLER, HandlerBehavior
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
CLEANUP_INTERVAL_S = 0.5
READY_QUARANTINED_AFTER_S = 15.0
"""Time from the end of the workload until quarantined tasks are made ready.

It is long enough for the cluster to have recorded every peer failure.
"""
DELETE_SCHEDULES_AFTER_S = 6.0
"""Time from the end of the workload until schedules are deleted.

It is long enough for the cluster to have processed every overdue scheduled run.
"""


class ControlClient:
    """Sends administrative operations, such as pauses and schedule changes.

    `accepted` maps idempotency keys to acknowledged tasks.
    """

    def __init__(
        self, world: World, record: ClientRecord, accepted: dict[str, TaskId], resubmit: Callable[[str], None]
    ) -> None:
        self._world = world
        self._record = record
        self._accepted = accepted
        self._resubmit = resubmit
        self._deadline_s = world.conditions.deadline_s
        self._known: dict[tuple[str, str], tuple[int, int | None]] = {}
        """The last version and value read or written, by (peer, key)."""
        self._unique = UniqueKeyClient(world, record)
        self._shards = ShardClient(world, record)
        self._workflows: list[WorkflowClient] = []
        self._kv_requests = 0
        self._used = self._done = False
        """`_used` is true once this client has sent an operation, and `_done` once its final cleanup has finished."""

    def send(self, operation: Operation, rng: SeededEntropy) -> None:
        self._used = True
        if operation.do == "submit_unique":
            self._unique.submit(operation, rng)
        elif operation.do == "run_workflow":
            self._workflows.append(WorkflowClient(self._world, self._record, operation, rng))
        elif operation.do in SHARD_OPERATIONS:
            self._shards.send(operation, rng)
        elif operation.do == "deploy":
            params = operation.params_as(DeployParams)
            self._deploy(params.peer, operation.key, params.version)
        else:
            self._send_request(operation, rng)

    def _send_request(self, operation: Operation, rng: SeededEntropy) -> None:
        host = pick_live_host(self._world, operation.via, rng)
        if host is None or host.peer is None:
            return
        peer, deadline = host.peer, host.peer.now() + self._deadline_s
        request = self._record.add_request(host.id, host.boot_id, operation.do, operation.key, deadline)
        self._world.trace.record(self._world.now, "control", host.id, do=operation.do, key=operation.key)
        self._world.wake(host.id)
        if operation.do in ("kv_put", "kv_get"):
            self._send_kv(operation, request, peer, deadline)
        elif operation.do == "purge":
            self._purge(operation, request, peer, deadline)
        else:
            command = self._command(operation, peer)
            if command is None:
                self._record.requests.remove(request)
                return
            self._call(request, peer, command, deadline, _ignore_reply)

    def _call(
        self,
        request: ObservedRequest,
        peer: Peer,
        command: Command,
        deadline: float,
        on_outcome: Callable[[Outcome, int], None],
    ) -> None:
        def on_response(outcome: Outcome, index: int) -> None:
            self._record.add_response(request, outcome, index)
            on_outcome(outcome, index)

        peer.propose(command, deadline, on_response)

    # --- Commands

    def _command(self, operation: Operation, peer: Peer) -> Command | None:
        """Build the Raft command for a scenario operation, or return None if the object to act on does not exist."""
        key, task = operation.key, self._accepted.get(operation.key)
        match operation.do:
            case "set_schedule":
                return _set_schedule(key, operation.params_as(ScheduleParams), peer)
            case "delete_schedule" | "pause_schedule":
                return (DeleteSchedule if operation.do == "delete_schedule" else PauseSchedule)(SCHEDULE_NAMESPACE, key)
            case "resume_schedule":
                return _resume_schedule(key, peer)
            case "trigger":
                return TriggerSchedule(SCHEDULE_NAMESPACE, key, peer.new_id())
            case "set_namespace":
                limits = operation.params_as(NamespaceParams)
                return SetNamespace(key, limits.weight, limits.live, limits.running, limits.rate)
            case "pause" | "resume":
                kind, _, name = key.partition(" ")
                return (Pause if operation.do == "pause" else Resume)(kind, name)  # type: ignore[arg-type]  # the state machine rejects invalid kinds
            case "prioritize":
                return None if task is None else SetPriority(task, operation.params_as(PriorityParams).priority)
            case _:
                return _rollout(operation)

    # --- Schedules declared in code

    def _deploy(self, peer: str, name: str, version: int) -> None:
        """Change a schedule in the code of one host. A running peer advertises the change at once."""
        host = self._world.hosts.get(peer)
        if host is None:
            return
        schedules = [] if host.deployed is None else [old for old in host.deployed.schedules if old.name != name]
        if version:
            schedules.append(_declare_schedule(name, version))
        host.deployed = Declaration(HANDLER, retry=RETRY, timeout_ms=TIMEOUT_MS, schedules=tuple(schedules))
        self._world.trace.record(self._world.now, "control", host.id, do="deploy", key=name)
        self._world.deliver_input(host, lambda running: running.describe(self._world.info_of(peer)))

    def _remove_declarations(self) -> None:
        for host in self._world.hosts.values():
            for schedule in () if host.deployed is None else host.deployed.schedules:
                self._deploy(host.id, schedule.name, 0)

    # --- Key-value store

    def _send_kv(self, operation: Operation, request: ObservedRequest, peer: Peer, deadline: float) -> None:
        key = operation.key
        self._kv_requests += 1
        process = self._kv_requests
        params = operation.params_as(KvParams)
        client_key = (operation.via, key)
        known = self._known.get(client_key, (0, None))

        def record_history(kind: str, f: str, value: HistoryValue) -> None:
            self._record.kv_history.append(ClientHistoryEntry(process, kind, f, key, value, self._world.now))  # type: ignore[arg-type]  # callers pass valid literals

        if operation.do == "kv_get":
            record_history("invoke", "read", None)

            def read(index: int | None) -> None:
                self._record.add_response(request, None, 0)
                if index is None:
                    record_history("fail", "read", None)
                    return
                found = peer.machine.kv.value(KV_NAMESPACE, key)
                content = None if found is None else int(found.value)
                self._known[client_key] = (0 if found is None else found.version, content)
                record_history("ok", "read", content)

            peer.read(deadline, read)
            return
        f = "cas" if params.compare else "write"
        argument: HistoryValue = (known[1], params.value) if params.compare else params.value  # type: ignore[assignment]  # None is a valid value
        expect = known[0] if params.compare else None
        change: DeleteValue | PutValue = DeleteValue(KV_NAMESPACE, key, expect)
        if params.value is not None:
            change = PutValue(KV_NAMESPACE, key, b"%d" % params.value, expect)
        record_history("invoke", f, argument)

        def changed(outcome: Outcome, _index: int) -> None:
            if isinstance(outcome, Done):
                self._known[client_key] = (int(outcome.value[0] or 0), params.value)
                record_history("ok", f, argument)
            else:
                record_history("fail" if isinstance(outcome, Refused) else "info", f, argument)

        self._call(request, peer, ChangeValue(change), deadline, changed)

    # --- Purge

    def _purge(self, operation: Operation, request: ObservedRequest, peer: Peer, deadline: float) -> None:
        """Permanently delete the finished task that the operation names, then resubmit it with its idempotency key."""
        task = self._accepted.get(operation.key)
        found = peer.find(task) if task is not None else None
        if task is None or found is None or not found.end_seq or not peer.replica.history_complete:
            self._record.requests.remove(request)
            return
        self._record.purge_requested.add(task)
        self._record.purged_keys.add(operation.key)

        def on_response(outcome: Outcome, index: int) -> None:
            if isinstance(outcome, Done) and outcome.value == [""]:
                self._record.purged[task] = ObservedPurge(index, len(self._record.requests), len(self._record.history))
                self._resubmit(operation.key)

        self._call(request, peer, PurgeTasks(((task, found.end_seq),), peer.machine.index), deadline, on_response)

    # --- Cleanup

    def stop(self) -> None:
        """Start removing the pauses, schedules and quotas that the workload created, so that every task can finish."""
        if self._used:
            self._clean_up(self._world.now + DELETE_SCHEDULES_AFTER_S, 0)
        self._world.after(READY_QUARANTINED_AFTER_S, self._ready_quarantined)

    def _ready_quarantined(self) -> None:
        """Make tasks ready that were quarantined because injected faults killed the peers that ran them."""
        leader = self._world.leader()
        if leader is None:
            return
        for task in list(leader.machine.tasks.values()):
            if task.reason == "quarantined":
                leader.propose(MakeReady(task.id), leader.now() + self._deadline_s, _ignore_reply)
                self._world.wake(leader.id)

    def outstanding(self) -> str:
        if any(client.open_requests for client in self._workflows):
            return "a request for a workflow has not succeeded"
        return "the cleanup of pauses, quotas and schedules has not finished" if self._used and not self._done else ""

    def _clean_up(self, schedules_at: float, clean_checks: int) -> None:
        leader = self._world.leader()
        commands: list[Command] = []
        if self._world.now >= schedules_at:
            self._remove_declarations()
        if leader is not None:
            commands = self._cleanup_commands(leader, schedules=self._world.now >= schedules_at)
            for command in commands:
                leader.propose(command, leader.now() + self._deadline_s, _ignore_reply)
            self._world.wake(leader.id)
        is_clean = leader is not None and not commands and self._world.now >= schedules_at
        # A late request may still commit, so wait until nothing has changed for a full request deadline.
        clean_checks = clean_checks + 1 if is_clean else 0
        self._done = clean_checks * CLEANUP_INTERVAL_S > self._deadline_s
        if not self._done:
            self._world.after(CLEANUP_INTERVAL_S, self._clean_up, schedules_at, clean_checks)

    @staticmethod
    def _cleanup_commands(leader: Peer, *, schedules: bool) -> list[Command]:
        state = leader.machine
        commands: list[Command] = [Resume(paused.kind, paused.name) for paused in state.pauses.values()]  # type: ignore[arg-type]  # stored kinds are valid
        commands += [
            SetNamespace(namespace.name, namespace.weight)
            for namespace in state.namespaces.values()
            if namespace.live or namespace.running or namespace.rate
        ]
        if schedules:
            commands += [
                DeleteSchedule(schedule.namespace, schedule.name) for schedule in state.schedules.in_namespace("")
            ]
        return commands


def _rollout(operation: Operation) -> SetRollout | FinishRollout:
    if operation.do != "roll_out":
        return FinishRollout(operation.key, "promoted" if operation.do == "promote" else "rolled_back")
    params = operation.params_as(RolloutParams)
    rule = BreakerRule(failures=params.failures, percent=20) if params.failures else None
    return SetRollout(operation.key, "handler", "1", "2", params.percent * 100, rule=rule)


def _set_schedule(name: str, params: ScheduleParams, peer: Peer) -> SetSchedule:
    rule = f"every {params.every_s}s"
    task = NewTask(
        TaskId(""),
        HANDLER,
        msgspec.json.encode(HandlerBehavior(params.run_s, params.failures)),
        namespace=SCHEDULE_NAMESPACE,
        timeout_ms=TIMEOUT_MS,
        retry=RETRY,
    )
    spec = ScheduleSpec(rule, "UTC", task, 0, params.overlap, params.catch_up, params.window_s * 1000)
    return SetSchedule(SCHEDULE_NAMESPACE, name, spec, _next_ms(rule, peer), peer.scheduling_ms())


def _declare_schedule(name: str, version: int) -> ScheduleDeclaration:
    """Build a version of a schedule. Each version has different arguments, and every second one changes the rule."""
    args = msgspec.json.encode(HandlerBehavior(version / 10_000, 0))
    rule = f"every {1 + version // 2 % 2}s"
    return ScheduleDeclaration(name, rule, SCHEDULE_NAMESPACE, args=args, overlap="allow", catch_up="all")


def _resume_schedule(name: str, peer: Peer) -> ResumeSchedule | None:
    schedule = peer.machine.schedules.get(SCHEDULE_NAMESPACE, name)
    if schedule is None:
        return None
    return ResumeSchedule(
        SCHEDULE_NAMESPACE, name, schedule.generation, _next_ms(schedule.spec.rule, peer), peer.scheduling_ms()
    )


def _next_ms(rule: str, peer: Peer) -> int:
    return next_ms(parse_rule(rule), UTC, peer.scheduling_ms()) or 0


def _ignore_reply(_outcome: Outcome, _index: int) -> None:
    """Ignore the response to a command. The checkers read the command's outcome from the Raft log."""

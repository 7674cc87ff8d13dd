"""What is asked of a simulated cluster beside tasks: schedules, namespaces, pauses, priorities, groups, kept values,
and that something be forgotten. And somebody who puts things in order when the load is over.

Laws:
- As of clients: what is remembered is what somebody who asks can know, and nothing is judged here.
- Nothing but groups is asked twice: what nobody answered may or may not have happened.
- At the end no pause, no schedule and no quota is left, every open group is closed, and every parked saga has been
  resolved by hand: from then on everything has to come to its end.
"""

from collections.abc import Callable
from datetime import UTC

import msgspec

from quorate.consensus.peer import Peer
from quorate.consensus.protocol.commands import (
    ChangeValue,
    CloseGroup,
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
    ResumeSaga,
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
    GroupParams,
    KvParams,
    NamespaceParams,
    PriorityParams,
    RolloutParams,
    ScheduleParams,
)
from quorate.netsim.scenario.scenario import Operation
from quorate.netsim.workload.dags import RETRY, TIMEOUT_MS
from quorate.netsim.workload.groups import build_group, group_command
from quorate.netsim.workload.slow_clients import pick_live_host
from quorate.netsim.world.clock import SeededEntropy
from quorate.netsim.world.workers import HANDLER, HandlerBehavior
from quorate.netsim.world.world import World
from quorate.scheduling.cron.calendar import next_ms, parse_rule
from quorate.scheduling.cron.schedule import ScheduleSpec
from quorate.scheduling.model.breaker import BreakerRule
from quorate.scheduling.model.effects import DeleteValue, PutValue
from quorate.scheduling.model.task import NewTask, TaskId

SCHEDULE_NAMESPACE = "calendar"
"""The namespace of recurring tasks."""
KV_NAMESPACE = "default"
CLEANUP_INTERVAL_S = 0.5
RELEASE_QUARANTINE_AFTER_S = 15.0
"""From the end of the load: by then every death has been counted."""
DELETE_SCHEDULES_AFTER_S = 6.0
"""From the end of the load, until schedules are dropped: by then what is due has been decided."""
GROUP_TRIES = 20


class ControlClient:
    """Of one world. `accepted`: tasks by the key of their submission, as clients know them."""

    def __init__(
        self, world: World, record: ClientRecord, accepted: dict[str, TaskId], resubmit: Callable[[str], None]
    ) -> None:
        self._world = world
        self._record = record
        self._accepted = accepted
        self._resubmit = resubmit
        self._deadline_s = world.conditions.deadline_s
        self._groups: dict[str, TaskId] = {}
        self._known: dict[tuple[str, str], tuple[int, int | None]] = {}
        """By whom it was asked through and key: version and content of a kept value, as last told there."""
        self._kv_requests = 0
        self._used = self._done = False
        """Whether anything was asked; whether everything has been put in order."""
        self.open = 0
        self.waiting_for: set[str] = set()
        """Groups that must be taken in before the end."""

    def send(self, operation: Operation, tries: int, draw: SeededEntropy) -> None:
        self._used = True
        machine = pick_live_host(self._world, "any" if tries else operation.via, draw)
        if operation.do == "group":
            self.waiting_for.add(operation.key)
            if operation.key in self._groups:
                return
        if machine is None or machine.peer is None:
            self._resend_later(operation, tries, draw)
            return
        peer, deadline = machine.peer, machine.peer.now() + self._deadline_s
        asked = self._record.add_request(machine.id, machine.boot_id, operation.do, operation.key, deadline)
        self._world.trace.record(self._world.now, "control", machine.id, do=operation.do, key=operation.key)
        self._world.wake(machine.id)
        if operation.do == "group":
            self._submit_group(operation, asked, peer, deadline, tries, draw)
        elif operation.do == "retry_group":
            self._retry_group(operation, asked, peer, deadline)
        elif operation.do in ("keep", "recall"):
            self._send_kv(operation, asked, peer, deadline)
        elif operation.do == "forget":
            self._purge(operation, asked, peer, deadline)
        else:
            command = self._command(operation, peer)
            if command is None:
                self._record.requests.remove(asked)
                return
            self._call(asked, peer, command, deadline, _ignore_reply)

    def _call(
        self,
        asked: ObservedRequest,
        peer: Peer,
        command: Command,
        deadline: float,
        then: Callable[[Outcome, int], None],
    ) -> None:
        def answered(outcome: Outcome, index: int) -> None:
            self._record.add_response(asked, outcome, index)
            then(outcome, index)

        peer.propose(command, deadline, answered)

    # --- commands

    def _command(self, operation: Operation, peer: Peer) -> Command | None:
        """None: there is nothing it could speak of."""
        key, ask = operation.key, operation.ask
        task = self._accepted.get(key)
        match operation.do:
            case "recur":
                return _set_schedule(key, ask if isinstance(ask, ScheduleParams) else ScheduleParams(), peer)
            case "stop_recurring" | "pause_recurring":
                return (DeleteSchedule if operation.do == "stop_recurring" else PauseSchedule)(SCHEDULE_NAMESPACE, key)
            case "resume_recurring":
                return _resume_schedule(key, peer)
            case "trigger":
                return TriggerSchedule(SCHEDULE_NAMESPACE, key, peer.new_id())
            case "tenant":
                tenant = ask if isinstance(ask, NamespaceParams) else NamespaceParams()
                return SetNamespace(key, tenant.weight, tenant.live, tenant.running, tenant.rate)
            case "pause":
                kind, _, name = key.partition(" ")
                return Pause(kind, name)  # type: ignore[arg-type]  # a kind of pause: whatever else, the state refuses
            case "resume":
                kind, _, name = key.partition(" ")
                return Resume(kind, name)  # type: ignore[arg-type]  # as above
            case "prioritize":
                importance = ask if isinstance(ask, PriorityParams) else PriorityParams()
                return SetPriority(task, importance.priority) if task is not None else None
            case "roll_out" | "promote" | "roll_back":
                return _rollout(operation)
            case _:
                group = self._groups.get(key)
                return group_command(group, operation.do) if group is not None else None

    # --- groups

    def _submit_group(
        self, operation: Operation, asked: ObservedRequest, peer: Peer, deadline: float, tries: int, draw: SeededEntropy
    ) -> None:
        ask = operation.ask if isinstance(operation.ask, GroupParams) else GroupParams()
        group, tasks, items = build_group(ask, operation.key, peer.new_id)

        def answered(outcome: Outcome, index: int) -> None:
            self._record.add_response(asked, outcome, index)
            if isinstance(outcome, Done):
                self._groups[operation.key] = TaskId(outcome.value[0])
            else:
                self._resend_later(operation, tries, draw)

        peer.groups.submit(group, tasks, items, deadline, answered)
        self._world.after(self._deadline_s + 2.0, self._resend_later, operation, tries, draw)

    def _retry_group(self, operation: Operation, asked: ObservedRequest, peer: Peer, deadline: float) -> None:
        group = self._groups.get(operation.key)
        if group is None:
            self._record.requests.remove(asked)
            return
        peer.groups.retry(group, deadline, lambda outcome, index: self._record.add_response(asked, outcome, index))

    def _resend_later(self, operation: Operation, tries: int, draw: SeededEntropy) -> None:
        if operation.do == "group" and operation.key not in self._groups and tries < GROUP_TRIES:
            self._world.after(0.3 + draw.random() * 0.3, self.send, operation, tries + 1, draw)

    # --- kept values

    def _send_kv(self, operation: Operation, asked: ObservedRequest, peer: Peer, deadline: float) -> None:
        key = operation.key
        self._kv_requests += 1
        process = self._kv_requests
        keep = operation.ask if isinstance(operation.ask, KvParams) else KvParams()
        me = (operation.via, key)
        known = self._known.get(me, (0, None))

        def note(kind: str, f: str, value: HistoryValue) -> None:
            self._record.kv_history.append(ClientHistoryEntry(process, kind, f, key, value, self._world.now))  # type: ignore[arg-type]  # one of the four

        if operation.do == "recall":
            note("invoke", "read", None)

            def read(index: int | None) -> None:
                self._record.add_response(asked, None, 0)
                if index is None:
                    note("fail", "read", None)
                    return
                found = peer.machine.kv.value(KV_NAMESPACE, key)
                content = None if found is None else int(found.value)
                self._known[me] = (0 if found is None else found.version, content)
                note("ok", "read", content)

            peer.read(deadline, read)
            return
        f = "cas" if keep.compare else "write"
        given: HistoryValue = (known[1], keep.value) if keep.compare else keep.value  # type: ignore[assignment]  # null is a value too
        expect = known[0] if keep.compare else None
        change: DeleteValue | PutValue = DeleteValue(KV_NAMESPACE, key, expect)
        if keep.value is not None:
            change = PutValue(KV_NAMESPACE, key, b"%d" % keep.value, expect)
        note("invoke", f, given)

        def changed(outcome: Outcome, _index: int) -> None:
            if isinstance(outcome, Done):
                self._known[me] = (int(outcome.value[0] or 0), keep.value)
                note("ok", f, given)
            else:
                note("fail" if isinstance(outcome, Refused) else "info", f, given)

        self._call(asked, peer, ChangeValue(change), deadline, changed)

    # --- forgetting

    def _purge(self, operation: Operation, asked: ObservedRequest, peer: Peer, deadline: float) -> None:
        """What was submitted under this key; when it is gone, the same is submitted anew."""
        task = self._accepted.get(operation.key)
        found = peer.find(task) if task is not None else None
        if task is None or found is None or not found.end_seq or not peer.history_complete:
            self._record.requests.remove(asked)
            return
        self._record.purge_requested.add(task)
        self._record.purged_keys.add(operation.key)

        def answered(outcome: Outcome, index: int) -> None:
            if isinstance(outcome, Done) and outcome.value == [""]:
                self._record.purged[task] = ObservedPurge(index, len(self._record.requests), len(self._record.history))
                self._resubmit(operation.key)

        self._call(asked, peer, PurgeTasks(((task, found.end_seq),), peer.machine.index), deadline, answered)

    # --- putting in order

    def stop(self) -> None:
        """The load is over."""
        if self._used:
            self._clean_up(self._world.now + DELETE_SCHEDULES_AFTER_S, 0)
        self._world.after(RELEASE_QUARANTINE_AFTER_S, self._release_quarantined)

    def _release_quarantined(self) -> None:
        """A task with which too many peers have died waits for a person, who knows that the faults were to blame."""
        leader = self._world.leader()
        if leader is None:
            return
        for task in list(leader.machine.tasks.values()):
            if task.reason == "quarantined":
                leader.propose(MakeReady(task.id), leader.now() + self._deadline_s, _ignore_reply)
                self._world.wake(leader.id)

    def outstanding(self) -> str:
        if self.waiting_for - self._groups.keys():
            return f"{len(self.waiting_for - self._groups.keys())} groups not taken in"
        return "pauses, quotas, schedules, or groups to be seen to are left" if self._used and not self._done else ""

    def _clean_up(self, schedules_at: float, quiet: int) -> None:
        leader = self._world.leader()
        commands: list[Command] = []
        if leader is not None:
            commands = self._cleanup_commands(leader, schedules=self._world.now >= schedules_at)
            for command in commands:
                leader.propose(command, leader.now() + self._deadline_s, _ignore_reply)
            self._world.wake(leader.id)
        is_over = leader is not None and not commands and self._world.now >= schedules_at
        # What was asked late may still come: a few quiet looks, longer than any request lives.
        quiet = quiet + 1 if is_over else 0
        self._done = quiet * CLEANUP_INTERVAL_S > self._deadline_s
        if not self._done:
            self._world.after(CLEANUP_INTERVAL_S, self._clean_up, schedules_at, quiet)

    @staticmethod
    def _cleanup_commands(leader: Peer, *, schedules: bool) -> list[Command]:
        state = leader.machine
        commands: list[Command] = [Resume(paused.kind, paused.name) for paused in state.pauses.values()]  # type: ignore[arg-type]  # it was accepted as one
        commands += [
            SetNamespace(space.name, space.weight)
            for space in state.namespaces.values()
            if space.live or space.running or space.rate
        ]
        groups = list(state.groups.newest(1 << 60))
        commands += [ResumeSaga(group.id, True) for group in groups if group.phase == "parked"]
        commands += [CloseGroup(group.id) for group in groups if group.open and group.phase == "running"]
        if schedules:
            commands += [DeleteSchedule(each.namespace, each.name) for each in state.schedules.in_namespace("")]
        return commands


def _rollout(operation: Operation) -> SetRollout | FinishRollout:
    if operation.do != "roll_out":
        return FinishRollout(operation.key, "promoted" if operation.do == "promote" else "rolled_back")
    trial = operation.ask if isinstance(operation.ask, RolloutParams) else RolloutParams()
    rule = BreakerRule(failures=trial.failures, percent=20) if trial.failures else None
    return SetRollout(operation.key, "handler", "1", "2", trial.percent * 100, rule=rule)


def _set_schedule(name: str, ask: ScheduleParams, peer: Peer) -> SetSchedule:
    rule = f"every {ask.every_s}s"
    task = NewTask(
        TaskId(""),
        HANDLER,
        msgspec.json.encode(HandlerBehavior(ask.run_s, ask.failures)),
        namespace=SCHEDULE_NAMESPACE,
        timeout_ms=TIMEOUT_MS,
        retry=RETRY,
    )
    asked = ScheduleSpec(rule, "UTC", task, 0, ask.overlap, ask.catch_up, ask.window_s * 1000)
    return SetSchedule(SCHEDULE_NAMESPACE, name, asked, _next_ms(rule, peer))


def _resume_schedule(name: str, peer: Peer) -> ResumeSchedule | None:
    schedule = peer.machine.schedules.get(SCHEDULE_NAMESPACE, name)
    if schedule is None:
        return None
    return ResumeSchedule(SCHEDULE_NAMESPACE, name, schedule.generation, _next_ms(schedule.spec.rule, peer))


def _next_ms(rule: str, peer: Peer) -> int:
    return next_ms(parse_rule(rule), UTC, peer.wall_ms()) or 0


def _ignore_reply(_outcome: Outcome, _index: int) -> None:
    """Whether it was done, its checkers read in the log."""

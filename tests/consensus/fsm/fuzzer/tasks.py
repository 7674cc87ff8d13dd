"""The actions of clients and operators on tasks."""

from collections.abc import Sequence
from typing import Any, get_args

from msgspec.structs import replace

from quorate.consensus.fsm.history.retention import purge_target
from quorate.consensus.protocol import commands as c
from quorate.consensus.replica import keys, lookup
from quorate.scheduling.model.failures import has_failed_for_caller
from quorate.scheduling.model.lifecycle import is_held
from quorate.scheduling.model.options import (
    Compensation,
    Constraint,
    HandlerCall,
    OnConflict,
    PartitionOptions,
    PrecomputedRecovery,
    TaskOptions,
    Throttle,
)
from quorate.scheduling.model.task import NewTask, Retry, StartSignal, State, Task, unique_key_of
from quorate.scheduling.policy.recovery import PRECOMPUTED_ACTIONS
from tests.consensus.fsm.fuzzer.fuzzer import ALWAYS, Fuzzer, action
from tests.consensus.fsm.harness import encode, id_of

MAX_LIVE = 6
ISLANDS = 0.3
"""The share of the seeds with results from a minority partition."""
UNDO = HandlerCall("undo", b"{}")


def pick_handler(fuzzer: Fuzzer) -> str:
    """Return `job`, `flow` or, rarely, `new`, which only a deploy declares."""
    handlers = fuzzer.choose("handlers", (("job",), ("flow",), ("job", "flow"), ("job", "flow", "flow")))
    handlers = ("flow",) if fuzzer.theme in ("entities", "calls") else handlers
    return "new" if fuzzer.maybe("undeclared", 0.2, 0.2) else fuzzer.rng.choice(handlers)


def pick_namespace(fuzzer: Fuzzer) -> str:
    return "tenant" if fuzzer.maybe("tenant", 0.3, 0.5) else "default"


def pick_throttle(fuzzer: Fuzzer) -> Throttle:
    throttles = (
        Throttle("t", 1),
        Throttle("t", 1),
        Throttle("t", 2),
        Throttle("t", 2, 2, 1_500),
        Throttle("t", 0, 1, 30_000),
    )
    if fuzzer.maybe("other throttles", 0.4, 0.6):
        return replace(fuzzer.rng.choice(throttles), key=fuzzer.rng.choice("tu"))
    return fuzzer.choose("throttle limits", throttles)


def new_partition(fuzzer: Fuzzer) -> PartitionOptions:
    rules: tuple[OnConflict, ...] = (*get_args(OnConflict), "merge")
    rule = fuzzer.rng.choice(rules) if fuzzer.rng.random() < 0.4 else fuzzer.choose("conflict policy", rules)
    compensation = Compensation("undo", b"{}", 1) if rule == "compensate" or fuzzer.rng.random() < 0.5 else None
    return PartitionOptions("continue", True, rule, "job" * (rule == "merge"), compensation)


def _new_options(fuzzer: Fuzzer) -> TaskOptions | None:
    rng, maybe = fuzzer.rng, fuzzer.maybe
    failures = [failure for failure in PRECOMPUTED_ACTIONS if maybe("strategy", 0.5, 0.7)]
    options = TaskOptions(
        total_timeout_ms=rng.choice((1_500, 4_000)) * maybe("total timeout"),
        expires_in_ms=2_000 * maybe("expiry", 0.3, 0.6),
        expires_at_ms=(fuzzer.machine.scheduling_ms + 2_000) * maybe("fixed expiry", 0.3, 0.4),
        priority_offset_ms=rng.choice((0, 2_000)) if maybe("plugin", 0.4, 0.2) else None,
        requires={"cpu": rng.choice((1_000, 2_000))} if maybe("resources", 0.5, 0.3) else {},
        where=(Constraint("region", "=", ("eu",)),) * maybe("placement", 0.4, 0.2),
        prefer=(Constraint("peer", "=", ("b",)),) * maybe("placement", 0.4, 0.2),
        throttle=pick_throttle(fuzzer) if maybe("throttle", 0.7) else None,
        on_failure=UNDO if maybe("failure handler") else None,
        partition=new_partition(fuzzer) if maybe("upload", 0.9, ISLANDS) else None,
        precomputed_recovery=tuple(
            PrecomputedRecovery(each, rng.choice(("", *PRECOMPUTED_ACTIONS[each])), "own", rng.choice((0, 400)))
            for each in failures
        ),
    )
    if maybe("hints", 0.5, 0.2):
        options = replace(options, strategy="load", origin="eu", checkpoint_interval_ms=100)
    if (config := fuzzer.pick(fuzzer.machine.configs.values())) and rng.random() < 0.4:
        options = replace(options, config=config.reference)
    return None if options == TaskOptions() else options


def with_options(new: NewTask, **options: Any) -> NewTask:
    return replace(new, options=replace(new.options or TaskOptions(), **options))


def new_task(fuzzer: Fuzzer, handler: str = "") -> NewTask:
    """Return a task with the options that a submission, a workflow's call and a schedule have in common."""
    rng, maybe, number = fuzzer.rng, fuzzer.maybe, fuzzer.number()
    new = NewTask(
        id_of(number),
        handler or pick_handler(fuzzer),
        b"[%d]" % number,
        namespace=pick_namespace(fuzzer),
        queue="slow" if maybe("queues", 0.4, 0.4) else "default",
        priority=rng.choice((-5, 5, 9)) * maybe("priority", 0.6, 0.7),
        timeout_ms=1_000 if maybe("timeout") else rng.choice((0, 300_000)),
        retry=Retry(rng.choice((1, 2)), (0.4,)) if maybe("retry policy", 0.6, 1.3) else None,
        labels={"team": "a"} if maybe("labels", 0.4, 0.3) else None,
        principal=rng.choice(("ann", "bob")) * maybe("labels", 1, 0.3),
        trace="00-1-2-01" * maybe("labels", 0.5, 0.3),
        options=_new_options(fuzzer),
        own_options=tuple(name for name in ("queue", "retry", "timeout") if maybe("own options")),
    )
    if maybe("deadline"):
        new = with_options(new, at_deadline=rng.choice(("nothing", "cancel", "cancel", "escalate")))
        is_fixed = rng.random() < 0.7
        new = replace(
            new, deadline_ms=(fuzzer.machine.scheduling_ms + 2_500) * is_fixed, deadline_in_ms=2_500 * (not is_fixed)
        )
    return new


def with_dependencies(fuzzer: Fuzzer, new: NewTask, earlier: Sequence[NewTask] = ()) -> NewTask:
    candidates = [*list(fuzzer.tasks)[-4:], *[each.id for each in earlier]]
    after = tuple(each for each in candidates if fuzzer.maybe("dependencies", 0.25))
    args = b'[{"$result":"%s"}]' % after[-1].encode() if after else new.args
    return replace(new, args=args, after=after, run_after_failure=bool(after) and fuzzer.rng.random() < 0.3)


def new_request(fuzzer: Fuzzer, earlier: Sequence[NewTask] = (), *, may_signal: bool = True) -> NewTask:
    """Return a task as a client or a handler submits it."""
    rng, maybe, new = fuzzer.rng, fuzzer.maybe, new_task(fuzzer)
    if maybe("idempotency key", 0.5):
        new = replace(new, key=rng.choice("klm"), digest=b"other" if rng.random() < 0.1 else new.handler.encode())
    if maybe("outbox", 0.3, 0.3):
        new = replace(new, waited_ms=rng.choice((300, 5_000)))
    # Only a workflow reads signals, and no workflow runs in a minority partition.
    is_receiver = new.handler != "job" or (rng.random() < 0.05 and not fuzzer.has("upload", ISLANDS))
    if may_signal and is_receiver and maybe("signal with start", 0.8, 1.3):
        signal = StartSignal(rng.choice(("go", "go", "stop")), b"%d" % fuzzer.number(), maybe("update"))
        key = f"start-{rng.randrange(fuzzer.choose('keys', (4, 999)))}" if signal.is_update else new.key
        return with_options(replace(new, signal=signal, key=key, digest=key.encode()), unique_key="s")
    key = fuzzer.choose("shared key", ("s", "s", "u"))
    # A digest covers the unique key, so a request from a minority partition, which has none, is never the same.
    unique = with_options(replace(new, digest=new.digest and new.digest + key.encode()), unique_key=key)
    if maybe("debounce", 0.6, 0.7):
        unique = replace(unique, held=maybe("held", 0.1))
        return with_options(unique, debounce_ms=500, debounce_max_ms=rng.choice((0, 800)))
    new = unique if maybe("unique key", 0.6) else new
    new = replace(new, held=maybe("held", 0.2), delay_ms=700 * maybe("delay", 0.3, 0.6))
    new = replace(new, not_before_ms=(fuzzer.machine.scheduling_ms + 700) * maybe("start time", 0.3, 0.4))
    return with_dependencies(fuzzer, new, earlier)


def look_up(fuzzer: Fuzzer, tasks: Sequence[NewTask]) -> c.StageTasks:
    """Search the history for the keys and the dependencies of tasks, as the peer that receives them does."""
    found = lookup.look_up_submission(fuzzer.replica, tasks)
    if isinstance(found, c.Refused):
        return c.StageTasks((), fuzzer.machine.index)
    return c.StageTasks(found.new_tasks, fuzzer.machine.index, found.found)


def new_requests(fuzzer: Fuzzer, *, may_signal: bool = True) -> c.StageTasks:
    tasks: list[NewTask] = []
    for _ in range(fuzzer.rng.choice((2, 3)) if fuzzer.maybe("batches") else 1):
        tasks.append(new_request(fuzzer, tasks, may_signal=may_signal))
    return look_up(fuzzer, tasks[::-1] if fuzzer.maybe("forward references", 0.3, 0.5) else tasks)


def has_room(fuzzer: Fuzzer, extra: int = 0) -> bool:
    return len(fuzzer.machine.tasks) < fuzzer.choose("tasks", (2, 3, MAX_LIVE)) + extra


def send(fuzzer: Fuzzer, command: c.Command) -> None:
    """Propose a client's command, which may have an idempotency key, unless the peer can answer it by itself."""
    if fuzzer.maybe("command keys", 0.4, 0.4):
        key = f"{type(command).__name__} {getattr(command, 'task', '')} {fuzzer.rng.randrange(2)}"
        recipient = (key, fuzzer.pick_task()) if fuzzer.rng.random() < 0.2 else None
        command = c.IdempotentCommand(key, encode(command), recipient, fuzzer.machine.index)
    if not isinstance(command, keys.KeyedCommand) or keys.find_outcome(fuzzer.replica, command) is None:
        fuzzer.propose(command)
        if isinstance(command, keys.KeyedCommand) and fuzzer.rng.random() < 0.4:
            fuzzer.propose(command)  # The client has sent it to another peer too.


def restore_archive(fuzzer: Fuzzer, task: Task) -> None:
    if task.archive is not None and fuzzer.machine.needs_restore(task):
        for number, end_seq in enumerate(task.archive.end_seqs):
            part = fuzzer.replica.find_record_at(end_seq)
            for _ in range(fuzzer.rng.choice((0, 2)) if fuzzer.maybe("interrupted restore", 0.2, 0.5) else 1):
                fuzzer.propose(c.RestoreArchive(task.id, task.archive, number, part.data if part else b""))


@action(ALWAYS, 3)
def submit(fuzzer: Fuzzer) -> None:
    has_shared_key = any(unique_key_of(task) for task in fuzzer.machine.tasks.values())
    if has_room(fuzzer, 2 * has_shared_key) and (request := new_requests(fuzzer)).tasks:
        fuzzer.propose(c.Submit(request.tasks, request.lookup_index, request.found))


@action(1.2)
def cancel(fuzzer: Fuzzer) -> None:
    task = fuzzer.pick_task(lambda task: not task.end_seq and fuzzer.rng.random() < 0.3)
    send(
        fuzzer,
        c.Cancel(task, fuzzer.rng.choice(("", "asked")), fuzzer.maybe("if unstarted", 0.3, 0.4), fuzzer.maybe("force")),
    )


def _is_open_failure(task: Task) -> bool:
    return task.state is State.FAILED and not has_failed_for_caller(task)


@action(3, 3)
def retry(fuzzer: Fuzzer) -> None:
    task = fuzzer.replica.find(name := fuzzer.pick_task(_is_open_failure))
    if task is None:
        fuzzer.propose(c.RetryTask(name))
    else:
        restore_archive(fuzzer, task)
        ended_by = max(0, fuzzer.machine.end_seq - fuzzer.rng.randrange(4)) if fuzzer.maybe("bulk", 0.4, 0.4) else None
        send(
            fuzzer,
            lookup.look_up_retry(fuzzer.replica, task, fuzzer.rng.choice((None, None, "failure", "start")), ended_by),
        )


@action(2)
def release(fuzzer: Fuzzer) -> None:
    rng, task = fuzzer.rng, fuzzer.pick_task(is_held)
    not_before_ms = fuzzer.machine.scheduling_ms + rng.choice((0, 700)) if fuzzer.maybe("new start") else None
    send(fuzzer, c.MakeReady(task, not_before_ms, rng.random() < 0.3, rng.choice(("", "step"))))


@action(0.5)
def prioritize(fuzzer: Fuzzer) -> None:
    offset_ms = 2_000 if fuzzer.maybe("plugin", 0.4, 0.2) else None
    fuzzer.propose(
        c.SetPriority(fuzzer.pick_task(lambda task: not task.end_seq), fuzzer.rng.choice((-5, 0, 7)), offset_ms)
    )


@action(0.5)
def purge(fuzzer: Fuzzer) -> None:
    rows = [row for row in map(fuzzer.replica.find, list(fuzzer.tasks)[-8:]) if row and row.end_seq]
    if targets := fuzzer.rng.sample(rows, min(len(rows), fuzzer.rng.choice((1, 3)))):
        for command in keys.build_record_purges(fuzzer.replica, targets):
            fuzzer.propose(command)
        fuzzer.propose(c.PurgeTasks(tuple(map(purge_target, targets)), fuzzer.machine.index, fuzzer.rng.random() < 0.5))


@action(2)
def choose_checkpoint(fuzzer: Fuzzer) -> None:
    if not fuzzer.has("checkpoints", 0.5):
        return
    name = fuzzer.pick_task(
        lambda task: task.handler == "job" and (task.archive or fuzzer.machine.kv.checkpoints(task.id))
    )
    if task := fuzzer.replica.find(name):
        restore_archive(fuzzer, task)
    fuzzer.propose(c.RestoreCheckpoint(name, fuzzer.rng.randint(1, 3)))


@action(0.2)
def submit_invalid(fuzzer: Fuzzer) -> None:
    first, second = new_task(fuzzer), new_task(fuzzer)
    requests = (
        (replace(first, after=(second.id,)), replace(second, after=(first.id,))),
        (replace(first, after=(second.id,)),),
        (first, first),
        (replace(first, id=fuzzer.pick([*fuzzer.machine.tasks, *fuzzer.machine.tombstones]) or first.id), first),
        (replace(first, signal=StartSignal("go", b"1")),),
        (with_options(first, config="missing@1"),),
    )
    # A purge in the same entry would free the duplicate ID, although a peer never gives an ID to a second task.
    fuzzer.entry.commands.insert(0, c.Submit(fuzzer.rng.choice(requests), fuzzer.machine.index))


@action(0.5)
def retry_invalid(fuzzer: Fuzzer) -> None:
    """Retry a task with the record of another one, or after its key has passed to a new task."""
    machine = fuzzer.machine
    rows = {row.id: row for applied in fuzzer.applied for row in applied.result.ended}
    if row := fuzzer.pick(rows.values()):
        if row.key and not machine.history_floor().retains(row) and fuzzer.replica.find(row.id) is None:
            same = replace(new_task(fuzzer, row.handler), namespace=row.namespace, key=row.key, digest=row.digest)
            request = look_up(fuzzer, [same])
            fuzzer.entry.commands += [c.Submit(request.tasks, machine.index, request.found)] * bool(request.tasks)
        has_lost_key = machine.by_key(row.namespace, row.key) in machine.tasks.keys() - {row.id}
        if has_lost_key or fuzzer.rng.random() < 0.1:
            fuzzer.entry.commands.insert(
                0, c.RetryTask(row.id if has_lost_key else id_of(0), encode(row), machine.index)
            )

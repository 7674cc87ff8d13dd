"""The actions that upload the results from a minority partition, and that resolve their conflicts."""

from msgspec.structs import replace

from quorate.consensus.protocol import commands as c
from quorate.consensus.protocol.events import TaskEvent
from quorate.consensus.replica.lookup import find_finished
from quorate.scheduling.model.options import TaskOptions
from quorate.scheduling.model.task import NewTask, TaskError
from tests.consensus.fsm.fuzzer import tasks
from tests.consensus.fsm.fuzzer.effects import new_effects
from tests.consensus.fsm.fuzzer.fuzzer import Fuzzer, action
from tests.consensus.fsm.harness import encode


def _list_attempts(fuzzer: Fuzzer) -> list[TaskEvent]:
    """List the recent starts of attempts that may outlive their lease. Workflows and failure handlers never do."""
    events = [event for each in fuzzer.applied[-60:] for event in each.result.events if isinstance(event, TaskEvent)]
    failing = {event.task: event.fence for event in reversed(events) if event.kind == "failing"}
    starts = [event for event in events if event.kind == "running" and event.handler == "job"]
    return [event for event in starts if event.fence <= failing.get(event.task, event.fence)][-5:]


def _new_offline_task(fuzzer: Fuzzer) -> NewTask:
    new = tasks.new_task(fuzzer, "job")
    options = TaskOptions(partition=tasks.new_partition(fuzzer), on_failure=(new.options or TaskOptions()).on_failure)
    digest = b"other" if fuzzer.rng.random() < 0.15 else b"job"
    return replace(new, key=fuzzer.rng.choice(("k", "l", "m", new.id)), digest=digest, options=options)


def _new_result(fuzzer: Fuzzer, peer: str) -> c.OfflineResult:
    rng, attempts = fuzzer.rng, _list_attempts(fuzzer)
    disputed = {conflict.task for conflict in fuzzer.machine.reconciliation.open_conflicts()}
    attempt = fuzzer.pick(attempts + [each for each in attempts if each.task in disputed] * 3)
    ended = (fuzzer.log.wall_ms - rng.choice((0, 300, 9_000))) << 16 | fuzzer.number() % 60_000 + 1
    if attempt and rng.random() < 0.7:
        name, new, fence, peer = attempt.task, None, attempt.fence, attempt.peer
    else:
        new = _new_offline_task(fuzzer)
        name, fence = new.id, 0
    ops: tuple[c.FinishOp, ...] = (c.SetResult(b"%d" % fuzzer.number()),)
    if rng.random() < 0.25:
        ops = (c.SetError(TaskError(rng.choice(("Broken", "TimeoutError")), ""), rng.choice((None, 400))),)
    elif fuzzer.maybe("offline effects"):
        staged = [tasks.new_requests(fuzzer, may_signal=False)] * (tasks.has_room(fuzzer, 2) and rng.random() < 0.4)
        ops = (*staged, *new_effects(fuzzer, name), *ops)
    result = c.OfflineResult(name, new, fence, peer, rng.choice((1, 1, 2)), ended - (100 << 16), ended, ops)
    invalid = replace(result, ops=ops * 2), replace(result, attempts=0), replace(result, new=_new_offline_task(fuzzer))
    return rng.choice(invalid) if rng.random() < 0.03 else result


@action(tasks.ISLANDS, 5)
def upload(fuzzer: Fuzzer) -> None:
    rng, queries = fuzzer.rng, fuzzer.machine.reconciliation
    if queries.conflicts() and rng.random() < (0.4 if queries.open_count else 0.05):
        conflict = rng.choice(list(queries.open_conflicts()) * 5 + queries.conflicts()[:1])
        resolution = rng.choice(("cluster", "island", "island", "merge", "merge", "compensate"))
        fuzzer.propose(c.ResolveConflict(conflict.number + (rng.random() < 0.05), resolution, "ann"))  # type: ignore[arg-type]
        return
    if not tasks.has_room(fuzzer, 10):
        return  # Each merge of a task's conflicts restarts the others, so dozens of them would take too long.
    episode = c.PartitionEpisode(rng.choice("ab"), rng.randrange(2), fuzzer.log.wall_ms)
    known = queries.episode((episode.peer, episode.started_ms))
    first = max(0, (known.uploaded if known else 0) + rng.choice((0,) * 12 + (-1, -1, 1)))
    results = [_new_result(fuzzer, episode.peer) for _ in range(rng.choice((0, 1, 1, 1, 1, 2)))]
    # If the cluster has forgotten an upload, its peer sends the same results again.
    earlier = [
        each for applied in fuzzer.applied[-20:] for each in applied.entry.commands if isinstance(each, c.Reconcile)
    ]
    if earlier and rng.random() < 0.15:
        results = [each for each in earlier[-1].results if not any(isinstance(op, c.StageTasks) for op in each.ops)]
    records = [find_finished(fuzzer.replica, each.task, each.new) for each in results]
    results = [replace(each, record=encode(task) if task else b"") for each, task in zip(results, records, strict=True)]
    fuzzer.propose(c.Reconcile(episode, first, tuple(results), rng.random() < 0.3, fuzzer.machine.index))


def list_settlements(fuzzer: Fuzzer) -> list[c.Command]:
    """Return the commands that resolve all conflicts and complete all uploads."""
    queries = fuzzer.machine.reconciliation
    commands: list[c.Command] = [c.ResolveConflict(each.number, "cluster") for each in queries.open_conflicts()]
    return commands + [c.Reconcile(each.episode, 0, (), last=True) for each in queries.episodes() if not each.until]

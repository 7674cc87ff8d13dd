"""The actions of peers: sessions, deploys, claims and the attempts of plain tasks."""

from random import Random

from msgspec.structs import replace

from quorate.consensus.protocol import commands as c
from quorate.consensus.protocol.commands.entry import Expiry, SessionRef
from quorate.scheduling.model.declaration import Declaration
from quorate.scheduling.model.effects import Checkpoint, checksum_of
from quorate.scheduling.model.journal import AcceptCancel
from quorate.scheduling.model.options import TaskOptions
from quorate.scheduling.model.task import Retry, State, Task, TaskError
from tests.consensus.fsm.fuzzer import cluster, schedules, tasks, workflows
from tests.consensus.fsm.fuzzer.effects import new_checkpoint, new_effects
from tests.consensus.fsm.fuzzer.fuzzer import ALWAYS, Fuzzer, action

PEERS = "abc"
HANDLERS = ("flow", "job", "new", "undo")
DECLARED = Declaration("flow", is_workflow=True), Declaration("job"), Declaration("undo")
CAPABLE = c.PeerDescriptor("", 9, HANDLERS, "eu", declared=DECLARED, resources={"cpu": 9_000})
"""A peer that can run every task."""
TTL_MS = 5_000


def _pick_peer(fuzzer: Fuzzer) -> str:
    return fuzzer.rng.choice(PEERS[: fuzzer.choose("peers", (1, 2, 2, 3))])


def _declare(fuzzer: Fuzzer, declaration: Declaration) -> Declaration:
    maybe = fuzzer.maybe
    options = TaskOptions(
        total_timeout_ms=3_000 * maybe("total timeout"),
        throttle=tasks.pick_throttle(fuzzer) if maybe("throttle") else None,
        on_failure=tasks.UNDO if maybe("failure handler") and declaration.name != "undo" else None,
    )
    return replace(
        declaration,
        retry=Retry(1) if maybe("retry policy") and not declaration.is_workflow else None,
        timeout_ms=2_000 if maybe("timeout") else None,
        queue="declared" if maybe("queues", 0.4, 0.4) else None,
        labels={"tier": "1"} if maybe("labels", 0.4, 0.3) else {},
        options=None if options == TaskOptions() else options,
        types_digest=fuzzer.rng.choice((b"1", b"2")) * fuzzer.has("types"),
        compensates=declaration.name == "undo" and maybe("compensation"),
    )


def open_session(fuzzer: Fuzzer, peer: str, *, restarts: bool, deploys: bool = False) -> None:
    machine = fuzzer.machine
    session = machine.sessions.get(peer)
    incarnation = max(machine.latest_incarnation(peer), session.incarnation if session else 0) + restarts or 1
    current = [each.declaration_on(peer) for each in machine.handlers.values()]
    declared = tuple(filter(None, current)) or DECLARED
    if deploys:
        new = Declaration("new", is_workflow=fuzzer.choose("new workflow", (False, True)))
        declared = tuple(_declare(fuzzer, each) for each in (*DECLARED, new))
    info = replace(CAPABLE, declared=declared)
    if not fuzzer.is_draining:
        own = Random(f"{fuzzer.seed} {peer}")
        info = replace(
            info, slots=own.choice((1, 3, 9, 9)), region="eu" if peer == "a" else "us", resources={"cpu": 2_000}
        )
        info = replace(info, schedules=schedules.declare(fuzzer, peer, deploys=deploys))
        info = _choose_release(fuzzer, peer, info)
    fuzzer.propose(cluster.describe(fuzzer, c.OpenSession(peer, incarnation, TTL_MS, info, b"k" * 16)))


def _choose_release(fuzzer: Fuzzer, peer: str, info: c.PeerDescriptor) -> c.PeerDescriptor:
    """Sometimes replace a peer's code with that of an earlier session, or leave the application out."""
    if fuzzer.has("shared application") and peer != "a":
        info = replace(info, application="shop")
    if fuzzer.maybe("no application", 0.3):
        return replace(info, schedules=(), has_application=False)
    if fuzzer.releases and fuzzer.maybe("earlier releases", 0.6, 2):
        earlier = fuzzer.rng.choice(fuzzer.releases[-4:])
        return replace(info, declared=earlier.declared, schedules=earlier.schedules)
    fuzzer.releases.append(info)
    return info


@action(0.9)
def deploy(fuzzer: Fuzzer) -> None:
    open_session(fuzzer, _pick_peer(fuzzer), restarts=fuzzer.rng.random() < 0.3, deploys=True)


@action(0.8)
def stop_peer(fuzzer: Fuzzer) -> None:
    session = fuzzer.pick(fuzzer.machine.sessions.values())
    if session and fuzzer.rng.random() < (0.7 if session.running else 0.25):
        match fuzzer.rng.choice(("restart", "restart", "expire", "expire", "close", "resize", "take over")):
            case "take over":
                fuzzer.propose(c.CloseSession(session.peer, session.incarnation))
                fuzzer.propose(c.ExpireDeclarations())
            case "restart":
                open_session(fuzzer, session.peer, restarts=True)
            case "expire":
                reference = SessionRef(session.peer, session.opened_index - (fuzzer.rng.random() < 0.1))
                fuzzer.entry.expiry = replace(fuzzer.entry.expiry or Expiry(), peer=reference)
            case "close":
                fuzzer.propose(c.CloseSession(session.peer, session.incarnation))
            case _:
                fuzzer.propose(c.UpdateSession(session.peer, session.incarnation, fuzzer.rng.choice((0, 1, 9))))


@action(ALWAYS, 7)
def claim(fuzzer: Fuzzer) -> None:
    """Claim a few ready tasks, whether or not they may start, and sometimes one that is not ready."""
    rng, peer = fuzzer.rng, _pick_peer(fuzzer)
    session = fuzzer.machine.sessions.get(peer)
    if session is None or session.incarnation < fuzzer.machine.latest_incarnation(peer):
        if not any(isinstance(each, c.OpenSession) for each in fuzzer.entry.commands):
            open_session(fuzzer, peer, restarts=rng.random() < 0.7)
        return
    is_pointless = not fuzzer.machine.ready_for(session, 1) or session.running >= session.slots
    is_repeated = any(isinstance(each, c.Claim) for each in fuzzer.entry.commands)
    if (is_pointless or is_repeated) and rng.random() < 0.85:
        return
    wanted = [task for task in fuzzer.machine.tasks.values() if task.state is State.READY or rng.random() < 0.05]
    if claims := [
        (task.id, task.started_attempts + (rng.random() < 0.03)) for task in rng.sample(wanted, min(len(wanted), 3))
    ]:
        fuzzer.propose(c.Claim(peer, session.incarnation, tuple(claims), delegated=rng.random() < 0.2))


@action(ALWAYS, 2)
def report_stops(fuzzer: Fuzzer) -> None:
    rng = fuzzer.rng
    for attempt in fuzzer.machine.stopping.values():
        if fuzzer.is_draining or rng.random() < fuzzer.choose("stop rate", (0.2, 0.8)):
            fuzzer.propose(c.ReportStop(attempt.task, attempt.fence, rng.choice(("", "stack")), rng.random() < 0.7))


@action(ALWAYS, 12)
def work(fuzzer: Fuzzer) -> None:
    busy = [getattr(command, "task", "") for command in fuzzer.entry.commands]
    running = [task for task in fuzzer.machine.tasks.values() if task.state is State.RUNNING and task.id not in busy]
    task = fuzzer.pick(running)
    if task is None:
        claim(fuzzer)
    elif outcome := _interrupt(fuzzer, task):
        fuzzer.propose(c.Finish(task.id, task.fence, (outcome,), is_running=fuzzer.maybe("slow stop")))
    elif not fuzzer.machine.workflows.has_written(task.id) and fuzzer.maybe("withdrawal", 0.1):
        fuzzer.propose(c.WithdrawClaim(task.id, task.fence, "no worker"))
    elif (record := fuzzer.machine.workflows.get(task.id)) and record.version and not record.is_closed:
        workflows.run(fuzzer, task)
    else:
        _run_handler(fuzzer, task)


def _interrupt(fuzzer: Fuzzer, task: Task) -> c.OutcomeOp | None:
    """Return an outcome that the handler has not chosen."""
    if fuzzer.maybe("requeue", 0.1):
        return c.Requeue("draining", fuzzer.rng.choice((0, 2)))
    if fuzzer.maybe("worker faults", 0.15):
        kind = fuzzer.rng.choice(("TimeoutError", "TimeoutError", "ProcessDied", "UnknownHandler"))
        error = TaskError(kind, "", traceback="stack")
        return c.SetError(error, 400 if task.retry else None)
    return None


def _run_handler(fuzzer: Fuzzer, task: Task) -> None:
    rng, maybe = fuzzer.rng, fuzzer.maybe
    ops: tuple[c.FinishOp, ...] = (c.SetResult(b"%d" % task.fence),)
    if maybe("checkpoints", 0.6, 0.5):
        invalid = c.RejectCheckpoint(task.id, task.fence, rng.randint(1, 3), rng.choice(("", "checksum")))
        fuzzer.propose(invalid if rng.random() < 0.2 else c.SaveCheckpoint(task.id, task.fence, new_checkpoint(fuzzer)))
        return
    if tasks.has_room(fuzzer, 2) and maybe("staged batches", 0.4, 0.4):
        batch = c.StageBatch(task.id, task.fence, tasks.new_requests(fuzzer, may_signal=rng.random() < 0.1))
        for _ in range(rng.choice((1, 1, 2))):
            fuzzer.propose(batch)
        return
    if maybe("snooze", 0.3, 0.5):
        ops = (c.SnoozeAttempt(600),)
    elif maybe("errors", 0.55, 3.5):
        decision = rng.choice(("retry", "fail", "hold", "failure_handler"))
        plan = c.PlannedRecovery("handler_error", decision, "own", 200, counts=rng.random() < 0.8)  # type: ignore[arg-type]
        ops = (
            c.SetError(
                TaskError("Broken", ""), rng.choice((None, 400, 400)), plan if maybe("strategy", 0.5, 0.7) else None
            ),
        )
    elif maybe("invalid outcomes", 0.2, 0.2):
        ops = rng.choice(((), ops * 2, (Checkpoint(b"1", checksum_of(b"1")), c.Requeue("")), (AcceptCancel(),)))
    else:
        staged = [tasks.new_requests(fuzzer)] if tasks.has_room(fuzzer, 2) and maybe("staged tasks", 0.4, 0.7) else []
        ops = (*staged, *new_effects(fuzzer, task.id), *ops)
    fuzzer.propose(c.Finish(task.id, task.fence, ops))

"""The `Claim` command, which grants ready tasks to a peer by compare-and-set.

Invariant: a claim succeeds only if the task is ready and eligible, its attempt count is still the one that the peer
observed, and the peer has a live session with a free slot. Every successful claim gets a fencing token greater than all
earlier ones.
"""

from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks import transitions
from quorate.consensus.fsm.tasks.eligibility import blocking_reason
from quorate.consensus.protocol.commands import (
    Applied,
    Claim,
    Done,
    reject,
)
from quorate.scheduling.model.task import State

READY = State.READY


def claim(store: Store, command: Claim) -> Applied:
    """Grant ready tasks to a peer. The result has one fencing token per task, or "" if that task was not granted."""
    session = store.sessions.records.get(command.peer)
    if session is None or session.incarnation != command.incarnation or session.expires_elapsed <= store.now.elapsed:
        return reject("no_session.peer", peer=command.peer, incarnation=command.incarnation)
    tasks = store.tasks.records
    fences = []
    for task_id, attempts in command.tasks:
        task = tasks.get(task_id)
        if task is None or task.state is not READY or task.attempt != attempts or session.running >= session.slots:
            fences.append("")
            continue
        if blocking_reason(store, task, session):
            fences.append("")
            continue
        transitions.start(store, task, session.peer, session.incarnation)
        fences.append(str(task.fence))
    return Done(fences)

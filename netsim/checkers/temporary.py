"""Check the membership of workers (temporary peers), what they leave behind, and their lookups in the history."""

from collections.abc import Iterator

import msgspec

from quorate.consensus.peer import Peer
from quorate.consensus.protocol.events import TaskEvent
from quorate.consensus.protocol.members import is_temporary
from quorate.netsim.checkers.core.checker import Checker, TaskEventChecker
from quorate.netsim.checkers.core.invariant import CheckTrigger
from quorate.netsim.world.host import SimHost

TASK_TABLES = ("tasks", "tombstones", "workflows", "journal_chunks", "recent_records", "archive_copies")
"""The tables whose records say where a task has run."""
_tables = msgspec.msgpack.Decoder(list[tuple[str, msgspec.Raw]])


class WorkersComeAndGo(Checker):
    """Checks the workers' memberships.

    Invariants:
    - A worker is never more than a nonvoter, and a running one is never removed while it has a session.
    - Once all faults have ended, every running worker is a member with a valid session.
    - In the end, no departed worker is a member, or is named by any replicated record other than that of a task.
    """

    trigger = CheckTrigger.STATE_CHANGE

    def step(self, host: SimHost) -> None:
        if not self.world.workers:
            return
        peer = host.live_peer
        config = peer.raft.config
        for name, member in config.members.items():
            if is_temporary(name) and member.role != "nonvoter":
                raise self.violation(f"the worker {name} has the role {member.role} on peer {host.id}")
        if not peer.raft.leading or config.index > peer.raft.applied_index:
            return
        for name in filter(is_temporary, sorted(peer.machine.sessions.keys() - config.members.keys())):
            worker = self.world.running(name)
            if worker and not worker.replica.closing and worker.raft.bootstrap_id == peer.raft.bootstrap_id:
                raise self.violation(f"the worker {name} was removed while it had a session")

    def outstanding(self) -> str:
        if not self.world.workers:
            return ""
        for name, service in self.world.workers.items():
            host = service.host
            if host is not None and not (host.has_lease and host.id in host.live_peer.raft.config.members):
                return f"the worker {name} has neither joined nor stopped"
        departed = [host.id for host in self.world.all_hosts.values() if host.is_temporary and host.peer is None]
        return next((trace for peer in self.world.live_peers() for trace in _find_traces(peer, departed)), "")


def _find_traces(peer: Peer, departed: list[str]) -> Iterator[str]:
    config = peer.raft.config
    for name in departed:
        if name in config.members or f"peer:{name}" in config.revocations or name in peer.machine.proposers:
            yield f"peer {peer.id} has not removed and forgotten the departed worker {name}"
    for table, records in _tables.decode(peer.machine.dump()):
        data = b"" if table in TASK_TABLES else bytes(records)
        for name in departed:
            if name.encode() in data:
                yield f"the table {table} of peer {peer.id} still names the departed worker {name}"


class OldTasksFound(TaskEventChecker):
    """Checks that a handler can stage a dependent of a task that may be only in the history (`HandlerScript.recalls`).

    `NoDuplicates` checks the idempotency key of that task, and `ValidStart` its result.
    """

    def on_task_event(self, event: TaskEvent) -> None:
        error = event.record.error
        if error is not None and error.type == "StagedRefused" and b'"recalls":' in event.record.args:
            raise self.bad_entry(f"fails an attempt of task {event.task}: {error.text}")

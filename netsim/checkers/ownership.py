"""Check that a shard serves only the namespaces that it owns.

Invariants:
- The simulated shard and another shard never own a namespace at the same time, and epochs never decrease.
- The shard holds no task, key, lock or schedule in a namespace that it does not own. It therefore neither gives away a
  namespace that holds data nor accepts a write afterwards.
- The shard acknowledges no write that was both sent and answered while another shard owned the namespace.
- The fencing tokens and key versions of a namespace increase, whichever shard issues them.
- Only a higher generation replaces the recorded Raft group of the shard. A group that has learned of its replacement
  issues no fencing token or key version.
"""

from quorate.consensus.peer import Peer
from quorate.consensus.protocol.commands import ShardGroup
from quorate.consensus.protocol.events import Event, LockEvent, TaskEvent, ValueEvent
from quorate.netsim.checkers.core.checker import Checker
from quorate.netsim.checkers.core.invariant import CheckTrigger
from quorate.netsim.scenario.scenario import LOCAL_SHARD
from quorate.netsim.world.host import SimHost


class NamespaceOwnership(Checker):
    trigger = CheckTrigger.STATE_CHANGE

    _index: int = 0
    _group: ShardGroup | None = None
    _is_replaced: bool = False
    _epochs: dict[str, int] = {}
    _highest: dict[tuple[str, str], int] = {}
    """The highest token that any shard has issued, by namespace and kind of token."""

    def step(self, host: SimHost) -> None:
        if host.live_peer.settings.shard_map is None:
            return
        self._read_record()
        for index, _, event in self.event_log.new:
            self._check_event(index, event)
        # Replicas are equal at equal indexes, so it is enough to examine the one that is furthest ahead.
        if host.live_peer.machine.index > self._index:
            self._index = host.live_peer.machine.index
            self._check_owners(host, host.live_peer)
            self._check_group(host.live_peer)

    def _check_group(self, peer: Peer) -> None:
        local = peer.machine.shards.local
        group = None if local is None else local.groups.get(local.name)
        if group != self._group and (group is None or not group.replaces(self._group)):
            raise self.violation(f"at log index {self._index}, the group {group} has replaced {self._group}")
        self._group = group
        self._is_replaced = local is not None and group not in (None, local.group)

    def _check_owners(self, host: SimHost, peer: Peer) -> None:
        owners = peer.machine.shards.owners
        for namespace in sorted({*owners, *self._epochs}):
            record = owners.get(namespace)
            before = self._epochs.get(namespace, 0)
            where = f"at log index {self._index}, namespace {namespace!r}"
            if record is None or record.epoch < before:
                raise self.violation(f"{where} has gone back from epoch {before} to the record {record}")
            self._epochs[namespace] = record.epoch
            remote = self.record.remote_owners.get(namespace)
            if record.owner != LOCAL_SHARD:
                if kind := _find_data(host, peer, namespace):
                    raise self.violation(f"{where} belongs to shard {record.owner!r}, but still has {kind} here")
            elif remote is None or remote != record:
                raise self.violation(f"{where} has the record {record}, but the other shards have {remote}")

    def _check_event(self, index: int, event: Event) -> None:
        if isinstance(event, TaskEvent | LockEvent) and event.kind in ("running", "granted"):
            self._check_tokens(f"log entry {index}", event.namespace, "fencing token", event.fence, event.fence)
        elif isinstance(event, ValueEvent) and event.kind == "put":
            self._check_tokens(f"log entry {index}", event.namespace, "key version", event.version, event.version)

    def _check_tokens(self, issuer: str, namespace: str, kind: str, first: int, last: int) -> None:
        if self._is_replaced and issuer != "another shard":
            raise self.violation(f"{issuer} issues {kind} {first}, although another group serves the shard")
        highest = self._highest.get((namespace, kind), 0)
        if first <= highest:
            raise self.violation(
                f"{issuer} issues {kind} {first} in namespace {namespace!r}, which already had {highest}"
            )
        self._highest[namespace, kind] = last

    def _read_record(self) -> None:
        for issued in self.unread(self.record.remote_tokens):
            self._check_tokens("another shard", *issued)
        for write in self.unread(self.record.namespace_writes):
            record = write.at_request
            if record is not None and record.owner != LOCAL_SHARD and write.at_response == record:
                raise self.violation(
                    f"a {write.kind} was acknowledged in namespace {write.namespace!r} while shard {record.owner!r} "
                    "owned it"
                )

    def end(self) -> None:
        self._read_record()


def _find_data(host: SimHost, peer: Peer, namespace: str) -> str:
    """Return a kind of data that a peer holds in a namespace, or "". This does not use the peer's own check."""
    state = peer.machine
    finished = (row for row in host.history.latest_rows() if not state.is_purged(row.end_seq))
    found = {
        "unfinished tasks": any(task.namespace == namespace for task in state.tasks.values()),
        "finished tasks": any(row.namespace == namespace for row in finished),
        "keys": state.kv.values(namespace, "", "", 1),
        "locks": any(state.coordination.addresses("lock", namespace, "", ("", ""))),
        "schedules": state.schedules.in_namespace(namespace),
    }
    return next((kind for kind, is_present in found.items() if is_present), "")

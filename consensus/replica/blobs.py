"""Keep this peer's blob files in line with the replicated registry.

A writer leaves a file in the inbox. This peer flushes and registers it, and each voter then copies it from a holder
and reports its own copy. The same loop repairs a lost or corrupt copy and fills a new peer.

Invariants:

- A peer reports a copy only after it has verified and flushed it.
- A command is proposed only after a majority of the voters has reported each blob to which it refers.
- A file is deleted only if the registry lacks it and no request, report or outbox entry needs it. After a restart,
  nothing is deleted before the replica has caught up, because the replayed log can delete a blob and add it again.
- A damaged copy is set aside until it is replaced or unregistered, because the damage may be a temporary read error.
- A membership change waits until every majority of the new voters includes a holder of each blob in use.
"""

import contextlib
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import cache, partial
from itertools import islice
from math import inf
from typing import NamedTuple, Protocol

from quorate.consensus.fsm import StateMachine
from quorate.consensus.fsm.records.blobs import BlobRecord
from quorate.consensus.fsm.resources.blobs import blobs_in
from quorate.consensus.protocol.commands import AddBlobs, Command, Done, Outcome, Refused, ReportBlobs, reject
from quorate.consensus.protocol.members import majority_of
from quorate.consensus.protocol.messages import Message
from quorate.consensus.protocol.ports import PeerId, Ports
from quorate.consensus.raft import Raft
from quorate.consensus.replica.blob_scrubber import BlobScrubber
from quorate.consensus.replica.blob_transfers import MAX_TRANSFERS, BlobTransfers, FileJobs
from quorate.consensus.replica.proposer import Reply, ignore
from quorate.consensus.replica.reads import ReadReply
from quorate.consensus.replica.settings import PeerSettings
from quorate.consensus.replica.ticker import Ticker
from quorate.conversion.blobs import BlobId, identify, size_of

MAX_REQUESTS = 4_096
BATCH_BLOBS = 500
"""The number of blobs that one step compares with the registry."""
RETRY_S = 1.0
LOST_AFTER_S = 3.0
"""How long a request waits for a holder to appear. After a restore, the peers must first report their copies."""
PROPOSAL_TIMEOUT_S = 3_600.0
"""A proposal pins its files, so it should not time out while it can still be applied."""
VOTER_CHECK_S = 0.1

_TIMED_OUT = Refused(
    "no_quorum",
    "a large value was not copied between the peers before the timeout; retry the request, and check that the peers "
    "are reachable and have free disk space",
)
_OVERLOADED = Refused("overloaded", "too many requests are waiting for large values on this peer; retry later")
_DISK_FULL = Refused(
    "disk_full", "this peer's data disk has no room for the value; free some space or use another peer"
)


class _Request(NamedTuple):
    blobs: Sequence[BlobId]
    is_met: Callable[[BlobId], bool]
    since: float
    deadline: float
    reply: Reply


class BlobHost(Protocol):
    """The part of `Replica` that `BlobStore` uses."""

    settings: PeerSettings
    ports: Ports
    ticker: Ticker
    raft: Raft
    machine: StateMachine
    retirement: Refused | None

    def now(self) -> float: ...
    def send(self, to: PeerId, message: Message) -> bool: ...
    def propose_reserved(self, command: Command, deadline: float, reply: Reply) -> None: ...
    def read(self, deadline: float, reply: ReadReply) -> None: ...
    def is_current(self) -> bool: ...


class BlobStore:
    """Stores, fetches, repairs and deletes the blobs of one peer.

    Args:
        replica: The local replica.
        is_state_unconfirmed: Returns whether a rollback may have to rebuild the state, and therefore need old blobs.
    """

    def __init__(self, replica: BlobHost, is_state_unconfirmed: Callable[[], bool]) -> None:
        self.offline_blobs: Callable[[], Collection[BlobId]] = tuple
        """Returns the blobs that the outbox and offline results need. `Peer` sets it."""
        self.on_damaged: Callable[[BlobId], object] = ignore
        """Called when this peer finds that its copy is corrupt, missing or unreadable."""
        self.on_repaired: Callable[[BlobId], object] = ignore
        self.on_lost: Callable[[BlobId], object] = ignore
        """Called when no member has a copy of a blob that is in use."""
        self.corrupt_copies = 0
        self.backups = 0
        """The number of backups in progress. They can need blobs that the registry has deleted since."""
        self._replica = replica
        self._raft = replica.raft
        self._me = replica.settings.me
        self._is_state_unconfirmed = is_state_unconfirmed
        self._jobs = FileJobs(replica.ports.blobs)
        self._files = replica.ports.blobs.files
        self.transfers = BlobTransfers(
            replica.send, replica.now, replica.settings.heartbeat_s, self._jobs, self._on_transfer_ended, self._verify
        )
        self.local = set(self._files.names())
        """The blobs of which this peer has a flushed copy."""
        self.damaged = set(self._files.list_damaged())
        """The blobs whose local copy was damaged and has not been replaced yet."""
        self._unheld: set[BlobId] = set()
        """The registered blobs of which no member had a copy at the last comparison."""
        self.scrubber = BlobScrubber(
            replica.ports.blobs,
            replica.ports.clock,
            replica.ticker,
            max_pause_s=replica.settings.scrub_max_pause_s,
            list_blobs=lambda: [*self.local, *(self.damaged | self._unheld)],
            verify=self._verify,
        )
        self._pins: Counter[BlobId] = Counter()
        self._requests: list[_Request] = []
        self._dirty: dict[BlobId, None] = {}
        """The blobs to compare with the registry."""
        self._postponed: dict[BlobId, None] = {}
        """The blobs to compare again at `_retry_at`."""
        self._retry_at = inf
        self._urgent: dict[BlobId, None] = {}
        """The blobs to fetch first, because a request on some peer is waiting for them."""
        self._backlog: dict[BlobId, None] = {}
        self._unavailable: set[BlobId] = set()
        """The requested blobs that no connected peer has supplied."""
        self._unregistered: set[BlobId] = set()
        """The local blobs that the registry lacked at the last comparison. The next one deletes them."""
        self._reporting: set[BlobId] = set()
        self._has_caught_up = self._is_reading = False
        self._basis: object = None
        self._released: Command | None = None
        self._voters_blocked_until = -inf

    def list_lost(self) -> list[BlobId]:
        """Return the blobs that are in use although no member has an intact copy, in no particular order."""
        references = self._replica.machine.blobs.references
        return [blob for blob in self._unheld if blob in references]

    def count_without_room(self) -> int:
        """Return the number of used blobs that this peer lacks, or 0 if its disk has room for all of them."""
        registry = self._replica.machine.blobs
        missing = registry.records.keys() - self.local - self._unheld
        sizes = [size_of(blob) for blob in missing if blob in registry.references]
        return 0 if self._has_room(sum(sizes)) else len(sizes)

    # --- requests

    def check_capacity(self, namespace: str, size_bytes: int) -> Refused | None:
        """Return why a new blob of this size would be rejected, or None."""
        replica = self._replica
        return replica.machine.check_blob_capacity(namespace, size_bytes) if self._has_room(size_bytes) else _DISK_FULL

    def _has_room(self, size_bytes: int) -> bool:
        return self._replica.ports.disk.free_bytes() - size_bytes >= self._replica.settings.free_space_floor_bytes

    def check_unregistered(self, blobs: Collection[BlobId]) -> Refused | None:
        """Return a rejection if these blobs would not fit in the cluster together with those of the outbox."""
        machine = self._replica.machine
        waiting = {*blobs, *self.offline_blobs()} - machine.blobs.records.keys() if blobs else ()
        return machine.check_blob_capacity("", sum(map(size_of, waiting))) if waiting else None

    def hold(self, command: Command, deadline: float, propose: Callable[[Reply], None], reply: Reply) -> bool:
        """Return whether a command must wait for its blobs. If so, call `propose` later, or `reply` on failure."""
        blobs = [] if command is self._released else blobs_in(command)
        if blobs:
            self._store_and_propose(command, blobs, deadline, propose, reply)
        return bool(blobs)

    def _store_and_propose(
        self, command: Command, blobs: Sequence[BlobId], deadline: float, propose: Callable[[Reply], None], reply: Reply
    ) -> None:
        def on_stored(outcome: Outcome, index: int) -> None:
            if not isinstance(outcome, Done):
                reply(outcome, index)
                return
            self._released = command
            self._pins.update(blobs)
            propose(on_applied)
            self._released = None

        def on_applied(outcome: Outcome, index: int) -> None:
            if isinstance(outcome, Refused) and outcome.reason == "unknown_blob":
                # The registry deleted a blob before the command reached the log. This peer has kept its own copy.
                # Naming `on_stored` here would create a reference cycle that keeps the command.
                self._store_and_propose(command, blobs, deadline, propose, reply)
            else:
                reply(outcome, index)
            self._unpin(blobs)

        self.store(blobs, deadline, on_stored)

    def store(self, blobs: Sequence[BlobId], deadline: float, reply: Reply) -> None:
        """Register new blobs, and reply once a majority of the voters has flushed each of the blobs."""

        def register(written: Collection[BlobId], outcome: Outcome, _index: int) -> None:
            new = [blob for blob in dict.fromkeys(blobs) if blob in written or self._needs_registration(blob)]
            if not isinstance(outcome, Done):
                reply(outcome, 0)
                return
            outcomes: list[Outcome] = [] if new else [outcome]

            def on_added(added: Outcome, _index: int) -> None:
                outcomes.append(added)
                if not isinstance(added, Done):
                    self._answer(request, added if isinstance(added, Refused) else _TIMED_OUT)

            def is_settled(blob: BlobId) -> bool:
                return bool(outcomes) and (self._needs_registration(blob) or self._is_durable(blob))

            request = self._wait(blobs, is_settled, deadline, on_settled)
            if new and request in self._requests:
                command = AddBlobs(self._me, self._raft.disk_id, tuple(new), dict(self._raft.config.voters))
                self._propose(command, new, on_added)

        def on_settled(outcome: Outcome, index: int) -> None:
            if isinstance(outcome, Done) and not all(map(self._is_durable, blobs)):
                # While a blob was being copied, the voters changed or the registry deleted it as unused.
                self.store(blobs, deadline, reply)
            else:
                reply(outcome, index)

        def is_known(blob: BlobId) -> bool:
            return blob in self.local or blob in self._replica.machine.blobs.records

        self._adopt(blobs, lambda written: self._wait(blobs, is_known, deadline, partial(register, written)))

    def keep(self, blobs: Sequence[BlobId], deadline: float, reply: Reply) -> None:
        """Reply once this peer has flushed the blobs. It needs no quorum, and `offline_blobs` must then list them."""
        if blobs:
            self._adopt(blobs, lambda _written: self._wait(blobs, self.local.__contains__, deadline, reply))
        else:
            reply(Done(), 0)

    def fetch(self, blob: BlobId, deadline: float, reply: Reply, *, verify: bool = False) -> None:
        """Reply once this peer has the blob. With `verify`, replace the local copy if it is corrupt or missing."""
        if verify:
            self._verify(blob)
        is_missing = blob in self._replica.machine.blobs.records and blob not in self.local
        if is_missing and blob not in self.transfers.active and not self._has_room(size_of(blob)):
            reply(_DISK_FULL, 0)
        else:
            self.keep([blob], deadline, reply)

    def fetch_unless_lost(self, blob: BlobId, deadline: float, reply: Reply) -> None:
        """Like `fetch` with `verify`, but reply as soon as the registry shows that no member has a copy."""

        def is_settled(blob: BlobId) -> bool:
            return blob in self.local or self.is_unheld(blob)

        def on_verified() -> None:
            if is_settled(blob) or self._has_room(size_of(blob)):
                self._wait([blob], is_settled, deadline, reply)
            else:
                reply(_DISK_FULL, 0)

        self._verify(blob, on_verified)

    def is_unheld(self, blob: BlobId) -> bool:
        """Return whether a blob is registered, but no member has a copy."""
        record = self._replica.machine.blobs.records.get(blob)
        return record is not None and self._raft.config.members.keys().isdisjoint(record.holders)

    def _needs_registration(self, blob: BlobId) -> bool:
        """Return whether the registry lacks a local blob, or awaits its copies from voters that have changed since."""
        record = self._replica.machine.blobs.records.get(blob)
        return blob in self.local and (record is None or record.awaited not in ({}, self._raft.config.voters))

    def _is_durable(self, blob: BlobId) -> bool:
        record = self._replica.machine.blobs.records.get(blob)
        voters = self._raft.config.voters
        return record is not None and not record.awaited and record.count_copies(voters) >= majority_of(voters)

    def _wait(
        self, blobs: Sequence[BlobId], is_met: Callable[[BlobId], bool], deadline: float, reply: Reply
    ) -> _Request:
        request = _Request(blobs, is_met, self._replica.now(), deadline, reply)
        if len(self._requests) >= MAX_REQUESTS:
            reply(_OVERLOADED, 0)
            return request
        self._requests.append(request)
        self._pins.update(blobs)
        self._unavailable.difference_update(blobs)
        self._urgent.update({blob: None for blob in blobs if not is_met(blob) and blob not in self.local})
        self._replica.ticker.request_tick()
        return request

    def _find_outcome(self, request: _Request, now: float) -> Outcome | None:
        records = self._replica.machine.blobs.records
        unmet = [blob for blob in request.blobs if not request.is_met(blob)]
        for blob in self._unavailable.intersection(unmet) - self.local if self._unavailable else ():
            if blob not in records and self._replica.is_current():
                return reject("unknown_blob", blob=blob)
            if self.is_unheld(blob) and now >= request.since + LOST_AFTER_S:
                return Refused("blob_lost", f"no peer has an intact copy of the large value {blob}; submit it again")
        if not unmet:
            return Done()
        return self._replica.retirement or (_TIMED_OUT if now >= request.deadline else None)

    def _answer(self, request: _Request, outcome: Outcome) -> None:
        waiting = [each for each in self._requests if each is not request]
        if len(waiting) < len(self._requests):
            self._requests = waiting
            request.reply(outcome, self._replica.machine.index)
            self._unpin(request.blobs)

    def _unpin(self, blobs: Collection[BlobId]) -> None:
        self._pins -= Counter(blobs)
        self._unavailable &= self._pins.keys()
        self.on_changed(blobs)

    def _propose(self, command: Command, blobs: Collection[BlobId], reply: Reply) -> None:
        def on_outcome(outcome: Outcome, index: int) -> None:
            reply(outcome, index)
            self._unpin(blobs)

        self._pins.update(blobs)
        self._replica.propose_reserved(command, self._replica.now() + PROPOSAL_TIMEOUT_S, on_outcome)

    # --- files

    def _adopt(self, blobs: Sequence[BlobId], then: Callable[[Collection[BlobId]], object]) -> None:
        """Flush those of the blobs that are in the inbox, and pass them to `then`."""
        pending = dict.fromkeys(blobs)
        written = set[BlobId]()

        def on_adopted(blob: BlobId, result: object) -> None:
            if result is True:
                written.add(blob)
                self.local.add(blob)
            del pending[blob]
            if not pending:
                then(written)
                self._unpin(blobs)

        self._pins.update(blobs)
        for blob in list(pending):
            self._jobs.run(blob, partial(self._files.adopt, blob), partial(on_adopted, blob))
        if not blobs:
            then(written)

    def _verify(self, blob: BlobId, then: Callable[[], object] = ignore) -> None:
        """Set the local copy aside if it is damaged, or take back a damaged or lost one that is intact again."""

        def verify_or_set_aside() -> bool:
            """Do both in one job, because the next job may replace the file with a new upload."""
            if not (is_intact := self._files.verify(blob)):
                with contextlib.suppress(OSError):
                    self._files.set_aside(blob)
            return is_intact

        def on_verified(is_intact: object) -> None:
            if is_intact is False and blob in self.local:
                self.local.discard(blob)
                self._record_damage(blob)
                self.on_changed([blob])
            then()

        def on_recovered(is_intact: object) -> None:
            if is_intact is True:
                self.local.add(blob)
            self._unpin([blob])
            then()

        if blob in self.local:
            self._jobs.run(blob, verify_or_set_aside, on_verified)
        elif blob in self.damaged or blob in self._unheld:
            self._pins.update([blob])
            self._jobs.run(blob, partial(self._files.recover, blob), on_recovered)
        else:
            then()

    def _record_damage(self, blob: BlobId) -> None:
        self.corrupt_copies += 1
        self.damaged.add(blob)
        self.on_damaged(blob)

    def _forget_damage(self, blob: BlobId) -> None:
        self.damaged.discard(blob)
        self._jobs.run(blob, partial(self._files.remove_damaged, blob))
        if blob in self.local:
            self.on_repaired(blob)

    def write(self, namespace: str, data: bytes) -> BlobId:
        """Start writing a blob to the inbox. A command can refer to it at once."""
        blob = identify(namespace, data)
        self._jobs.run(blob, partial(self._files.write, namespace, data))
        return blob

    # --- comparing the files with the registry

    def on_changed(self, blobs: Iterable[BlobId]) -> None:
        self._dirty.update(dict.fromkeys(blobs))
        self._replica.ticker.request_tick()

    def _postpone(self, blob: BlobId) -> None:
        self._postponed[blob] = None
        self._retry_at = min(self._retry_at, self._replica.now() + RETRY_S)
        self._replica.ticker.request_tick_at(self._retry_at)

    def step(self, now: float) -> None:
        machine = self._replica.machine
        has_work = self._retry_at < inf or self._requests or self._dirty or self.transfers.active
        if not (has_work or self.local or self.damaged or machine.blobs.records):
            return
        if (basis := (machine.blobs, self._raft.config.permanent, self._raft.disk_id)) != self._basis:
            self._basis = basis
            self.on_changed([*sorted(self.local), *sorted(machine.blobs.records), *sorted(self.damaged | self._unheld)])
        if now >= self._retry_at:
            self.on_changed(self._postponed)
            self._urgent.update({blob: None for blob in self._postponed if blob in self._unavailable})
            self._postponed = {}
            self._retry_at = inf
        for request in list(self._requests):
            if (outcome := self._find_outcome(request, now)) is not None:
                self._answer(request, outcome)
        if self._has_caught_up and self._dirty:
            self._compare()
        elif self._dirty and not self._is_reading and self._raft.leader is not None:
            self._is_reading = True
            self._replica.read(now + RETRY_S, self._on_read)
        self._start_transfers(now)

    def _on_read(self, index: int | None) -> None:
        self._has_caught_up = index is not None
        self._is_reading = False
        if self._has_caught_up:
            self.scrubber.start()
        self._retry_at = self._replica.now() + (0 if self._has_caught_up else RETRY_S)
        self._replica.ticker.request_tick_at(self._retry_at)

    def _compare(self) -> None:
        records = self._replica.machine.blobs.records
        disk = self._raft.disk_id
        member = self._raft.config.members.get(self._me)
        report: dict[BlobId, bool] = {}
        offline_blobs = cache(self.offline_blobs)
        for blob in list(islice(self._dirty, BATCH_BLOBS)):
            del self._dirty[blob]
            record = records.get(blob)
            is_local = blob in self.local
            self._track_loss(blob)
            if blob in self.damaged and (is_local or (record is None and blob not in offline_blobs())):
                self._forget_damage(blob)
            if record is None:
                if is_local and blob not in self._pins:
                    is_needed = self.backups > 0 or blob in self.transfers.active or blob in offline_blobs()
                    self._remove_later(blob, is_needed=is_needed or self._is_state_unconfirmed())
                continue
            self._unregistered.discard(blob)
            if not is_local and record.holders.get(self._me) == disk and blob not in self.damaged:
                self._record_damage(blob)  # The file disappeared while this peer was not running.
            if record.holders.get(self._me) != (disk if is_local else None) and blob not in self._reporting:
                report[blob] = is_local
            if not is_local and member is not None and (member.role != "nonvoter" or blob in self.damaged):
                (self._urgent if record.uploads else self._backlog)[blob] = None
        if report:
            self._reporting.update(report)
            self._propose(ReportBlobs(self._me, disk, report), report, partial(self._on_reported, report))
        if self._dirty:
            self._replica.ticker.request_tick()

    def _track_loss(self, blob: BlobId) -> None:
        if blob in self.local or not self.is_unheld(blob):
            self._unheld.discard(blob)
        elif blob not in self._unheld:
            self._unheld.add(blob)
            if blob in self._replica.machine.blobs.references:
                self.on_lost(blob)

    def _on_reported(self, blobs: Collection[BlobId], outcome: Outcome, _index: int) -> None:
        self._reporting.difference_update(blobs)
        self._has_caught_up &= isinstance(outcome, Done)  # The next report waits until the cluster answers again.

    def _remove_later(self, blob: BlobId, *, is_needed: bool) -> None:
        """Delete an unregistered file at the second comparison, which lets a lagging replica see its registration."""
        if is_needed or blob not in self._unregistered:
            self._unregistered.add(blob)
            self._postpone(blob)
        elif blob not in self._postponed:
            self._unregistered.discard(blob)
            self.local.discard(blob)
            self._jobs.run(blob, partial(self._files.remove, blob))

    def _start_transfers(self, now: float) -> None:
        records = self._replica.machine.blobs.records
        active = self.transfers.active
        connected = self._raft.connected_peers()
        self.transfers.step(now, connected)
        while len(active) < MAX_TRANSFERS and (queue := self._urgent or self._backlog):
            del queue[blob := next(iter(queue))]
            record = records.get(blob)
            if blob in self.local or blob in active or (record is None and blob not in self._pins):
                continue
            # Any peer may have a blob that was written without a quorum, or that this replica does not know yet.
            sources = [peer for peer in connected if record is None or peer in record.holders]
            # The leader's connections carry the log.
            self.transfers.start(blob, sorted(sources, key=lambda peer: peer == self._raft.leader))

    def _on_transfer_ended(self, blob: BlobId, is_copied: bool) -> None:
        self._replica.ticker.request_tick()
        if is_copied:
            self.local.add(blob)
            self.on_changed([blob])
            return
        record = self._replica.machine.blobs.records.get(blob)
        if blob in self._pins:
            self._unavailable.add(blob)
        if blob in self._pins or (record is not None and record.holders):
            self._postpone(blob)

    def wake_at(self) -> float:
        if not self._requests and not self.transfers.active:
            return self._retry_at
        return min(self._retry_at, self.transfers.wake_at(), *[request.deadline for request in self._requests])

    # --- membership

    def allows_voters(self, voters: Mapping[PeerId, str]) -> bool:
        """Return whether the leader may change to these voters, given with their disk IDs, without risking a blob."""
        now = self._replica.now()
        if now < self._voters_blocked_until or not self._raft.ready_to_serve:
            return False
        if self._raft.applied_index < max(self._raft.config.index, self._raft.first_of_term):
            return False  # This replica of the registry may lack blobs.
        if any(self._is_at_risk(record, voters) for record in self._replica.machine.blobs.records.values()):
            self._voters_blocked_until = now + VOTER_CHECK_S
            return False
        return True

    def _is_at_risk(self, record: BlobRecord, voters: Mapping[PeerId, str]) -> bool:
        config = self._raft.config
        holders = record.holders
        is_missing = any(holders.get(peer) != voters[peer] for peer in voters.keys() - config.voters.keys())
        if not is_missing and (config.voters.keys() - voters.keys()).isdisjoint(holders):
            return False
        if record.awaited:
            return False  # The upload will wait for a majority of the new voters.
        if record.id not in self.local and not any(map(self._raft.is_reachable, holders)):
            # Waiting produces another copy only if a voter returns. An operator must be able to remove that voter.
            return is_missing and record.count_copies(config.voters) > 0
        # A new voter need not have the newest blobs, or it could never catch up with a steady load.
        is_older = is_missing and record.index <= config.index
        return is_older or record.count_copies(voters) <= len(voters) - majority_of(voters)

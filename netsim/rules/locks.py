"""The rules for locks, semaphores, elections and token rings. A *ticket* is one holder or waiter of one lock."""

from collections import defaultdict
from collections.abc import Collection

from msgspec import Struct

from quorate.consensus.fsm.coordination import locks
from quorate.consensus.fsm.records import coordination
from quorate.consensus.fsm.records.coordination import Party, PrimitiveKey
from quorate.consensus.protocol import commands as c
from quorate.consensus.protocol.commands.entry import Expiry
from quorate.consensus.protocol.events import Event, LockEvent
from quorate.netsim.rules.leases import can_acquire, has_ended
from quorate.netsim.rules.model import Model
from quorate.netsim.rules.rule import Contract, Effects, Rejections, Rule, contract
from quorate.scheduling.model.effects import StagedRelease
from quorate.scheduling.model.task import attempt_owner_id


class Request(Struct, eq=False):
    command: c.Acquire
    number: int
    remaining: list[str]
    """The locks that it has yet to ask for."""
    tickets: list["Ticket"] = []

    @property
    def is_granted(self) -> bool:
        return not self.remaining and all(ticket.is_held for ticket in self.tickets)


class Ticket(Struct, eq=False):
    request: Request
    lock: "Lock"
    party: Party
    priority: int
    keys: list[str]
    data: bytes
    until: int
    """The end of its wait or of its hold time, or 0."""
    is_held: bool = False
    is_revoked: bool = False
    fence: int = 0
    number: int = 0


class Lock(Struct, eq=False):
    address: PrimitiveKey
    limit: int = 0
    tickets: list[Ticket] = []
    delayed_until: int = 0
    ring_position: int = 0

    @property
    def is_ring(self) -> bool:
        return self.address[0] == "ring"

    @property
    def holders(self) -> list[Ticket]:
        return [ticket for ticket in self.tickets if ticket.is_held]

    @property
    def waiters(self) -> list[Ticket]:
        return sorted([ticket for ticket in self.tickets if not ticket.is_held], key=lambda ticket: -ticket.priority)

    def fits(self, share: int) -> bool:
        shares = [share, *[ticket.request.command.share for ticket in self.holders]]
        return sum(each or self.limit for each in shares) <= self.limit


class Locks(Rule):
    """A lock goes to its first waiter as soon as it is free, and a holder loses it only for a documented reason."""

    guarantee = "guarantees 3 and 4, and E7"

    def __init__(self, model: Model) -> None:
        super().__init__(model)
        self._locks: dict[PrimitiveKey, Lock] = {}
        self._by_lease: defaultdict[str, list[Ticket]] = defaultdict(list)
        self._revoked: dict[int, Ticket] = {}
        self._expected: list[tuple[str, Ticket]] = []

    def _lock(self, kind: str, namespace: str, name: str) -> Lock:
        return self._locks.setdefault((kind, namespace, name), Lock((kind, namespace, name)))

    def _owned_by(self, party: Party) -> list[Ticket]:
        return [ticket for ticket in self._by_lease.get(party[0], ()) if ticket.party == party]

    def _find_own(self, command: c.Acquire, lock: Lock) -> Ticket | None:
        """Return the owner's ticket for a lock. Each request for a semaphore has its own."""
        own = [ticket for ticket in self._owned_by((command.lease, command.owner)) if ticket.lock is lock]
        return next((ticket for ticket in own if command.kind != "semaphore" or command.key in ticket.keys), None)

    def _is_delayed(self, lock: Lock) -> bool:
        """A delay that has passed lasts until housekeeping ends it, which no event shows."""
        record = self.model.machine.coordination.primitives.get(lock.address)
        return lock.delayed_until > self.model.elapsed or bool(lock.delayed_until and record and record.delayed_until)

    def _is_free(self, lock: Lock, share: int, priority: int) -> bool:
        is_first = all(priority > waiter.priority and not lock.is_ring for waiter in lock.waiters)
        return not self._is_delayed(lock) and (not lock.tickets or (is_first and lock.fits(share)))

    def _find_next(self, lock: Lock) -> Ticket | None:
        waiters = lock.waiters
        if lock.is_ring:
            waiters.sort(key=lambda waiter: waiter.priority >= lock.ring_position)
        can_hold = waiters and not self._is_delayed(lock) and lock.fits(waiters[0].request.command.share)
        return waiters[0] if can_hold else None

    def _waits_for(self, lock: Lock, party: Party, taken: Collection[Lock], path: tuple[Party, ...] = ()) -> bool:
        """Return whether a lock cannot become free before a party proceeds, which will also hold the locks `taken`."""
        holders = [ticket.party for ticket in lock.holders] + [party] * (lock in taken)
        are_stuck = [
            holder == party
            or any(
                holder not in path
                and not ticket.is_held
                and self._waits_for(ticket.lock, party, taken, (*path, holder))
                for ticket in self._owned_by(holder)
            )
            for holder in holders
        ]
        return any(are_stuck) and (lock.address[0] != "semaphore" or all(are_stuck))

    @contract(c.Acquire)
    def acquire(self, command: c.Acquire) -> Contract:
        model, party = self.model, (command.lease, command.owner)
        wanted = [self._lock(command.kind, command.namespace, name) for name in command.names]
        known = self._find_own(command, wanted[0])
        if not can_acquire(model, command.lease):
            yield {"no_session.client": True}
        if known is None:
            held = [ticket.lock for ticket in self._owned_by(party) if ticket.is_held and not ticket.lock.is_ring]
            inherited = [waiter.priority for lock in held for waiter in lock.waiters if command.kind != "ring"]
            priority = max([command.priority, *inherited])
            done = yield self._reject_new(command, wanted, priority)
            request = Request(command, int(done.value[0]), list(command.names))
            self._enqueue(request, priority, command.wait_ms and model.elapsed + command.wait_ms, command.limit)
        else:
            request = known.request
            is_first_key, is_same = command.key == known.keys[0], self._is_same(command, request)
            waiting = request.number if is_first_key and is_same and not request.is_granted else 0
            self.require(model.machine.coordination.waiting_request(command) == waiting, "a retry is not recognized")
            if command.key in known.keys:
                done = yield {"not_held.revoked": known.is_revoked, "key_reused": is_first_key and not is_same}
            else:
                done = yield self._reject_reentry(command, known)
                known.keys.append(command.key)
        yield None
        fences = [ticket.fence for ticket in request.tickets if request.is_granted]
        is_right = done.value == [str(each) for each in (request.number, *fences)]
        self.require(is_right, "the lock request {} must return the fencing tokens {}", request.number, fences)

    def _is_same(self, command: c.Acquire, request: Request) -> bool:
        names = (*[ticket.lock.address[2] for ticket in request.tickets], *request.remaining)
        return (command.names, command.share) == (names, request.command.share)

    def _reject_reentry(self, command: c.Acquire, ticket: Ticket) -> Rejections:
        request, first = ticket.request, ticket.request.command
        is_single = request.tickets == [ticket] and command.names == first.names[:1]
        return {
            "not_held.revoked": ticket.is_revoked,
            "request_pending": not (is_single and request.is_granted) or first.hold_ms > 0,
            "cannot_upgrade": first.share not in (0, command.share),
            "reentrancy_limit": len(ticket.keys) >= locks.MAX_REENTRANCY,
        }

    def _reject_new(self, command: c.Acquire, wanted: list[Lock], priority: int) -> Rejections:
        model, queries, number = self.model, self.model.machine.coordination, len(wanted)
        busy = [lock for lock in wanted if not self._is_free(lock, command.share, priority)]
        taken = wanted[: wanted.index(busy[0])] if busy else []
        return {
            "malformed.duplicate_names": len(set(wanted)) < number,
            "malformed.hold_limit": command.hold_ms > 0 and number > 1,
            "too_many_held": "." in command.lease
            and model.lease_requests[command.lease] + number > coordination.MAX_PER_ATTEMPT,
            "too_many_locks": len(queries.primitives) + number > locks.MAX_PRIMITIVES
            or len(queries.tickets) >= locks.MAX_TICKETS,
            "too_many_bytes": model.store.live_bytes + len(command.data) * number > model.store.bounds.live_bytes,
            "already_held": any(self._find_own(command, lock) for lock in wanted),
            "limit_mismatch": any(lock.tickets and lock.limit != command.limit for lock in wanted),
            "too_many_permits": command.share > command.limit,
            "held": not command.wait_ms and any(lock.holders for lock in busy),
            "held.delayed": not command.wait_ms and not all(lock.holders for lock in busy),
            "too_many_waiting": any(len(lock.waiters) >= locks.MAX_WAITING for lock in wanted),
            "deadlock": bool(busy) and self._waits_for(busy[0], (command.lease, command.owner), taken),
        }

    def _enqueue(self, request: Request, priority: int, until: int, limit: int) -> None:
        """Ask for the next lock of a request."""
        command = request.command
        lock = self._lock(command.kind, command.namespace, request.remaining.pop(0))
        lock.limit = lock.limit if lock.tickets else limit
        party = command.lease, command.owner
        ticket = Ticket(request, lock, party, priority, [command.key], command.data, until)
        for tickets in (request.tickets, lock.tickets, self._by_lease[command.lease]):
            tickets.append(ticket)
        self.model.lease_requests[command.lease] += 1
        if self._find_next(lock) is ticket:
            self._grant(ticket)
        elif not lock.is_ring:
            self._pass_on_priority(lock, priority)

    def _pass_on_priority(self, lock: Lock, priority: int) -> None:
        for ticket in [ticket for holder in lock.holders for ticket in self._owned_by(holder.party)]:
            if not (ticket.is_held or ticket.lock.is_ring) and ticket.priority < priority:
                ticket.priority = priority
                self._pass_on_priority(ticket.lock, priority)

    def _grant(self, ticket: Ticket) -> None:
        request, command, wait_until = ticket.request, ticket.request.command, ticket.until
        ticket.is_held, ticket.until = True, command.hold_ms and self.model.elapsed + command.hold_ms
        ticket.lock.ring_position = ticket.priority
        self._expected.append(("granted", ticket))
        if not request.remaining:
            return
        following = self._lock(command.kind, command.namespace, request.remaining[0])
        if self._find_own(command, following):
            self._remove(ticket, "abandoned")
        elif self._is_free(following, command.share, ticket.priority) or not self._waits_for(
            following, ticket.party, ()
        ):
            self._enqueue(request, ticket.priority, wait_until, ticket.lock.limit)
        else:
            self._remove(ticket, "deadlock")

    def _remove(self, ticket: Ticket, kind: str) -> None:
        """Remove a ticket. A request that is not fully granted loses all of its tickets."""
        request, command = ticket.request, ticket.request.command
        others = [each for each in request.tickets if each is not ticket and not request.is_granted]
        for each in (ticket, *others):
            reason = "released" if each is not ticket and each.is_held else kind
            self._expected.append(("broken" if each.is_revoked and reason == "released" else reason, each))
            for tickets in (request.tickets, each.lock.tickets, self._by_lease[command.lease]):
                tickets.remove(each)
            self._revoked.pop(each.number, None)
            self.model.lease_requests[command.lease] -= 1
            if each.is_held and command.delay_ms and reason == "lost":
                each.lock.delayed_until = max(each.lock.delayed_until, self.model.elapsed + command.delay_ms)

    def _give_up(self, ticket: Ticket, key: str = "") -> bool:
        """Undo one acquisition, or all of them. Return whether that removes the ticket."""
        if ticket not in ticket.lock.tickets:
            return False
        if key and ticket.keys != [key]:
            ticket.keys = [each for each in ticket.keys if each != key]
            return False
        self._remove(ticket, "released" if ticket.is_held else "abandoned")
        return True

    def _find_holder(self, command: c.Release | c.Proclaim | StagedRelease, lease: str) -> Ticket | None:
        holders = self._lock(command.kind, command.namespace, command.name).holders
        return next((each for each in holders if (each.fence, each.party[0]) == (command.fence, lease)), None)

    @contract(c.Release, c.Proclaim)
    def release_or_proclaim(self, command: c.Release | c.Proclaim) -> Contract:
        store, ticket = self.model.store, self._find_holder(command, command.lease)
        if ticket is None or ticket.party[1] != command.owner:
            yield {"not_held.owner": True}
        elif isinstance(command, c.Release):
            yield {}
            self._give_up(ticket, command.key)
        else:
            is_full = store.live_bytes + len(command.data) - len(ticket.data) > store.bounds.live_bytes
            yield {"not_held.revoked": ticket.is_revoked, "too_many_bytes": is_full}
            ticket.data = command.data
            self._expected.append(("proclaimed", ticket))

    @contract(c.Withdraw)
    def withdraw(self, command: c.Withdraw) -> Contract:
        done = yield {}
        named = [
            ticket
            for name in command.names
            for ticket in self._owned_by((command.lease, command.owner))
            if ticket.lock.address == (command.kind, command.namespace, name) and command.key in ("", *ticket.keys)
        ]
        removed = sum(self._give_up(ticket, command.key) for ticket in named)
        self.require(len(done.value) == removed, "a withdrawal must report {} tickets", removed)

    @contract(c.ForceRelease)
    def revoke(self, command: c.ForceRelease) -> Contract:
        model, lock = self.model, self._lock(command.kind, command.namespace, command.name)
        holders = [ticket for ticket in lock.holders if command.fence in (0, ticket.fence)][: locks.MAX_REVOKED]
        done = yield {"not_held.fence" if command.fence else "not_held.lock": not holders}
        audit = model.machine.coordination.primitives[lock.address].broken
        is_reported = done.value == [str(ticket.fence) for ticket in holders]
        self.require(is_reported and audit and audit.fence == holders[-1].fence, "a revocation is not recorded")
        for ticket in holders:
            if command.is_immediate or not ticket.request.is_granted:
                self._remove(ticket, "broken")
                continue
            ticket.is_revoked, self._revoked[ticket.number] = True, ticket
            is_timed = "." in ticket.party[0] or ticket.party[0] in model.store.output.changed_clients
            self.require(is_timed, "the leader misses the revocation of {}", lock.address)

    @contract(Expiry)
    def expire_revoked(self, expiry: Expiry) -> Contract:
        yield {}
        for number in expiry.revoked:
            if number in self._revoked:
                self._give_up(self._revoked[number])

    @contract(Effects)
    def release_with_result(self, effects: Effects) -> Contract:
        lease = attempt_owner_id(effects.task.id, effects.task.fence)
        tickets = [self._find_holder(op, lease) for op in effects.ops if isinstance(op, StagedRelease)]
        yield {"not_held.owner": not all(tickets)}
        for ticket in filter(None, tickets):
            self._give_up(ticket)

    @contract(c.Finish, c.ReportStop)
    def end_attempt(self, command: c.Finish | c.ReportStop) -> Contract:
        tickets = self._by_lease.get(attempt_owner_id(command.task, command.fence))
        if tickets and (
            command.has_stopped if isinstance(command, c.ReportStop) else not command.is_running or command.ops[1:]
        ):
            yield {}
            while tickets:
                self._remove(tickets[0], "released")

    def _find_due(self, ticket: Ticket) -> str:
        """Return the event that a ticket must have without a further command, or ""."""
        model, lease = self.model, ticket.party[0]
        if has_ended(model, lease):
            return "released" if lease in model.clients and model.clients[lease].state == "closed" else "lost"
        if 0 < ticket.until <= model.elapsed:
            return "overdue" if ticket.is_held else "abandoned"
        return "granted" if not ticket.is_held and self._find_next(ticket.lock) is ticket else ""

    def on_event(self, event: Event) -> None:
        if not isinstance(event, LockEvent):
            return
        model, lock = self.model, self._lock(event.primitive, event.namespace, event.name)
        ticket = next((ticket for ticket in lock.tickets if ticket.request.number == event.request), None)
        if ticket is not None and not self._expected:
            may_finish = model.is_reconciling and "." in event.lease and can_acquire(model, event.lease)
            kind = "released" if may_finish and event.kind in ("released", "broken") else self._find_due(ticket)
            if kind == "granted":
                self._grant(ticket)
            elif kind:
                self._remove(ticket, kind)
        self.require(self._expected, "the lock {} was {} without a cause", lock.address, event.kind)
        kind, ticket = self._expected.pop(0)
        if kind == "granted":
            self.require(event.fence > model.last_fence, "the fencing token {} is not the highest", event.fence)
            ticket.fence, ticket.number, model.last_fence = event.fence, event.number, event.fence
            is_last = event.name == ticket.request.command.names[-1]
            self.require(event.last == is_last, "the lock request {} has the wrong last lock", event.request)
        actual = event.kind, event.request, lock.address, event.fence, event.data
        expected = kind, ticket.request.number, ticket.lock.address, ticket.fence, ticket.data
        self.require(actual == expected, "the event of a lock is {} instead of {}", actual, expected)

    def after_step(self) -> None:
        if self._expected:
            kind, ticket = self._expected[0]
            raise self.violation(f"the lock {ticket.lock.address} lacks the event {kind!r}")

    def when_settled(self) -> None:
        queries = self.model.machine.coordination
        if not (self._locks and self.is_turn(len(queries.tickets))):
            return
        for address, lock in self._locks.items():
            self.require(not any(map(self._find_due, lock.tickets)), "a holder or waiter of {} is overdue", address)
            self.require(self._is_delayed(lock) == (lock.delayed_until > self.model.elapsed), "a lock stays delayed")
            records = queries.holders(address) + queries.waiting(address, queries.waiting_count(address))
            actual = [(each.first, each.keys, each.data, each.is_revoked, queries.ahead_of(each)) for each in records]
            places = [(each, 0) for each in lock.holders] + [(each, ahead) for ahead, each in enumerate(lock.waiters)]
            expected = [(each.request.number, each.keys, each.data, each.is_revoked, ahead) for each, ahead in places]
            self.require(actual == expected, "the lock {} has the tickets {} instead of {}", address, actual, expected)
        for lease, tickets in self._by_lease.items():
            actual_counts = queries.ticket_count_of(lease), len(queries.revoked_from(lease))
            is_right = actual_counts == (len(tickets), sum(ticket.is_revoked for ticket in tickets))
            self.require(is_right and len(queries.held_by(lease, 1 << 30)) == len(tickets), "{} has other locks", lease)
        self._check_listing(*next(reversed(self._locks)))
        self._locks = {address: lock for address, lock in self._locks.items() if lock.tickets or self._is_delayed(lock)}
        self._by_lease = defaultdict(list, {lease: tickets for lease, tickets in self._by_lease.items() if tickets})

    def _check_listing(self, kind: str, namespace: str, prefix: str) -> None:
        used = sorted(address for address, lock in self._locks.items() if lock.tickets and address[0] == kind)
        for scope in (namespace, None):
            expected = [each for each in used if scope in (None, each[1]) and each[2].startswith(prefix)]
            actual = list(self.model.machine.coordination.addresses(kind, scope, prefix, ("", "")))
            self.require(actual == expected, "the listing of locks has {} instead of {}", actual, expected)

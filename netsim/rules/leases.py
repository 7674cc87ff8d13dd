"""The rules for client sessions and recoveries. A *lease* is a client session, or `<task>.<fence>` for an attempt."""

from quorate.consensus.fsm import recovery
from quorate.consensus.fsm.coordination import sessions
from quorate.consensus.fsm.store.ownership import is_replaced
from quorate.consensus.protocol import commands as c
from quorate.consensus.protocol.commands.entry import Expiry, RecoveryEntry, SessionRef
from quorate.consensus.protocol.events import ClientSessionEvent, Event
from quorate.netsim.rules.model import Client, Model
from quorate.netsim.rules.rule import Contract, Rule, contract
from quorate.scheduling.model.published import VersionedValue
from quorate.scheduling.model.runtime import EMPTY_RUNTIME
from quorate.scheduling.model.types import TaskId


def can_acquire(model: Model, lease: str) -> bool:
    task, _, fence = lease.partition(".")
    if client := model.clients.get(lease):
        return client.state == "live" and not client.predates_recovery
    attempt = model.running.get(TaskId(task))
    return attempt is not None and str(attempt.fence) == fence


def has_ended(model: Model, lease: str) -> bool:
    """Return whether a lease must lose what it owns. A revoked attempt keeps it until its handler has stopped."""
    task, _, fence = lease.partition(".")
    if client := model.clients.get(lease):
        return client.state != "live"
    attempts = model.running.get(TaskId(task)), model.stopping.get(TaskId(task))
    return not any(attempt and str(attempt.fence) == fence for attempt in attempts)


class ClientSessions(Rule):
    """A session ends only by its client or by a current decision of the leader, and keeps its ID while it owns data."""

    guarantee = "guarantee 4"

    def __init__(self, model: Model) -> None:
        super().__init__(model)
        self._expected: list[tuple[str, str]] = []

    def _owns_anything(self, name: str) -> bool:
        return self.model.lease_requests[name] + self.model.lease_values[name] > 0

    def _find(self, name: str) -> Client | None:
        client = self.model.clients.get(name)
        return client if client and (client.state == "live" or self._owns_anything(name)) else None

    def _store(self, name: str, client: Client) -> None:
        self.model.clients[name] = client
        self.require(name in self.model.store.output.changed_clients, "the leader misses a change of session {}", name)

    @contract(c.OpenClientSession)
    def open(self, command: c.OpenClientSession) -> Contract:
        model, known = self.model, self._find(command.id)
        is_full = len(model.machine.coordination.sessions) >= sessions.MAX_CLIENT_SESSIONS
        yield {
            "session_closing": known is not None and not can_acquire(model, command.id),
            "too_many_sessions.client": known is None and is_full,
        }
        self._expected += [] if known else [("opened", command.id)]
        ttl_ms = max(command.ttl_ms, known.ttl_ms if known and self._owns_anything(command.id) else 0)
        self._store(command.id, Client(model.store.now.index, ttl_ms))

    @contract(c.RenewClientSessions)
    def renew(self, command: c.RenewClientSessions) -> Contract:
        model = self.model
        yield {}
        for name in command.ids:
            if can_acquire(model, name) and not is_replaced(model.store):
                self._store(name, Client(model.store.now.index, model.clients[name].ttl_ms))

    @contract(c.CloseClientSession)
    def close(self, command: c.CloseClientSession) -> Contract:
        yield {}
        if not has_ended(self.model, command.id) and not (command.only_idle and self._owns_anything(command.id)):
            self._end(command.id, "closed")

    def _end(self, name: str, state: str) -> None:
        self._store(name, self.model.clients[name]._replace(state=state))
        self._expected.append((state, name))

    def _is_current(self, reference: SessionRef) -> bool:
        client = self.model.clients.get(reference.id)
        return client is not None and (client.state, client.opened_index) == ("live", reference.opened_index)

    @contract(Expiry)
    def expire(self, expiry: Expiry) -> Contract:
        yield {}
        for reference in filter(self._is_current, expiry.clients):
            self._end(reference.id, "expired")
        for silence in [silence for silence in expiry.silent if self._is_current(silence.session)]:
            name = silence.session.id
            self._store(name, self.model.clients[name]._replace(silent_at=self.model.elapsed, left_ms=silence.left_ms))

    def on_event(self, event: Event) -> None:
        if isinstance(event, ClientSessionEvent):
            is_expected = self._expected and self._expected.pop(0) == (event.kind, event.session)
            self.require(is_expected, "the client session {} was {} without a cause", event.session, event.kind)

    def after_step(self) -> None:
        self.require(not self._expected, "the events {} of client sessions are missing", self._expected)

    def when_settled(self) -> None:
        model, queries = self.model, self.model.machine.coordination
        if not self.is_turn(len(model.clients)):
            return
        model.clients = {name: client for name, client in model.clients.items() if client.state == "live"}
        self.require(model.clients.keys() == queries.sessions.keys(), "the client sessions must be {}", model.clients)
        for name, client in model.clients.items():
            record = queries.sessions[name]
            shown = Client(record.opened_index, record.ttl_ms, record.state, record.silent_at, record.left_ms)
            self.require(shown == client._replace(predates_recovery=False), "session {} must be {}", name, client)
            is_silent = client.silent_at is not None and can_acquire(model, name) and not is_replaced(model.store)
            self.require(queries.is_silent(name) == is_silent, "session {} is renewed in the wrong way", name)


class Recovery(Rule):
    """A recovered cluster continues above all tokens and versions that the old one can have issued."""

    guarantee = "guarantees 3 and 15"

    def __init__(self, model: Model) -> None:
        super().__init__(model)
        self._published_floor = 0

    @contract(RecoveryEntry)
    def recover(self, entry: RecoveryEntry) -> Contract:
        model, now = self.model, self.model.store.now
        yield {}
        floor = recovery.token_floor(max(entry.wall_ms, model.store.wall_ms))
        ceiling = recovery.token_floor(recovery.LATEST_MS)
        model.last_fence, model.last_version = (
            floor if floor > last else max(last, min(last + recovery.FALLBACK_JUMP, ceiling))
            for last in (model.last_fence, model.last_version)
        )
        has_jumped = now.fence >= model.last_fence and now.version >= model.last_version
        self.require(has_jumped, "a recovery has not raised the fencing tokens and the versions")
        model.clients = {name: client._replace(predates_recovery=True) for name, client in model.clients.items()}
        self._published_floor = model.last_version // recovery.TOKENS_PER_MS
        for task in model.live:
            self._check_published(task, {})

    @contract(c.AppendJournal)
    def publish(self, command: c.AppendJournal) -> Contract:
        if self._published_floor and command.status.published:
            before = self._read_published(command.task)
            yield {}
            self._check_published(command.task, before)

    def _read_published(self, task: TaskId) -> dict[str, VersionedValue]:
        record = self.model.machine.tasks.get(task)
        return dict(((record and record.runtime) or EMPTY_RUNTIME).published or {})

    def _check_published(self, task: TaskId, before: dict[str, VersionedValue]) -> None:
        for name, each in self._read_published(task).items():
            is_new = each.version > self._published_floor or (name in before and before[name].version == each.version)
            self.require(is_new, "the value {} of workflow {} has a version of the old cluster", name, task)

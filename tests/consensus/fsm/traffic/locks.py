"""Generates random valid and invalid commands for client sessions and locks."""

from random import Random

import msgspec

from quorate.consensus.fsm import StateMachine
from quorate.consensus.fsm.records.coordination import LockTicket, attempt_lease
from quorate.consensus.protocol.commands import (
    Acquire,
    ChangeValue,
    CloseClientSession,
    Command,
    ForceRelease,
    IdempotentCommand,
    OpenClientSession,
    Proclaim,
    Release,
    RenewClientSessions,
    Withdraw,
)
from quorate.consensus.protocol.commands.coordination import UNLIMITED
from quorate.scheduling.model.effects import IncrementValue, PutValue
from quorate.scheduling.model.task import State
from tests.consensus.fsm.traffic.barriers import barrier_command

encode = msgspec.msgpack.encode
CLIENTS = ("c1", "c2", "c3", "c4")
NAMES = ("door", "gate", "lid")


def coordination_command(rng: Random, machine: StateMachine) -> Command:
    kind = rng.choice("bbbbeaaaaaaarrrrrwpxgggggvvtt")
    client = rng.choice(CLIENTS)
    if kind == "b":
        ttl_ms = rng.choice((1_000, 5_000, 60_000))
        is_renewal = ttl_ms == 5_000 and client in machine.coordination.sessions
        return RenewClientSessions((client,)) if is_renewal else OpenClientSession(client, ttl_ms)
    if kind == "e":
        return CloseClientSession(client)
    if kind == "t":
        return _take_token(rng, _lease(rng, machine, client))
    if kind == "g":
        return barrier_command(rng, _lease(rng, machine, client))
    if kind == "v":
        return _value(rng, client, machine.index)
    if kind == "a":
        return _acquire(rng, _lease(rng, machine, client))
    tickets = sorted(machine._store.locks.tickets.records.items())
    if not tickets:
        return OpenClientSession(client, 5_000)
    ticket = rng.choice(tickets)[1]
    return _ticket_command(rng, kind, ticket)


def _lease(rng: Random, machine: StateMachine, client: str) -> str:
    running = sorted(task.id for task in machine.tasks.values() if task.state is State.RUNNING)
    if running and rng.random() < 0.3:
        return attempt_lease(machine.tasks[rng.choice(running)])
    return client


def _acquire(rng: Random, lease: str) -> Acquire:
    is_semaphore = rng.random() < 0.3
    share = rng.choice((0, 1)) if not is_semaphore else rng.choice((1, 1, 2, 3))
    return Acquire(
        "semaphore" if is_semaphore else "lock",
        "default",
        tuple(sorted(rng.sample(NAMES, rng.choice((1, 1, 1, 2, 3))))),
        lease,
        rng.choice(("", "thread")),
        rng.choice("klm"),
        share,
        3 if is_semaphore else UNLIMITED,
        rng.choice((0, 0, 5)),
        rng.choice((0, 300, 60_000, 60_000)),
        rng.choice((0, 0, 700)),
        rng.choice((b"", b"{}")),
    )


def _take_token(rng: Random, lease: str) -> Acquire:
    wait_ms, hold_ms = rng.choice((0, 300, 60_000)), rng.choice((200, 5_000))
    priority = rng.choice((0, 5, -5))
    return Acquire(
        "ring", "default", ("round",), lease, "", rng.choice("kl"), 0, UNLIMITED, priority, wait_ms, hold_ms=hold_ms
    )


def _value(rng: Random, client: str, index: int) -> Command:
    """Return a random command that affects an expiring key, a session-owned key or a counter."""
    key = f"e{rng.randrange(4)}"
    if rng.random() < 0.3:
        command = ChangeValue(IncrementValue("default", key, rng.choice((1, -3))), "ann")
        return IdempotentCommand(rng.choice("pqrs"), encode(command), lookup_index=index)
    ttl_ms, session = rng.choice(((0, client), (400, ""), (5_000, client)))
    return ChangeValue(PutValue("default", key, b"7", None, ttl_ms, session), "ann")


def _ticket_command(rng: Random, kind: str, ticket: LockTicket) -> Command:
    """Return a command for an existing lock holder or waiter, usually with the correct fencing token."""
    fence = ticket.fence - (rng.random() < 0.1 and ticket.fence > 0)
    address = (ticket.kind, ticket.namespace, ticket.name)
    if kind == "w":
        return Withdraw(ticket.kind, ticket.namespace, (ticket.name,), ticket.lease, ticket.owner, ticket.keys[0])  # type: ignore[arg-type]
    if kind == "p":
        return Proclaim(*address, ticket.lease, ticket.owner, fence, b'"here"')  # type: ignore[arg-type]
    if kind == "x":
        return ForceRelease(*address, fence, "stuck", "ann", ticket.number % 2 == 0)  # type: ignore[arg-type]
    return Release(*address, ticket.lease, ticket.owner, fence, rng.choice(("", ticket.keys[0])))  # type: ignore[arg-type]

"""Random clients with locks and at barriers, right and wrong ones, for `traffic.py`."""

from random import Random

import msgspec

from quorate.consensus.fsm import StateMachine
from quorate.consensus.fsm.records.locks import LockTicket, attempt_lease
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
    ReservePermits,
    Withdraw,
)
from quorate.consensus.protocol.commands.coordination import UNLIMITED
from quorate.scheduling.model.effects import IncrementValue, PutValue
from quorate.scheduling.model.task import State
from tests.consensus.fsm.traffic.barriers import barrier_command

encode = msgspec.msgpack.encode
CLIENTS = ("c1", "c2", "c3", "c4")
NAMES = ("door", "gate", "lid")


def coordination_command(chance: Random, machine: StateMachine) -> Command:
    kind = chance.choice("bbkkeaaaaaaarrrrrwpxgggggvvtt")
    client = chance.choice(CLIENTS)
    if kind == "b":
        return OpenClientSession(client, chance.choice((1_000, 5_000, 60_000)))
    if kind == "k":
        return RenewClientSessions(tuple(chance.sample(CLIENTS, 3)))
    if kind == "e":
        return CloseClientSession(client)
    if kind == "t":
        return _take_token(chance, _lease(chance, machine, client))
    if kind == "g":
        return barrier_command(chance, _lease(chance, machine, client))
    if kind == "v":
        return _value(chance, client)
    if kind == "a":
        return _acquire(chance, _lease(chance, machine, client))
    places = sorted(machine._store.tickets.records.items())
    if not places:
        return OpenClientSession(client, 5_000)
    place = chance.choice(places)[1]
    return _ticket_command(chance, kind, place)


def _lease(chance: Random, machine: StateMachine, client: str) -> str:
    running = sorted(task.id for task in machine.tasks.values() if task.state is State.RUNNING)
    if running and chance.random() < 0.3:
        return attempt_lease(machine.tasks[chance.choice(running)])
    return client


def _acquire(chance: Random, life: str) -> Acquire:
    is_semaphore = chance.random() < 0.3
    share = chance.choice((0, 1)) if not is_semaphore else chance.choice((1, 1, 2, 3))
    return Acquire(
        "semaphore" if is_semaphore else "lock",
        "default",
        tuple(sorted(chance.sample(NAMES, chance.choice((1, 1, 1, 2, 3))))),
        life,
        chance.choice(("", "thread")),
        chance.choice("klm"),
        share,
        3 if is_semaphore else UNLIMITED,
        chance.choice((0, 0, 5)),
        chance.choice((0, 300, 60_000, 60_000)),
        chance.choice((0, 0, 700)),
        chance.choice((b"", b"{}")),
    )


def _take_token(chance: Random, life: str) -> Acquire:
    wait_ms, hold_ms = chance.choice((0, 300, 60_000)), chance.choice((200, 5_000))
    priority = chance.choice((0, 5, -5))
    return Acquire(
        "ring", "default", ("round",), life, "", chance.choice("kl"), 0, UNLIMITED, priority, wait_ms, hold_ms=hold_ms
    )


def _value(chance: Random, client: str) -> Command:
    """One that goes by itself, with its session, or counts."""
    key = f"e{chance.randrange(4)}"
    if chance.random() < 0.2:
        return ReservePermits("default", key, chance.choice((1, 2)), 3, 1_000, 3, chance.choice((0, 900)))
    if chance.random() < 0.3:
        command = ChangeValue(IncrementValue("default", key, chance.choice((1, -3))), "ann")
        return IdempotentCommand(chance.choice("pqrs"), encode(command))
    ttl_ms, session = chance.choice(((0, client), (400, ""), (5_000, client)))
    return ChangeValue(PutValue("default", key, b"7", None, ttl_ms, session, chance.choice((0, 2))), "ann")


def _ticket_command(chance: Random, kind: str, place: LockTicket) -> Command:
    """One that is there, mostly by whom it belongs to."""
    fence = place.fence - (chance.random() < 0.1 and place.fence > 0)
    at = (place.kind, place.namespace, place.name)
    if kind == "w":
        return Withdraw(place.kind, place.namespace, (place.name,), place.lease, place.owner, place.keys[0])  # type: ignore[arg-type]  # the kind came from a command
    if kind == "p":
        return Proclaim(*at, place.lease, place.owner, fence, b'"here"')  # type: ignore[arg-type]
    if kind == "x":
        return ForceRelease(*at, fence, "stuck", "ann")  # type: ignore[arg-type]
    return Release(*at, place.lease, place.owner, fence, chance.choice(("", place.keys[0])))  # type: ignore[arg-type]

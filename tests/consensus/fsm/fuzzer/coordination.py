"""The actions of clients and handlers on sessions, locks, barriers, votes and keys."""

from typing import Any

from msgspec.structs import asdict, replace

from quorate.consensus.fsm.records.coordination import LockTicket
from quorate.consensus.protocol import commands as c
from quorate.consensus.protocol.commands.coordination import UNLIMITED, Voter
from quorate.consensus.protocol.commands.entry import Expiry, SessionRef, Silence
from quorate.scheduling.model import effects
from quorate.scheduling.model.task import State, TaskId, attempt_owner_id
from tests.consensus.fsm.fuzzer import tasks
from tests.consensus.fsm.fuzzer.fuzzer import Fuzzer, action

LOCKS, BARRIERS, VALUES = 0.35, 0.25, 0.25
"""The shares of the seeds."""
CLIENTS = "xyz"


def _pick_lease(fuzzer: Fuzzer) -> str:
    machine = fuzzer.machine
    attempts = [(task.id, task.fence) for task in machine.tasks.values() if task.state is State.RUNNING]
    attempts += [(each.task, each.fence) for each in machine.stopping.values()]
    if attempts and fuzzer.maybe("attempt leases", 0.7, 1.3):
        task, fence = fuzzer.rng.choice(attempts)
        return attempt_owner_id(task, fence - (fuzzer.rng.random() < 0.05))
    name = fuzzer.rng.choice(CLIENTS)
    if name not in machine.coordination.sessions and fuzzer.rng.random() < 0.9:
        fuzzer.propose(c.OpenClientSession(name, 5_000))
    return name


def _manage_session(fuzzer: Fuzzer) -> None:
    rng, name, expiry = fuzzer.rng, fuzzer.rng.choice(CLIENTS), fuzzer.entry.expiry or Expiry()
    session = fuzzer.machine.coordination.sessions.get(name)
    reference = SessionRef(name, session.opened_index - (rng.random() < 0.2) if session else 0)
    match rng.choice("orcceees"):
        case "o":
            fuzzer.propose(c.OpenClientSession(name, rng.choice((1_000, 9_000))))
        case "r":
            fuzzer.propose(c.RenewClientSessions(tuple(CLIENTS)))
        case "c":
            fuzzer.propose(c.CloseClientSession(name, only_idle=rng.random() < 0.4))
        case "e":
            fuzzer.entry.expiry = replace(expiry, clients=(reference,))
        case _:
            fuzzer.entry.expiry = replace(expiry, silent=(Silence(reference, 700),))
    if rng.random() < 0.25:  # These commands arrive before housekeeping has released what the session owns.
        fuzzer.propose(rng.choice((c.OpenClientSession(name, 1_000), c.RenewClientSessions((name,)))))


def _new_request(fuzzer: Fuzzer) -> c.Acquire:
    rng, maybe = fuzzer.rng, fuzzer.maybe
    kinds = fuzzer.choose(
        "locks", ("lock", "lock", "lock", "semaphore", "ring", "lock semaphore ring", "lock election")
    )
    kind: Any = rng.choice(kinds.split())
    names = ("door", "door2", "gate")[: fuzzer.choose("lock names", (1, 2, 3, 3))]
    count = rng.randint(1, len(names)) if maybe("several locks", 0.6, 1.3) else 1
    limit = rng.choice((2, 2, 2, 2, 2, 3)) if kind == "semaphore" else UNLIMITED
    return c.Acquire(
        kind,
        tasks.pick_namespace(fuzzer),
        tuple(rng.sample(names, count)) * (2 if rng.random() < 0.02 else 1),
        _pick_lease(fuzzer),
        "thread" * maybe("owners"),
        rng.choice("klm"),
        rng.choice((1, 1, 1, 2, 3)) if kind == "semaphore" else int(maybe("shared locks", 0.6)),
        limit,
        priority=rng.choice((-5, 0, 5, 9)) * (kind == "ring" or maybe("lock priorities", 0.8, 1.3)),
        wait_ms=rng.choice((0, 600, 60_000, 60_000, 60_000)),
        delay_ms=rng.choice((300, 1_500)) * maybe("lock delays", 0.7),
        data=b"1" * rng.choice((1, 400)) * maybe("lock data"),
        hold_ms=800 * maybe("hold limits", 0.3, 0.7),
    )


def _use_ticket(fuzzer: Fuzzer, ticket: LockTicket) -> None:
    rng, kind = fuzzer.rng, fuzzer.rng.choice("aaarrrrwwpffe")
    key = rng.choice(("", *ticket.keys, "other"))
    fence = rng.choice((ticket.fence,) * 8 + (0, ticket.fence + 1))
    party = ticket.party if rng.random() < 0.9 else (rng.choice((ticket.lease, "x")), rng.choice(("", "thread")))
    address: Any = ticket.address
    names = (ticket.name, *ticket.remaining * rng.randrange(2))
    if kind == "a":
        limit = fuzzer.machine.coordination.primitives[address].limit
        share = rng.choice((ticket.share, ticket.share, 0, 1))
        fuzzer.propose(
            c.Acquire(address[0], ticket.namespace, names, *party, key or "more", share, limit, wait_ms=9_000)
        )
    elif kind == "r":
        fuzzer.propose(c.Release(address[0], ticket.namespace, ticket.name, *party, fence, key))
    elif kind == "w":
        fuzzer.propose(c.Withdraw(address[0], ticket.namespace, names, *party, key))
    elif kind == "p":
        fuzzer.propose(
            c.Proclaim(address[0], ticket.namespace, ticket.name, *party, fence, b"2" * rng.choice((1, 700)))
        )
    elif kind == "f" and fuzzer.has("revocation", 1.3):
        fence = rng.choice((0, fence))
        fuzzer.propose(c.ForceRelease(address[0], ticket.namespace, ticket.name, fence, "", "", rng.random() < 0.3))
    else:
        numbers = tuple(number for number in fuzzer.machine.coordination.tickets if rng.random() < 0.5)
        fuzzer.entry.expiry = replace(fuzzer.entry.expiry or Expiry(), revoked=numbers)


@action(LOCKS, 16)
def use_locks(fuzzer: Fuzzer) -> None:
    for _ in range(fuzzer.rng.choice((1, 2))):
        tickets, draw = list(fuzzer.machine.coordination.tickets.values()), fuzzer.rng.random()
        if draw < 0.1:
            _manage_session(fuzzer)
        elif draw < 0.1 + len(tickets) / 10 and tickets:
            _use_ticket(fuzzer, fuzzer.rng.choice(tickets))
        else:
            fuzzer.propose(_new_request(fuzzer))


def _new_arrival(fuzzer: Fuzzer) -> effects.StagedArrival:
    rng, name = fuzzer.rng, fuzzer.rng.choice(("hall", "hall", "hall", "dock"))
    settings: list[Any] = [
        rng.choice(values) if rng.random() < 0.03 else fuzzer.choose(f"{name} {values}", values)
        for values in ((1, 2, 2, 3, 3), ("break", "shrink"), ("cyclic", "once", "double", "double"))
    ]
    parties, on_death, style = settings
    timeout_ms, retention_ms = rng.choice((700, 60_000, 60_000)), rng.choice((0, 900, 30_000))
    return effects.StagedArrival(
        tasks.pick_namespace(fuzzer), name, rng.choice("pqr"), parties, timeout_ms, on_death, style, retention_ms
    )


@action(BARRIERS, 14)
def use_barriers(fuzzer: Fuzzer) -> None:
    for _ in range(fuzzer.rng.choice((1, 2))):
        rng, arrival, key = fuzzer.rng, _new_arrival(fuzzer), str(fuzzer.rng.randrange(fuzzer.choose("keys", (4, 999))))
        match rng.choice("aaaaaaaaddddddssr"):
            case "a":
                fuzzer.propose(c.Arrive(**asdict(arrival), key=key, lease=_pick_lease(fuzzer) * (rng.random() < 0.8)))
            case "d":
                fuzzer.propose(c.Depart(arrival.namespace, arrival.name, arrival.party, key, arrival.timeout_ms))
            case "s":
                _manage_session(fuzzer)
            case _:
                fuzzer.propose(
                    c.ResolveBarrier(arrival.namespace, arrival.name, rng.choice(("passed", "broken")), "", "")
                )


@action(0.12, 10)
def vote(fuzzer: Fuzzer) -> None:
    rng, namespace, name = fuzzer.rng, tasks.pick_namespace(fuzzer), fuzzer.rng.choice(("plan", "plan", "name"))
    known = fuzzer.machine.coordination.vote(namespace, name)
    if rng.random() < (0.15 if known else 0.8):
        names = "pqr" if rng.random() < 0.9 else "pp"
        voters = tuple(Voter(voter, rng.choice((1, 3)), rng.random() < 0.2) for voter in names)
        rule: Any = rng.choice(("majority", "weighted", "unanimous"))
        times = rng.choice((900, 9_000)), rng.choice((0, 900, 5_000))
        command = c.OpenVote(
            namespace, name, b"1" * rng.choice((1, 700)), voters, rule, rng.choice((0, 0, 1, 4)), *times
        )
        same = {field: getattr(known, field) for field in ("value", "voters", "rule", "quorum") if known}
        fuzzer.propose(replace(command, **{field: value for field, value in same.items() if rng.random() < 0.8}))
    elif rng.random() < 0.1:
        fuzzer.propose(c.CloseVote(namespace, name))
    else:
        for voter in rng.sample("pqrs", 2):
            fuzzer.propose(c.CastVote(namespace, name, voter, rng.choice(("yes", "yes", "no", "abstain"))))


def _new_write(fuzzer: Fuzzer) -> effects.PutValue | effects.DeleteValue | effects.IncrementValue:
    rng, namespace, key = fuzzer.rng, tasks.pick_namespace(fuzzer), fuzzer.rng.choice(("k", "k2", "l"))
    record = fuzzer.machine.kv.value(namespace, key)
    expect = rng.choice((None, None, None, 0, *[record.version if record else 1] * 2))
    match rng.choice("pppdii"):
        case "p":
            value = rng.choice((b"7", b"-7", b"-7", b'"text"', b"1" * 17))
            session = _pick_lease(fuzzer) if fuzzer.maybe("leased keys", 0.5, 1.5) else ""
            return effects.PutValue(namespace, key, value, expect, 900 * fuzzer.maybe("expiring keys"), session)
        case "d":
            return effects.DeleteValue(namespace, key, expect)
    return effects.IncrementValue(namespace, key, rng.choice((1, 1, -3, effects.COUNTER_MAX, -effects.COUNTER_MAX)))


@action(VALUES, 8)
def use_values(fuzzer: Fuzzer) -> None:
    rng = fuzzer.rng
    if fuzzer.maybe("small store", 0.1):
        limits = {
            "kv_value_bytes": rng.choice((6, 99)),
            "kv_keys": rng.randint(1, 3),
            "kv_total_bytes": rng.choice((9, 30)),
        }
        fuzzer.propose(c.SetLimits(replace(fuzzer.machine.limits, **limits)))
    elif rng.random() < 0.15:
        _manage_session(fuzzer)
    else:
        tasks.send(fuzzer, c.ChangeValue(_new_write(fuzzer), "ann"))


def stage(fuzzer: Fuzzer, task: TaskId) -> list[effects.Effect]:
    """Return the writes, releases and arrivals that an attempt commits."""
    staged: list[effects.Effect] = [_new_write(fuzzer) for _ in range(3) if fuzzer.maybe("use_values", 0.4, VALUES)]
    staged += [_new_arrival(fuzzer) for _ in range(2) if fuzzer.maybe("use_barriers", 0.3, BARRIERS)]
    for ticket in list(fuzzer.machine.coordination.tickets.values()) * 2:
        if fuzzer.maybe("use_locks", 0.3 if ticket.lease.startswith(task) else 0.02, LOCKS):
            staged.append(effects.StagedRelease(*ticket.address, ticket.fence))
    return staged

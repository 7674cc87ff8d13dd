"""The actions on the cluster itself: proposals, shards, join tokens, erasures and levels."""

from msgspec.structs import replace

from quorate.consensus.protocol import commands as c
from quorate.consensus.protocol.commands.cluster import JoinRole
from quorate.consensus.protocol.levels import NEWEST, OLDEST
from quorate.scheduling.model.breaker import BreakerRule
from quorate.scheduling.model.effects import IncrementValue
from quorate.scheduling.model.task import Task
from quorate.scheduling.model.types import FencingToken
from tests.consensus.fsm.fuzzer.fuzzer import Fuzzer, action
from tests.consensus.fsm.harness import encode

SHARDS, ROLLOUTS, BREAKERS = 0.15, 0.2, 0.2
"""The shares of the seeds."""
DEPARTED = "late.aaaaaaaa"
"""A temporary peer that has no session."""
VERSIONS = ("1", "2", "3")
NAMESPACES = ("default", "tenant", "tenant", "other")


def new_breaker_rule(fuzzer: Fuzzer) -> BreakerRule:
    choose = fuzzer.choose if fuzzer.rng.random() < 0.8 else lambda _, values: fuzzer.rng.choice(values)
    return BreakerRule(
        choose("failures", (1, 2)),
        choose("percent", (30, 60)),
        choose("window", (2_000, 30_000)),
        600,
        choose("probes", (1, 2)),
    )


def describe(fuzzer: Fuzzer, command: c.OpenSession) -> c.OpenSession:
    """Add a peer's versions, circuit breakers, shard and build to its session."""
    rng, info = fuzzer.rng, command.info
    if fuzzer.has("roll_out", ROLLOUTS):
        offered = (
            VERSIONS if fuzzer.is_draining else rng.choice((VERSIONS, VERSIONS, VERSIONS[:2], VERSIONS[1:], ("1",)))
        )
        info = replace(info, versions=dict.fromkeys(info.handlers, offered))
    if fuzzer.maybe("set_breakers", 0.3, BREAKERS):
        info = replace(info, declared=tuple(replace(each, breaker=new_breaker_rule(fuzzer)) for each in info.declared))
    shard = c.ShardIdentity(fuzzer.choose("shard", ("home", "home", "home", "away")), "home", "1")
    # A cluster that already has data can become only the default shard. The Raft group of any other shard has a
    # different name, so its peers reject the data directories.
    has_settings = fuzzer.machine.namespaces or any(isinstance(each, c.SetNamespace) for each in fuzzer.entry.commands)
    has_data = fuzzer.tasks or has_settings
    is_sharded = fuzzer.has("move_namespace", SHARDS) and (shard.name == "home" or not has_data)
    build = f"0.1.0+{rng.randrange(4)}" * fuzzer.has("administer", 0.1)
    if not fuzzer.is_draining and rng.random() < 0.03:
        info = replace(info, handlers=(*info.handlers, f"unused-{fuzzer.number()}"))
    return replace(command, info=info, shard=shard if is_sharded and rng.random() < 0.7 else None, build=build)


@action(SHARDS, 4)
def move_namespace(fuzzer: Fuzzer) -> None:
    rng, machine, name = fuzzer.rng, fuzzer.machine, fuzzer.rng.choice(NAMESPACES)
    local, known = machine.shards.local, machine.shards.owners.get(name)
    own, epoch = (local.name if local else "home"), (known.epoch if known else 0)
    match rng.choice("attttooogr"):
        case "t" if not any(
            row.namespace == name and machine.history_floor().retains(row) for row in _list_rows(fuzzer)
        ):
            fuzzer.propose(c.TransferNamespace(name, "north", machine.index))
        case "o":
            # Only the owner transfers a namespace, so another shard never reports one of this shard as its own.
            is_own = (known.owner if known else "home") == own
            owner = own if is_own else rng.choice((own, own, "south"))
            tokens = rng.choice((0, machine.highest_counter(FencingToken) + 99, 1 << 50))
            is_outdated = is_own or rng.random() < 0.2
            record = c.OwnerRecord(
                name, "south" if is_outdated else owner, epoch + (not is_outdated), 0, tokens, tokens
            )
            fuzzer.propose(c.RecordOwners((record,)))
        case "g":
            shard = rng.choice(("north", "south", own if fuzzer.has("replaced group") else "west"))
            generation = rng.choice((0, fuzzer.log.wall_ms, fuzzer.log.wall_ms + 9_000))
            fuzzer.propose(c.RecordOwners((), (c.ShardGroup(shard, rng.choice("12"), generation),)))
        case "r":
            fuzzer.propose(c.ActivateShard(fuzzer.log.wall_ms))
        case _:
            fuzzer.propose(c.ActivateShard(local.recovery_ms if local else 0))


def _list_rows(fuzzer: Fuzzer) -> list[Task]:
    """List the ended tasks that only the history has, which a peer searches before it proposes a transfer."""
    rows = [row for row in fuzzer.replica.history.appended.values() if isinstance(row, Task)]
    return [row for row in rows if row.id not in fuzzer.machine.tombstones]


@action(0.1, 8)
def administer(fuzzer: Fuzzer) -> None:
    rng, name, peer = fuzzer.rng, f"token{fuzzer.rng.randrange(3)}", fuzzer.rng.choice("adef")
    secret = rng.choice((b"s",) * 9 + (b"t",)) * 32
    index = max(0, fuzzer.machine.erasure_index - (rng.random() < 0.2))
    role: JoinRole = "worker" if name == "token2" else "voter"
    commands: list[c.Command] = [
        *[c.CreateJoinToken(name, secret, rng.randint(1, 2), rng.choice((900, 60_000)), role)] * 2,
        *[c.Join(name, secret, rng.choice((b"j", b"k", b"l")) * 32, peer)] * 5,
        c.RevokeJoinToken(name, rng.choice(("", peer, peer))),
        c.RaiseLevel(rng.randint(OLDEST, NEWEST)),
        c.StartErasure(),
        *[c.ReportErasure(peer, "disk", index, tuple(rng.sample("adef", 3)))] * 2,
    ]
    for command in rng.sample(commands, 2):
        fuzzer.propose(command)


@action(0.1, 6)
def propose_out_of_order(fuzzer: Fuzzer) -> None:
    """Act as a proposer that has several unanswered operations, repeats some of them, and restarts."""
    rng, peer = fuzzer.rng, fuzzer.rng.choice(("slow", "slow", "slow", DEPARTED))
    known = fuzzer.machine.proposers.get(peer)
    for _ in range(rng.randint(1, 3)):
        incarnation = max(1, (known.incarnation if known else 0) + rng.choice((0,) * 8 + (-1, 1)))
        floor = max(1, (known.floor if known else 0) + rng.choice((-2, -1, 0, 0, 0, 1, 2)))
        command = c.ChangeValue(IncrementValue("default", "operations", 1))
        fuzzer.entry.ops.append(c.Op(peer, incarnation, floor + rng.randrange(4), floor, encode(command)))
    if peer == DEPARTED and known and known.floor % 2:
        fuzzer.propose(c.ForgetPeer(peer))


def list_repairs(fuzzer: Fuzzer) -> list[c.Command]:
    """Return the commands that let a shard serve again, and that end the client sessions."""
    local = fuzzer.machine.shards.local
    commands: list[c.Command] = [c.CloseClientSession(name) for name in fuzzer.machine.coordination.sessions]
    return [c.ActivateShard(local.recovery_ms + local.is_replaced), *commands] if local else commands

"""The actions of operators on limits, namespaces, pauses and task configs."""

from msgspec.structs import replace

from quorate.consensus.protocol import commands as c
from quorate.scheduling.model.configs import TaskConfig
from quorate.scheduling.model.task import Retry
from tests.consensus.fsm.fuzzer.fuzzer import Fuzzer, action
from tests.consensus.fsm.harness import encode

LIMITS = c.Limits(poison_limit=2, attempt_grace_ms=500, peer_breaker=None)
SMALL_LIMITS: dict[str, tuple[int, ...]] = {
    "live_tasks": (4, 9),
    "live_bytes": (600, 3_000),
    "poison_limit": (1, 3),
    "history_rows": (2, 6),
    "history_bytes": (3_000, 9_000),
    "history_ms": (10_000, 40_000),
    "failure_ms": (20_000, 90_000),
    "failure_bytes": (3_000, 9_000),
    "tombstone_bytes": (0,),
    "journal_entries": (3, 6),
    "journal_bytes": (150, 600),
    "checkpoint_bytes": (20,),
    "checkpoints_per_task": (1, 2),
    "checkpoint_total_bytes": (30,),
}
PAUSES = (
    ("cluster", ""),
    ("namespace", "tenant"),
    ("queue", "default/slow"),
    ("handler", "job"),
    ("peer", "b"),
    ("peer", ""),
)


@action(1)
def set_limits(fuzzer: Fuzzer) -> None:
    if fuzzer.rng.random() < 0.6:
        return
    small = {name: fuzzer.rng.choice(values) for name, values in SMALL_LIMITS.items() if fuzzer.maybe(name, 0.85, 0.35)}
    fuzzer.propose(c.SetLimits(replace(LIMITS, **small)))


@action(0.4)
def set_namespace(fuzzer: Fuzzer) -> None:
    rng, maybe = fuzzer.rng, fuzzer.maybe
    if rng.random() < 0.6:
        return
    command = c.SetNamespace(
        rng.choice(("default", "default", "default", "tenant", "")),
        weight=rng.choice((1, 1, 3)),
        live=rng.choice((1, 3)) * maybe("live quota", 0.7),
        running=rng.choice((1, 2)) * maybe("running quota", 0.7),
        rate=rng.choice((1, 2)) * maybe("rate limit", 0.7),
        burst=rng.choice((0, 3)) * maybe("rate limit", 0.7),
        closed=maybe("closed namespace", 0.3),
        queues={"slow": 4, "declared": 2} if maybe("queues", 0.4, 0.4) else {},
        retry=encode(Retry(1)) * maybe("retry policy"),
    )
    fuzzer.propose(command)


@action(0.3)
def pause(fuzzer: Fuzzer) -> None:
    rng = fuzzer.rng
    kind, name = rng.choice([*fuzzer.machine.pauses, rng.choice(PAUSES)])
    if rng.random() < (0.8 if (kind, name) in fuzzer.machine.pauses else 0.1):
        fuzzer.propose(c.Resume(kind, name))  # type: ignore[arg-type]
    else:
        fuzzer.propose(c.Pause(kind, name, "maintenance", drain_ms=rng.choice((None,) * 7 + (0,))))  # type: ignore[arg-type]


@action(0.3)
def configure(fuzzer: Fuzzer) -> None:
    rng = fuzzer.rng
    name = rng.choice(("tuned", "tuned", "tuned", "other", ""))
    config = TaskConfig(retries=rng.randrange(2), max_parallel=rng.randrange(2), active=rng.random() < 0.8)
    fuzzer.propose(
        c.DeleteConfig(name) if rng.random() < 0.2 else c.PutConfig(name, config, expect=rng.choice((None, None, 0)))
    )

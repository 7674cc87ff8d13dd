"""The actions of the leader and of operators on schedules, and the schedules that peers declare in code."""

from msgspec.structs import replace

from quorate.consensus.protocol import commands as c
from quorate.scheduling.cron.schedule import DeclaredSchedule, ScheduleSpec
from quorate.scheduling.model.schedules import Overlap
from tests.consensus.fsm.fuzzer import tasks
from tests.consensus.fsm.fuzzer.fuzzer import Fuzzer, action
from tests.consensus.fsm.harness import id_of

OVERLAPS: tuple[Overlap, ...] = ("allow", "skip", "queue", "replace")
SHARE = 0.6
NAMES = ("often", "often", "nightly")


def _new_spec(fuzzer: Fuzzer) -> ScheduleSpec:
    rng = fuzzer.rng
    return ScheduleSpec(
        rng.choice(("every 1s", "every 2s")),
        "UTC",
        replace(tasks.new_task(fuzzer), id="", deadline_ms=0, deadline_in_ms=0, held=fuzzer.maybe("held", 0.1)),
        overlap=rng.choice(OVERLAPS) if rng.random() < 0.2 else fuzzer.choose("overlap", OVERLAPS),
        deadline_after_ms=2_500 * fuzzer.maybe("deadline"),
        inherits_retry=rng.random() < 0.3,
        config="tuned" * fuzzer.maybe("configure", 0.4, 0.3),
    )


def declare(fuzzer: Fuzzer, peer: str, *, deploys: bool) -> tuple[DeclaredSchedule, ...]:
    """Return the schedules in a peer's code. A deploy may bring new ones, or those of another peer."""
    declared = [each for each in fuzzer.machine.schedules.records.values() if each.declared_by]
    specs = {each.name: each.spec for each in declared if {peer, "shop"}.intersection(each.declared_by)}
    if deploys and fuzzer.has("manage_schedule", SHARE) and fuzzer.has("declared schedules"):
        others = [(each.name, each.spec) for each in declared]
        name, spec = fuzzer.rng.choice([(fuzzer.rng.choice(NAMES), _new_spec(fuzzer)), *others])
        specs = {name: spec for name, spec in (specs | {name: spec}).items() if fuzzer.rng.random() < 0.7}
    return tuple(DeclaredSchedule("default", name, spec) for name, spec in specs.items())


@action(SHARE, 4)
def manage_schedule(fuzzer: Fuzzer) -> None:
    rng, now_ms = fuzzer.rng, fuzzer.machine.scheduling_ms
    name = rng.choice(NAMES)
    known = fuzzer.machine.schedules.get("default", name)
    computed_ms = rng.choice((None, now_ms, now_ms, now_ms + 3_600_000))
    task = id_of(fuzzer.number())
    match rng.choice("ffffffftttsdprre") if known or rng.random() < 0.1 else "s":
        case "f" if known and tasks.has_room(fuzzer, 2) and (known.next_ms <= now_ms or rng.random() < 0.1):
            fires_ms = known.next_ms and rng.choice((known.next_ms, known.next_ms, known.next_ms, 0, now_ms))
            next_ms = rng.choice((now_ms + 200, now_ms + 700, now_ms + 700, known.next_ms + 300, known.next_ms))
            times = known.next_ms, fires_ms, next_ms
            fuzzer.propose(
                c.FireSchedule(
                    "default", name, known.generation, *times, task, rng.choice((0, now_ms + 300)), rng.randrange(2)
                )
            )
        case "t" if tasks.has_room(fuzzer, 2):
            tasks.send(fuzzer, c.TriggerSchedule("default", name, task, forced=fuzzer.maybe("forced runs", 0.3)))
        case "s":
            fuzzer.propose(c.SetSchedule("default", name, _new_spec(fuzzer), now_ms + rng.randrange(500), computed_ms))
        case "d" if rng.random() < 0.4:
            fuzzer.propose(c.DeleteSchedule("default", name))
        case "p":
            fuzzer.propose(c.PauseSchedule("default", name))
        case "r":
            fuzzer.propose(
                c.ResumeSchedule("default", name, known.generation if known else 0, now_ms + 300, computed_ms)
            )
        case "e":
            fuzzer.propose(c.ExpireDeclarations())

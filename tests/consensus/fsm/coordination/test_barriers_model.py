"""Compares barriers with a simple reference model based on sets."""

from hypothesis import given, settings
from hypothesis import strategies as st

from quorate.consensus.protocol.commands import Arrive, Depart, Done
from quorate.scheduling.model.limits import BarrierStyle, OnDeath
from tests.consensus.fsm.coordination.builders import begin, end
from tests.consensus.fsm.harness import LogHarness, check_invariants
from tests.properties import examples

NAMES = "abcd"
PARTIES = 3
PATIENCE_MS = 1_000
HOUR_MS = 3_600_000


class Model:
    def __init__(self, on_death: str, style: str) -> None:
        self.on_death, self.style = on_death, style
        self.states: list[str] = []
        """The state of each round of the barrier.

        A double barrier uses one round for entering and another for leaving.
        """
        self.arrivals: dict[str, list[tuple[str, int]]] = {name: [] for name in NAMES}
        """For each party, the idempotency key and the barrier generation (round) of each of its arrivals."""
        self.present: set[str] = set()
        self.dead: set[str] = set()
        self.loose: set[str] = set()
        """Parties that still count as arrived although the session with which they arrived has ended."""
        self.inside: set[str] = set()
        self.outside = 0
        """Number of parties that have left the double barrier."""
        self.exits: dict[str, int] = {}
        """For each party that entered the double barrier, the generation (round) in which it leaves."""
        self.since = 0

    def arrive(self, name: str, key: str, now: int) -> str:
        if name not in self.dead and self._previous_result(name, key):
            return self._previous_result(name, key)
        if self.inside:
            return "occupied"
        if self.style == "once" and "passed" in self.states:
            return "passed"
        if not self.present and not self.dead:
            self.states.append("open")
            self.since = now
        self.present.add(name)
        self.dead.discard(name)
        self.exits.pop(name, None)
        return self._count(name, key, len(self.present | self.dead) == PARTIES)

    def leave(self, name: str, key: str, now: int) -> str:
        if self._previous_result(name, key):
            return self._previous_result(name, key)
        if name in self.present:
            self.die(name)
            return self.states[-1]
        if name not in self.exits:
            return "not_inside"
        if name not in self.inside:
            return self.states[self.exits[name]]
        self.since = self.since if self.outside else now
        self.inside.remove(name)
        self.outside += 1
        return self._count(name, key, not self.inside)

    def _previous_result(self, name: str, key: str) -> str:
        if key not in [known for known, _ in self.arrivals[name]]:
            return ""
        last, number = self.arrivals[name][-1]
        return self.states[number] if key == last else "arrival_superseded"

    def _count(self, name: str, key: str, is_last: bool) -> str:
        number = len(self.states) - 1
        self.arrivals[name].append((key, number))
        self.loose.discard(name)
        if is_last:
            self._end("passed")
        return self.states[number]

    def die(self, name: str) -> None:
        if name in self.present and self.on_death == "shrink":
            self.present.remove(name)
            self.dead.add(name)
            self.loose.add(name)
        if name in self.loose:
            return
        self.arrivals[name] = []
        self.exits.pop(name, None)
        if name in self.present:
            self._end("broken")
        elif name in self.inside:
            self.inside.remove(name)
            if self.on_death == "break":
                self._end("broken")
            elif not self.inside:
                self._end("passed")

    def check_timeout(self, now: int) -> None:
        if (self.present or self.dead or self.outside) and now >= self.since + PATIENCE_MS:
            self._end("timed_out")

    def _end(self, state: str) -> None:
        self.states[-1] = state
        enters = state == "passed" and self.style == "double" and self.present
        self.inside, self.outside, self.present, self.dead = (set(self.present) if enters else set()), 0, set(), set()
        if enters:
            self.states.append("open")
            self.exits |= dict.fromkeys(self.inside, len(self.states) - 1)


steps = st.one_of(
    st.tuples(st.sampled_from(["arrive", "arrive", "arrive", "leave"]), st.sampled_from(NAMES), st.integers(0, 4)),
    st.tuples(st.sampled_from(["die", "wait"]), st.sampled_from(NAMES), st.integers(0, 2)),
)


@settings(max_examples=examples(150))
@given(
    st.sampled_from(["break", "shrink"]), st.sampled_from(["cyclic", "once", "double"]), st.lists(steps, max_size=40)
)
def test_barriers_match_reference_model(
    on_death: OnDeath, style: BarrierStyle, actions: list[tuple[str, str, int]]
) -> None:
    log, model = LogHarness(), Model(on_death, style)
    begin(log, *NAMES, ttl_ms=HOUR_MS)
    for action, name, key in actions:
        now = log.elapsed + 1
        if action == "arrive":
            command = Arrive(
                "default",
                "gate",
                name,
                f"i{key}",
                name,
                PARTIES,
                PATIENCE_MS,
                on_death,
                style,
                HOUR_MS,
            )
            assert outcome_of(log, command) == model.arrive(name, f"i{key}", now)
        elif action == "leave":
            assert outcome_of(log, Depart("default", "gate", name, f"o{key}", PATIENCE_MS)) == model.leave(
                name, f"o{key}", now
            )
        elif action == "die":
            end(log, name)
            model.die(name)
            begin(log, name, ttl_ms=HOUR_MS)
        else:
            log.wait(600 * key)
        model.check_timeout(log.elapsed)
    check_invariants(log.machine)


def outcome_of(log: LogHarness, command: Arrive | Depart) -> str:
    outcome = log.do(command)
    return outcome.value[1] if isinstance(outcome, Done) else outcome.reason

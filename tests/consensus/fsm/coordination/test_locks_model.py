"""Compares locks with a simple reference model based on lists."""

from hypothesis import given, settings
from hypothesis import strategies as st

from quorate.consensus.protocol.commands import CloseClientSession, Done, Refused
from tests.consensus.fsm.coordination.builders import acquire_command, begin, held, release, waiting
from tests.consensus.fsm.harness import LogHarness, check_invariants
from tests.properties import examples

SESSIONS, NAMES = "abcd", "xyz"


class Model:
    def __init__(self) -> None:
        self.held: dict[str, list[tuple[str, bool]]] = {name: [] for name in NAMES}
        """The holders of each lock, as pairs of a session ID and a flag that is true for a shared (read) lock."""
        self.waiters: dict[str, list[tuple[str, bool]]] = {name: [] for name in NAMES}

    def take(self, session: str, name: str, reads: bool) -> str:
        """Request a lock. Return the error code if the request is rejected, or an empty string otherwise."""
        for holder, holder_reads in self.held[name]:
            if holder == session:
                return "cannot_upgrade" if holder_reads and not reads else ""
        if any(waiter == session for waiter, _ in self.waiters[name]):
            return "request_pending"
        if not self._is_free(name, reads) and self._leads_to(session, name, []):
            return "deadlock"
        self.waiters[name].append((session, reads))
        self._grant()
        return ""

    def drop(self, session: str, name: str) -> None:
        self.held[name] = [entry for entry in self.held[name] if entry[0] != session]
        self._grant()

    def end(self, session: str) -> None:
        for name in NAMES:
            self.held[name] = [entry for entry in self.held[name] if entry[0] != session]
            self.waiters[name] = [entry for entry in self.waiters[name] if entry[0] != session]
        self._grant()

    def _is_free(self, name: str, reads: bool) -> bool:
        return not self.waiters[name] and (
            not self.held[name] or (reads and all(other for _, other in self.held[name]))
        )

    def _leads_to(self, session: str, name: str, seen: list[str]) -> bool:
        """Return whether a holder of the lock `name` waits, directly or indirectly, for a lock that `session` holds."""
        holders = [holder for holder, _ in self.held[name]]
        further = [other for other in NAMES if any(waiter in holders for waiter, _ in self.waiters[other])]
        return session in holders or any(
            self._leads_to(session, other, [*seen, name]) for other in further if other not in seen
        )

    def _grant(self) -> None:
        for name in NAMES:
            while self.waiters[name]:
                session, reads = self.waiters[name][0]
                if self.held[name] and not (reads and all(other for _, other in self.held[name])):
                    break
                self.held[name].append((session, reads))
                del self.waiters[name][0]


sessions, names = st.sampled_from(SESSIONS), st.sampled_from(NAMES)
steps = st.one_of(
    st.tuples(st.just("take"), sessions, names, st.booleans()),
    st.tuples(st.just("take"), sessions, names, st.booleans()),
    st.tuples(st.just("drop"), sessions, names, st.just(False)),
    st.tuples(st.just("end"), sessions, names, st.just(False)),
)


@settings(max_examples=examples(150))
@given(st.lists(steps, max_size=40))
def test_locks_match_reference_model(actions: list[tuple[str, str, str, bool]]) -> None:
    log, model = LogHarness(), Model()
    begin(log, *SESSIONS)
    for number, (action, session, name, reads) in enumerate(actions):
        if action == "take":
            outcome = log.do(acquire_command(session, name, key=str(number), share=int(reads)))
            reason = outcome.reason if isinstance(outcome, Refused) else ""
            assert reason == model.take(session, name, reads)
        elif action == "end":
            assert isinstance(log.do(CloseClientSession(session)), Done)
            begin(log, session)
            model.end(session)
        elif session in held(log, name):
            release(log, session, name)
            model.drop(session, name)
        for each in NAMES:
            assert sorted(held(log, each)) == sorted(holder for holder, _ in model.held[each])
            assert waiting(log, each) == [waiter for waiter, _ in model.waiters[each]]
    check_invariants(log.machine)

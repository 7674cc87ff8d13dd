"""Check the committed log against the rules that the simulator shares with the state machine's fuzzer.

The rules must see the state between two commands, which no peer shows. The checker therefore applies the log to a
state machine of its own. A restore or a recovery only extends the committed log, so that state machine is never
replaced.

Invariant: the checker's state machine has applied every entry that any peer has applied, with the same result.
"""

from msgspec import field

from quorate.netsim.checkers.core.checker import CommitChecker
from quorate.netsim.checkers.core.ledger import REGULAR
from quorate.netsim.rules import CheckedMachine
from quorate.netsim.world.past import build_old_state


class SharedRules(CommitChecker):
    """A broken rule is reported under its own name. This checker's name means that it could not follow the log."""

    _machine: CheckedMachine = field(default_factory=CheckedMachine)

    def __post_init__(self) -> None:
        if past := self.world.conditions.past:
            self._machine = CheckedMachine.copy(build_old_state(self.world, past))

    def on_commit(self, index: int, term: int, payload: bytes) -> None:
        if not payload:
            raise self.violation(f"log entry {index} was applied, but was not seen as committed on any disk")
        if payload[:1] == REGULAR:
            self._machine.apply(index, term, payload[1:])

    def end(self) -> None:
        own = self._machine
        for peer in self.world.live_peers():
            index = peer.machine.index
            if index > own.index or (index == own.index and peer.machine.state_hash != own.state_hash):
                raise self.violation(f"the state of peer {peer.id} at log entry {index} was not checked by the rules")

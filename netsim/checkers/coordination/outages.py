"""No session ends because nobody led: a new leader's first entry renews every one in full.

Law: from that entry on a session has its whole time once more, counted by the life of the cluster.
"""

from quorate.consensus.fsm.codec import read_command
from quorate.consensus.protocol.commands import IdempotentCommand, OpenClientSession
from quorate.consensus.protocol.events import ClientSessionEvent
from quorate.netsim.checkers.core.ledger import Ledger, LedgerChecker, LedgerEntry
from quorate.netsim.scenario.violation import Violation


class SessionsSurviveOutage(LedgerChecker):
    name = "outage_spares_sessions"

    def __init__(self, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._ttls: dict[str, int] = {}

    def read(self, line: LedgerEntry) -> None:
        for said in line.commands:
            command = read_command(said.command) if isinstance(said, IdempotentCommand) else said
            if isinstance(command, OpenClientSession):
                self._ttls[command.id] = command.ttl_ms
        for event in line.events:
            if isinstance(event, ClientSessionEvent) and event.kind == "expired":
                lived_ms = line.elapsed - line.renewed
                if lived_ms < self._ttls.get(event.session, 0):
                    text = (
                        f"entry {line.at} ends session {event.session} {lived_ms} ms after a new leader's first entry"
                    )
                    raise Violation(self.name, text)

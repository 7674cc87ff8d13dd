"""No session ends because nobody led: a new leader's first entry renews every one in full.

Law: from that entry on a session has its whole time once more, counted by the life of the cluster.
"""

from quorate.consensus.commands import BeginSession, Once
from quorate.consensus.events import ClientSessionEvent
from quorate.consensus.machine.decoding import read_command
from quorate.netsim.checkers.ledger import Ledger, Line, Reader
from quorate.netsim.violation import Violation


class OutageSparesSessions(Reader):
    name = "outage_spares_sessions"

    def __init__(self, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._ttls: dict[str, int] = {}

    def read(self, line: Line) -> None:
        for said in line.commands:
            command = read_command(said.command) if isinstance(said, Once) else said
            if isinstance(command, BeginSession):
                self._ttls[command.id] = command.ttl_ms
        for event in line.events:
            if isinstance(event, ClientSessionEvent) and event.kind == "expired":
                lived_ms = line.elapsed - line.renewed
                if lived_ms < self._ttls.get(event.session, 0):
                    text = (
                        f"entry {line.at} ends session {event.session} {lived_ms} ms after a new leader's first entry"
                    )
                    raise Violation(self.name, text)

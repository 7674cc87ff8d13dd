"""Check that a period without a leader never causes a session to expire.

Invariant: no client session expires within one TTL of a new leader's first log entry, unless the log shows that its
keepalives had stopped. The TTL is measured by the monotonic time that leaders record in log entries.
"""

from quorate.consensus.fsm.codec import read_command
from quorate.consensus.protocol.commands import IdempotentCommand, OpenClientSession, RenewClientSessions
from quorate.consensus.protocol.events import ClientSessionEvent
from quorate.netsim.checkers.core.ledger import Ledger, LedgerChecker, LedgerEntry
from quorate.netsim.scenario.violation import Violation


class SessionsSurviveOutage(LedgerChecker):
    name = "sessions_survive_outage"

    def __init__(self, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._ttls: dict[str, int] = {}
        self._silent: set[str] = set()
        """The sessions that were recorded as silent and have not been renewed since."""

    def read(self, entry: LedgerEntry) -> None:
        self._silent.update(entry.silent)
        for logged in entry.commands:
            command = read_command(logged.command) if isinstance(logged, IdempotentCommand) else logged
            if isinstance(command, OpenClientSession):
                self._ttls[command.id] = command.ttl_ms
            elif isinstance(command, RenewClientSessions):
                self._silent.difference_update(command.ids)
        for event in entry.events:
            if isinstance(event, ClientSessionEvent) and event.kind == "expired" and event.session not in self._silent:
                age_ms = entry.elapsed - entry.renewed
                if age_ms < self._ttls.get(event.session, 0):
                    text = (
                        f"log entry {entry.at} expires session {event.session} only {age_ms} ms after a "
                        "new leader took over, although a leader change must renew every session for its "
                        "full TTL"
                    )
                    raise Violation(self.name, text)

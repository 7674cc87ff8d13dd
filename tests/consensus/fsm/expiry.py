"""A stand-in for the leader's lease timers, for tests that apply entries directly to a state machine."""

from quorate.consensus.fsm import ApplyResult, StateMachine
from quorate.consensus.protocol.commands.entry import MAX_EXPIRED_CLIENTS, Expiry, SessionRef


class FakeLeases:
    """Expires each session one TTL of cluster monotonic time after it was last opened or renewed."""

    def __init__(self) -> None:
        self.peers: dict[str, int] = {}
        self.clients: dict[str, int] = {}
        """The time at which each session was last opened or renewed."""

    def on_applied(self, machine: StateMachine, change: ApplyResult) -> None:
        self.peers.update(dict.fromkeys(change.changed_peers, machine.elapsed))
        for name in change.changed_clients:
            if (session := machine.coordination.sessions.get(name)) and session.opened_index == machine.index:
                self.clients[name] = machine.elapsed

    def begin_term(self, elapsed: int) -> None:
        self.peers, self.clients = dict.fromkeys(self.peers, elapsed), dict.fromkeys(self.clients, elapsed)

    def expiry(self, machine: StateMachine, elapsed: int) -> Expiry | None:
        """Return the expiry for an entry with the given time."""
        peers = [
            (deadline, name, session.opened_index)
            for name, session in machine.sessions.items()
            if (deadline := self.peers.get(name, elapsed) + session.ttl_ms) <= elapsed
        ]
        clients = [
            (deadline, name, session.opened_index)
            for name, session in machine.coordination.sessions.items()
            if session.state == "live" and (deadline := self.clients.get(name, elapsed) + session.ttl_ms) <= elapsed
        ]
        if not peers and not clients:
            return None
        return Expiry(
            SessionRef(*min(peers)[1:]) if peers else None,
            tuple(SessionRef(name, index) for _, name, index in sorted(clients)[:MAX_EXPIRED_CLIENTS]),
        )

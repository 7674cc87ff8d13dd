"""Single requests on sessions, which race with the sessions' expiry because no client renews them regularly.

Invariant: all client sessions have the same TTL, so opening a session again never shortens an earlier lease.
"""

from msgspec.structs import replace

from quorate.consensus.protocol.commands import Acquire, CloseClientSession, Done, OpenClientSession, Outcome
from quorate.consensus.replica.proposer import ignore
from quorate.netsim.checkers.core.client_record import LeaseGrant
from quorate.netsim.workload.base import Connection, SingleRequestClient
from quorate.scheduling.model.limits import MIN_TTL_MS

OPERATIONS = ("open_session", "open_and_lock", "keepalive", "close_session", "reopen_peer_session")
"""The key names a client session, or is an optional version label."""


class SessionRequestClient(SingleRequestClient):
    """Sends one request, and records the lease that it obtains."""

    def send(self, connection: Connection) -> None:
        peer = connection.peer
        do = self.operation.do
        session = self.key
        until = self.world.now + MIN_TTL_MS / 1000 * (1.0 - self.world.conditions.drift)

        def on_reply(outcome: Outcome, index: int) -> None:
            if isinstance(outcome, Done):
                self.record.lease_grants.append(LeaseGrant(False, session, until, index, peer.raft.term))

        if do == "keepalive":
            peer.client_keepalives.renew(session, connection.deadline, connection.track(on_reply))
        elif do == "close_session":
            connection.propose(CloseClientSession(session))
        elif do != "reopen_peer_session":
            connection.propose(OpenClientSession(session, MIN_TTL_MS), on_reply)
        elif (info := peer.proctor.info) is not None:
            # Only a change makes the peer open its session again.
            peer.proctor.describe(replace(info, version="-"))
            peer.proctor.describe(replace(info, version=session or info.version))
        if do == "open_and_lock":
            lock = Acquire("lock", "default", (session,), lease=session, owner=session, key=session)
            peer.propose(lock, connection.deadline, ignore)

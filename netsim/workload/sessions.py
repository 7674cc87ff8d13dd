"""Single requests on sessions, which race with the sessions' expiry because no client renews them regularly.

Invariant: all client sessions have the same TTL, so opening a session again never shortens an earlier lease.
"""

from msgspec.structs import replace

from quorate.consensus.protocol.commands import Acquire, CloseClientSession, Done, OpenClientSession, Outcome
from quorate.netsim.checkers.core.client_record import ClientRecord, LeaseGrant
from quorate.netsim.scenario.scenario import Operation
from quorate.netsim.workload.slow_clients import pick_live_host
from quorate.netsim.world.clock import SeededEntropy
from quorate.netsim.world.world import World
from quorate.scheduling.model.limits import MIN_TTL_MS


def send_session_request(world: World, record: ClientRecord, operation: Operation, rng: SeededEntropy) -> None:
    """Send one of the `SESSION_OPERATIONS`, and record the lease that it obtains."""
    host = pick_live_host(world, operation.via, rng)
    if host is None or host.peer is None:
        return
    peer, do, session = host.peer, operation.do, operation.key
    world.trace.record(world.now, "control", host.id, do=do, key=session)
    world.wake(host.id)
    if do == "reopen_peer_session":
        proctor = peer.proctor
        if (info := proctor.info) is not None:
            proctor.describe(replace(info, version="-"))  # Only a change makes the peer open its session again.
            proctor.describe(replace(info, version=session or info.version))
        return
    deadline = peer.now() + world.conditions.deadline_s
    request = record.add_request(host.id, host.boot_id, do, session, deadline)
    until = world.now + MIN_TTL_MS / 1000 * (1.0 - world.conditions.drift)

    def reply(outcome: Outcome, index: int) -> None:
        record.add_response(request, outcome, index)
        if isinstance(outcome, Done) and do != "close_session":
            record.lease_grants.append(LeaseGrant(False, session, until, index, peer.raft.term))

    if do == "keepalive":
        peer.client_keepalives.renew(session, deadline, reply)
    elif do == "close_session":
        peer.propose(CloseClientSession(session), deadline, reply)
    else:
        peer.propose(OpenClientSession(session, MIN_TTL_MS), deadline, reply)
    if do == "open_and_lock":
        lock = Acquire("lock", "default", (session,), lease=session, owner=session, key=session)
        peer.propose(lock, deadline, lambda _outcome, _index: None)

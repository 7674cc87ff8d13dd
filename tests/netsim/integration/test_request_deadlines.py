"""Tests that a peer without a quorum answers every request by its deadline and does not busy-loop."""

from collections.abc import Callable
from functools import partial

import pytest

from quorate.consensus.peer import Peer
from quorate.consensus.protocol.commands import Cancel
from quorate.consensus.protocol.members import ConfChange
from quorate.netsim.scenario.scenario import Fault
from quorate.netsim.world.host import SimHost
from quorate.scheduling.model.task import NewTask, TaskId
from tests.netsim.cluster import cluster, leader_id, others, running

UNKNOWN_TASK = TaskId("01JXT21QCB66F4DEZ7EA6K8QEZ")
TOLERANCE_S = 0.1
STEPS_PER_S = 400
"""More simulation steps per second than this indicate a busy loop. A mostly idle cluster runs about 60."""
TIMEOUTS_S = (2.0, 0.7, 4.0)

Reply = Callable[..., None]
REQUESTS: dict[str, Callable[[Peer, float, Reply], object]] = {
    "submit": lambda peer, deadline, reply: peer.submit([NewTask(peer.new_id(), "sim.work", b"{}")], deadline, reply),
    "submit with an unknown dependency": lambda peer, deadline, reply: peer.submit(
        [NewTask(peer.new_id(), "sim.work", b"{}", after=(UNKNOWN_TASK,))], deadline, reply
    ),
    "cancel": lambda peer, deadline, reply: peer.propose(Cancel(UNKNOWN_TASK), deadline, reply),
    "retry": lambda peer, deadline, reply: peer.retry(UNKNOWN_TASK, deadline, reply),
    "read": lambda peer, deadline, reply: peer.read(deadline, reply),
    "renew a session": lambda peer, deadline, reply: peer.client_keepalives.renew("s", deadline, reply),
    "change a member": lambda peer, deadline, reply: peer.membership.change(
        ConfChange("c", "nonvoter"), deadline, reply
    ),
    "transfer leadership": lambda peer, deadline, reply: peer.transfers.request("", deadline, reply),
    "raise the feature level": lambda peer, deadline, reply: peer.upgrades.raise_level(0, deadline, reply),
}


@pytest.mark.exhaustive
@pytest.mark.parametrize("role", ["leader", "follower"])
@pytest.mark.parametrize("fault", ["partition", "one_way", "half_open", "stall", "others freeze", "others kill"])
def test_requests_meet_deadline_without_busy_loop(fault: str, role: str) -> None:
    world = cluster(seed=31)
    leader = leader_id(world)
    peer_id = leader if role == "leader" else others(world, leader)[0]
    peer = running(world, peer_id)
    affects_others = fault.startswith("others ")
    targets = tuple(others(world, peer_id)) if affects_others else (peer_id,)
    world.inject(Fault(at=0.0, do=fault.removeprefix("others "), on=targets))
    late: dict[tuple[str, int], float] = {}

    def answered(request: tuple[str, int], deadline: float, *_response: object) -> None:
        assert request not in late, "answered twice"
        late[request] = peer.now() - deadline

    max_steps = world.steps + STEPS_PER_S * (max(TIMEOUTS_S) + 1.5)

    def check_steps(host: SimHost) -> None:
        assert world.steps < max_steps, f"{host.id} is busy-looping"

    world.watchers.append(check_steps)
    for batch, timeout_s in enumerate(TIMEOUTS_S):
        for name, send in REQUESTS.items():
            deadline = peer.now() + timeout_s
            send(peer, deadline, partial(answered, (name, batch), deadline))
        world.wake(peer_id)
        world.run(0.5)
    world.run(max(TIMEOUTS_S))
    assert len(late) == len(REQUESTS) * len(TIMEOUTS_S)
    assert max(late.values()) < TOLERANCE_S, max(late, key=lambda request: late[request])

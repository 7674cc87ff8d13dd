"""Whatever a peer is asked and whatever is broken, it answers by the deadline, and sleeps when nothing can be done."""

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
"""A cluster with little to do takes some sixty."""
TIMEOUTS_S = (2.0, 0.7, 4.0)

Reply = Callable[..., None]
REQUESTS: dict[str, Callable[[Peer, float, Reply], object]] = {
    "submit": lambda peer, until, reply: peer.submit([NewTask(peer.new_id(), "sim.work", b"{}")], until, reply),
    "submit after an unknown one": lambda peer, until, reply: peer.submit(
        [NewTask(peer.new_id(), "sim.work", b"{}", after=(UNKNOWN_TASK,))], until, reply
    ),
    "cancel": lambda peer, until, reply: peer.propose(Cancel(UNKNOWN_TASK), until, reply),
    "retry": lambda peer, until, reply: peer.retry(UNKNOWN_TASK, until, reply),
    "read": lambda peer, until, reply: peer.read(until, reply),
    "renew a session": lambda peer, until, reply: peer.keepalives.renew("s", until, reply),
    "change a member": lambda peer, until, reply: peer.membership.change(ConfChange("c", "nonvoter"), until, reply),
    "hand on": lambda peer, until, reply: peer.transfers.request("", until, reply),
    "raise the level": lambda peer, until, reply: peer.upgrades.raise_level(0, until, reply),
}


@pytest.mark.parametrize("who", ["leader", "follower"])
@pytest.mark.parametrize("trouble", ["partition", "one_way", "half_open", "stall", "others freeze", "others kill"])
def test_everything_is_answered_in_time_and_nobody_is_kept_busy(trouble: str, who: str) -> None:
    world = cluster(seed=31)
    leader = leader_id(world)
    me = leader if who == "leader" else others(world, leader)[0]
    peer = running(world, me)
    everybody_else = trouble.startswith("others ")
    struck = tuple(others(world, me)) if everybody_else else (me,)
    world.inject(Fault(at=0.0, do=trouble.removeprefix("others "), on=struck))
    late: dict[tuple[str, int], float] = {}

    def answered(what: tuple[str, int], until: float, *_answer: object) -> None:
        assert what not in late, "answered twice"
        late[what] = peer.now() - until

    most = world.steps + STEPS_PER_S * (max(TIMEOUTS_S) + 1.5)

    def look(machine: SimHost) -> None:
        assert world.steps < most, f"{machine.id} does not sleep"

    world.watchers.append(look)
    for turn, patience_s in enumerate(TIMEOUTS_S):
        for name, ask in REQUESTS.items():
            until = peer.now() + patience_s
            ask(peer, until, partial(answered, (name, turn), until))
        world.wake(me)
        world.run(0.5)
    world.run(max(TIMEOUTS_S))
    assert len(late) == len(REQUESTS) * len(TIMEOUTS_S)
    assert max(late.values()) < TOLERANCE_S, max(late, key=lambda what: late[what])

"""Tests that a peer handles input in its next step (event-loop iteration) and otherwise stays idle."""

from collections.abc import Callable

import pytest
from msgspec.structs import replace

from quorate.consensus.peer import Peer
from quorate.consensus.protocol.commands import Outcome, PeerDescriptor, Unknown
from quorate.consensus.protocol.members import ConfChange
from quorate.consensus.protocol.messages import Message, ReadIndexRequest
from quorate.consensus.replica.ticker import NOW, Ticker
from quorate.netsim.runner.loader import load_scenario
from quorate.netsim.runner.play import play
from quorate.netsim.runner.profiles import PROFILES
from quorate.netsim.runner.swarm import generate_scenario
from quorate.testing.scripted import serve_scripts
from tests.mutation.patch import Patcher
from tests.mutation.scenarios.harness import ScenarioCluster
from tests.mutation.scenarios.interceptor import MessageInterceptor
from tests.netsim.soak.jobs import SCENARIOS_DIR


def test_follower_forwards_read_in_the_loop_iteration_that_receives_it() -> None:
    stage = ScenarioCluster(99)
    follower = stage.others(stage.leader())[0]
    stage.run(1.0)
    sent: list[str] = []
    tap = MessageInterceptor(stage.world)

    def note(source: str, _target: str, message: Message) -> Message:
        if isinstance(message, ReadIndexRequest):
            sent.append(source)
        return message

    tap.rule = note
    peer = stage.peer(follower)
    replies: list[int | None] = []
    peer.read(peer.now() + 5.0, replies.append)
    peer.step()
    assert sent == [follower]
    stage.world.wake(follower)
    stage.run_until(lambda: bool(replies), 1.0, "the read is answered")
    assert replies[0] is not None


def test_unreachable_leader_causes_no_busy_loop() -> None:
    stage = ScenarioCluster(100)
    leader = stage.leader()
    isolated = stage.others(leader)[0]
    with stage.partition(isolated):
        stage.run(5.0)
        peer = stage.peer(isolated)
        assert peer.raft.leader is not None
        assert not peer.raft.is_reachable(peer.raft.leader)
        steps: list[str] = []
        stage.world.watchers.append(lambda host: steps.append(host.id))
        reply = stage.submit(isolated, deadline_s=2.0)
        stage.run(1.9)
        assert not reply.answered()
        assert steps.count(isolated) < 50
    stage.run_until(reply.answered, 5.0, "the submission is answered")


def ignore(_outcome: Outcome, _index: int) -> None:
    """Ignore the reply."""


def digest_of(profile: str) -> str:
    """Run a short simulation with the given profile and return the hash of its event trace."""
    outcome = play(generate_scenario(1, replace(PROFILES[profile], seconds=2.0)), runtime=serve_scripts)
    assert outcome.violation is None
    return outcome.digest


def disable_idle_checks(patch: Patcher) -> None:
    """Disable the optimization that skips a peer's idle components in each event-loop iteration."""
    step = Peer.step

    def full_step(self: Peer) -> None:
        self.replica.ticker.request_tick()
        self.leader.on_connection_change()
        self.attempts.busy, self.replica.proposer.due = True, NOW
        step(self)

    patch.setattr(Peer, "step", full_step)


@pytest.mark.slow
@pytest.mark.parametrize("profile", ["islands", "members", "versions"])
def test_skipping_idle_peer_components_does_not_change_simulation_trace(
    profile: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    before = digest_of(profile)
    disable_idle_checks(monkeypatch)
    assert digest_of(profile) == before


@pytest.mark.slow
@pytest.mark.parametrize("name", ["history_backfill", "frozen_worker_returns", "offline_execution"])
def test_skipping_idle_peer_components_does_not_change_trace_of_long_outages(
    name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Long outages exercise rare code: catching up on snapshots and history, session loss and work without a quorum."""
    scenario = load_scenario(SCENARIOS_DIR / f"{name}.yaml")
    before = play(scenario).digest
    disable_idle_checks(monkeypatch)
    assert play(scenario).digest == before


RARE_INPUTS: dict[str, Callable[[Peer], None]] = {
    "new handlers": lambda peer: peer.describe(PeerDescriptor("", 1, ("another",))),
    "more slots": lambda peer: peer.set_slots(99),
    "leadership transfer": lambda peer: peer.transfers.request("", peer.now() + 9.0, ignore),
    "membership change": lambda peer: peer.membership.change(ConfChange("z", "nonvoter"), peer.now() + 9.0, ignore),
    "backup": lambda peer: peer.backups.request(peer.now() + 9.0, lambda _backup: None),
}


@pytest.mark.exhaustive
@pytest.mark.parametrize("name", RARE_INPUTS)
def test_idle_peer_wakes_immediately_for_rare_inputs_such_as_backup_requests(name: str) -> None:
    """Random simulations never generate these inputs.

    One that failed to wake the peer would be up to a second late.
    """
    stage = ScenarioCluster(101)
    peer = stage.peer(stage.others(stage.leader())[0])
    stage.run_until(lambda: peer.replica.ticker.due > peer.now(), 5.0, "all components are idle")
    RARE_INPUTS[name](peer)
    assert peer.replica.ticker.due <= peer.now()


def test_simulation_trace_changes_when_idle_peer_components_are_not_woken(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Ticker, "request_tick", lambda _self: None)
    before = digest_of("islands")
    monkeypatch.undo()
    disable_idle_checks(monkeypatch)
    assert digest_of("islands") != before


def test_pending_leadership_transfer_on_partitioned_leader_causes_no_busy_loop() -> None:
    stage = ScenarioCluster(101)
    leader = stage.leader()
    peer = stage.peer(leader)
    outcomes: list[Outcome] = []
    with stage.partition(leader):
        peer.transfers.request("", peer.now() + 5.0, lambda outcome, _index: outcomes.append(outcome))
        stage.world.wake(leader)
        steps: list[str] = []
        stage.world.watchers.append(lambda host: steps.append(host.id))
        stage.run(4.5)
        assert peer.raft.leader is None
        assert not outcomes
        assert steps.count(leader) < 200
        stage.run(1.0)
        assert isinstance(outcomes[0], Unknown)

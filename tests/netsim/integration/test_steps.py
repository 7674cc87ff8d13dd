"""Few steps: what can be done in the step in which it is asked is not put off to another."""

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
from quorate.netsim.runner.soak import SCENARIOS_DIR
from quorate.netsim.runner.swarm import generate_scenario
from tests.mutation.patch import Patcher
from tests.mutation.scenarios.harness import ScenarioCluster
from tests.mutation.scenarios.interceptor import MessageInterceptor


def test_a_read_at_a_follower_is_on_its_way_with_the_step_it_came_in() -> None:
    """One turn of its loop, not two, before the leader hears of it."""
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
    told: list[int | None] = []
    peer.read(peer.now() + 5.0, told.append)
    peer.step()
    assert sent == [follower]
    stage.world.wake(follower)
    stage.run_until(lambda: bool(told), 1.0, "the read is answered")
    assert told[0] is not None


def test_what_cannot_be_told_to_anybody_keeps_nobody_busy() -> None:
    """A peer whose leader is out of reach waits for the connection, and does not try every few milliseconds."""
    stage = ScenarioCluster(100)
    leader = stage.leader()
    alone = stage.others(leader)[0]
    with stage.partition(alone):
        stage.run(5.0)
        peer = stage.peer(alone)
        assert peer.raft.leader is not None
        assert not peer.raft.is_reachable(peer.raft.leader)
        steps: list[str] = []
        stage.world.watchers.append(lambda machine: steps.append(machine.id))
        asked = stage.submit(alone, deadline_s=2.0)
        stage.run(1.9)
        assert not asked.answered()
        assert steps.count(alone) < 50
    stage.run_until(asked.answered, 5.0, "it is answered")


def ignore(_outcome: Outcome, _index: int) -> None:
    """Nobody waits for the answer."""


def digest_of(profile: str) -> str:
    """What happened, event by event, in a few seconds of that profile."""
    outcome = play(generate_scenario(1, replace(PROFILES[profile], seconds=2.0)))
    assert outcome.violation is None
    return outcome.report.digest


def disable_idle_checks(patch: Patcher) -> None:
    """No part of a peer is passed over in any step."""
    step = Peer.step

    def thorough(self: Peer) -> None:
        self.ticker.request_tick()
        self.leading.on_connection_change()
        self.attempts.busy, self.proposer.due = True, NOW
        step(self)

    patch.setattr(Peer, "step", thorough)


@pytest.mark.parametrize("profile", ["islands", "members", "versions"])
def test_whoever_is_not_asked_in_a_step_had_nothing_to_do(profile: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Most parts of a peer are passed over in most steps. Not one event is another, or comes at another time, when all
    are asked always: nobody sleeps through his moment, and to be asked in vain is harmless."""
    before = digest_of(profile)
    disable_idle_checks(monkeypatch)
    assert digest_of(profile) == before


@pytest.mark.parametrize("name", ["history_fetched_from_another", "frozen_worker_returns", "work_on_an_island"])
def test_nor_had_he_where_a_peer_was_away_for_long(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """What a few seconds do not bring: a snapshot installed, a gap in history, a session lost, work without the log."""
    scenario = load_scenario(SCENARIOS_DIR / f"{name}.yaml")
    before = play(scenario).report.digest
    disable_idle_checks(monkeypatch)
    assert play(scenario).report.digest == before


RARE_INPUTS: dict[str, Callable[[Peer], None]] = {
    "other handlers": lambda peer: peer.describe(PeerDescriptor("", 1, ("another",))),
    "more places": lambda peer: peer.set_slots(99),
    "a wish for another leader": lambda peer: peer.transfers.request("", peer.now() + 9.0, ignore),
    "a wish for another member": lambda peer: peer.membership.change(
        ConfChange("z", "nonvoter"), peer.now() + 9.0, ignore
    ),
    "a wish for a copy": lambda peer: peer.backups.request(peer.now() + 9.0, lambda _copy: None),
}


@pytest.mark.parametrize("gift", RARE_INPUTS)
def test_whoever_is_given_something_sees_to_it_with_the_next_step(gift: str) -> None:
    """Rare inputs, which the profiles above do not bring: their parts would sleep for up to a second."""
    stage = ScenarioCluster(101)
    peer = stage.peer(stage.others(stage.leader())[0])
    stage.run_until(lambda: peer.ticker.due > peer.now(), 5.0, "none of the parts has anything to do")
    RARE_INPUTS[gift](peer)
    assert peer.ticker.due <= peer.now()


def test_a_part_that_nobody_calls_in_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    """The comparison above is worth something."""
    monkeypatch.setattr(Ticker, "request_tick", lambda _self: None)
    before = digest_of("islands")
    monkeypatch.undo()
    disable_idle_checks(monkeypatch)
    assert digest_of("islands") != before


def test_a_leader_that_was_asked_to_hand_on_and_lost_the_others_keeps_nobody_busy() -> None:
    """It leads no more, nobody else can be asked, and until the deadline there is nothing to do about it."""
    stage = ScenarioCluster(101)
    leader = stage.leader()
    peer = stage.peer(leader)
    answers: list[Outcome] = []
    with stage.partition(leader):
        peer.transfers.request("", peer.now() + 5.0, lambda outcome, _index: answers.append(outcome))
        stage.world.wake(leader)
        steps: list[str] = []
        stage.world.watchers.append(lambda machine: steps.append(machine.id))
        stage.run(4.5)
        assert peer.raft.leader is None
        assert not answers
        assert steps.count(leader) < 200
        stage.run(1.0)
        assert isinstance(answers[0], Unknown)

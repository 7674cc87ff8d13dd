"""Few steps: what can be done in the step in which it is asked is not put off to another."""

from collections.abc import Callable

import pytest
from msgspec.structs import replace

from quorate.consensus.agenda import NOW, Agenda
from quorate.consensus.commands import Outcome, SessionInfo, Unknown
from quorate.consensus.frames import AskIndex, Message
from quorate.consensus.members import Change
from quorate.consensus.peer import Peer
from quorate.netsim.directed.stage import Stage
from quorate.netsim.directed.tap import Tap
from quorate.netsim.patch import Patching
from quorate.netsim.play import play
from quorate.netsim.profiles import PROFILES
from quorate.netsim.reading import read
from quorate.netsim.soak import FOLDER
from quorate.netsim.swarm import draw


def test_a_read_at_a_follower_is_on_its_way_with_the_step_it_came_in() -> None:
    """One turn of its loop, not two, before the leader hears of it."""
    stage = Stage(99)
    follower = stage.others(stage.leader())[0]
    stage.run(1.0)
    sent: list[str] = []
    tap = Tap(stage.world)

    def note(source: str, _target: str, message: Message) -> Message:
        if isinstance(message, AskIndex):
            sent.append(source)
        return message

    tap.rule = note
    peer = stage.peer(follower)
    told: list[int | None] = []
    peer.read(peer.now() + 5.0, told.append)
    peer.step()
    assert sent == [follower]
    stage.world.touch(follower)
    stage.until(lambda: bool(told), 1.0, "the read is answered")
    assert told[0] is not None


def test_what_cannot_be_told_to_anybody_keeps_nobody_busy() -> None:
    """A peer whose leader is out of reach waits for the connection, and does not try every few milliseconds."""
    stage = Stage(100)
    leader = stage.leader()
    alone = stage.others(leader)[0]
    with stage.partition(alone):
        stage.run(5.0)
        peer = stage.peer(alone)
        assert peer.raft.leader is not None
        assert not peer.raft.reaches(peer.raft.leader)
        steps: list[str] = []
        stage.world.watchers.append(lambda machine: steps.append(machine.id))
        asked = stage.submit(alone, deadline_s=2.0)
        stage.run(1.9)
        assert not asked.answered()
        assert steps.count(alone) < 50
    stage.until(asked.answered, 5.0, "it is answered")


def ignore(_outcome: Outcome, _index: int) -> None:
    """Nobody waits for the answer."""


def played(profile: str) -> str:
    """What happened, event by event, in a few seconds of that profile."""
    outcome = play(draw(1, replace(PROFILES[profile], seconds=2.0)))
    assert outcome.violation is None
    return outcome.report.digest


def ask_everybody(patch: Patching) -> None:
    """No part of a peer is passed over in any step."""
    step = Peer.step

    def thorough(self: Peer) -> None:
        self.agenda.call()
        self.leading.look_again()
        self.attempts.busy, self.proposer.due = True, NOW
        step(self)

    patch.setattr(Peer, "step", thorough)


@pytest.mark.parametrize("profile", ["islands", "members", "versions"])
def test_whoever_is_not_asked_in_a_step_had_nothing_to_do(profile: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Most parts of a peer are passed over in most steps. Not one event is another, or comes at another time, when all
    are asked always: nobody sleeps through his moment, and to be asked in vain is harmless."""
    before = played(profile)
    ask_everybody(monkeypatch)
    assert played(profile) == before


@pytest.mark.parametrize("name", ["history_fetched_from_another", "frozen_worker_returns", "work_on_an_island"])
def test_nor_had_he_where_a_peer_was_away_for_long(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """What a few seconds do not bring: a snapshot installed, a gap in history, a session lost, work without the log."""
    scenario = read(FOLDER / f"{name}.yaml")
    before = play(scenario).report.digest
    ask_everybody(monkeypatch)
    assert play(scenario).report.digest == before


GIFTS: dict[str, Callable[[Peer], None]] = {
    "other handlers": lambda peer: peer.describe(SessionInfo("", 1, ("another",))),
    "more places": lambda peer: peer.hold(99),
    "a wish for another leader": lambda peer: peer.transfers.ask("", peer.now() + 9.0, ignore),
    "a wish for another member": lambda peer: peer.membership.change(Change("z", "nonvoter"), peer.now() + 9.0, ignore),
    "a wish for a copy": lambda peer: peer.saving.ask(peer.now() + 9.0, lambda _copy: None),
}


@pytest.mark.parametrize("gift", GIFTS)
def test_whoever_is_given_something_sees_to_it_with_the_next_step(gift: str) -> None:
    """Rare inputs, which the profiles above do not bring: their parts would sleep for up to a second."""
    stage = Stage(101)
    peer = stage.peer(stage.others(stage.leader())[0])
    stage.until(lambda: peer.agenda.due > peer.now(), 5.0, "none of the parts has anything to do")
    GIFTS[gift](peer)
    assert peer.agenda.due <= peer.now()


def test_a_part_that_nobody_calls_in_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    """The comparison above is worth something."""
    monkeypatch.setattr(Agenda, "call", lambda _self: None)
    before = played("islands")
    monkeypatch.undo()
    ask_everybody(monkeypatch)
    assert played("islands") != before


def test_a_leader_that_was_asked_to_hand_on_and_lost_the_others_keeps_nobody_busy() -> None:
    """It leads no more, nobody else can be asked, and until the deadline there is nothing to do about it."""
    stage = Stage(101)
    leader = stage.leader()
    peer = stage.peer(leader)
    answers: list[Outcome] = []
    with stage.partition(leader):
        peer.transfers.ask("", peer.now() + 5.0, lambda outcome, _index: answers.append(outcome))
        stage.world.touch(leader)
        steps: list[str] = []
        stage.world.watchers.append(lambda machine: steps.append(machine.id))
        stage.run(4.5)
        assert peer.raft.leader is None
        assert not answers
        assert steps.count(leader) < 200
        stage.run(1.0)
        assert isinstance(answers[0], Unknown)

"""A task gets the version of its handler that the rollout gives it, on a peer that has it, whatever happens meanwhile.

Law: who gets the new is reckoned here again from the rollout as the log has it, and from the task. In an entry that
changes the rollout, what held before it is right too; so is what a peer had said before. What workers are then told to
run is that version.
"""

from hashlib import blake2b
from typing import NamedTuple

from quorate.consensus.commands import OpenSession, SetRollout
from quorate.consensus.events import RolloutEvent, TaskEvent
from quorate.netsim.checkers.ledger import Ledger, Line, Reader
from quorate.netsim.violation import Violation
from quorate.netsim.work import HANDLER
from quorate.netsim.world import World
from quorate.scheduling.task import TaskId

FIRST = "1"


class Trial(NamedTuple):
    """`share`: in hundredths of a percent."""

    old: str
    new: str
    share: int


class VersionKept(Reader):
    name = "version_kept"

    def __init__(self, world: World, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._world = world
        self._trial: Trial | None = None
        self._said: dict[str, set[str]] = {}
        """The versions that each peer has, as it said when it opened its session."""
        self._given: dict[tuple[TaskId, int], set[str]] = {}
        """By task and fence: what the attempt may be of."""

    def read(self, line: Line) -> None:
        held = [self._trial]
        said = dict(self._said)
        for one in line.commands:
            if isinstance(one, OpenSession):
                self._said[one.peer] = versions = set(one.info.versions.get(HANDLER, (FIRST,)))
                said[one.peer] = said.get(one.peer, set()) | versions
        asked = [command for command in line.commands if isinstance(command, SetRollout)]
        for event in line.events:
            if not isinstance(event, RolloutEvent):
                continue
            if event.kind in ("promoted", "rolled_back"):
                held.append(_settled(held[-1], event.kind))
            else:
                command = asked.pop(0)
                held.append(Trial(command.old, command.new, command.share))
        self._trial = held[-1]
        trials = [trial for trial in held if trial is not None]
        if len(trials) < len(held):
            return  # until a moment ago everybody ran what he had
        for event in line.tasks:
            if event.kind == "running" and event.handler == HANDLER:
                self._granted(line.at, event, trials, said.get(event.peer, {FIRST}))

    def _granted(self, at: int, event: TaskEvent, trials: list[Trial], has: set[str]) -> None:
        wanted = {_version(trial, event.record.key or event.task) for trial in trials}
        if not wanted & has:
            text = f"entry {at} grants {event.task} to {event.peer}, which has {_listed(has)}, not {_listed(wanted)}"
            raise Violation(self.name, text)
        self._given[event.task, event.fence] = wanted & has

    def end(self) -> None:
        for peer, _, attempt, _ in self._world.began:
            wanted = self._given.get((attempt.task, attempt.fence))
            if wanted is not None and attempt.version not in wanted:
                text = f"{peer} runs {attempt.task} with version {attempt.version!r}, not {_listed(wanted)}"
                raise Violation(self.name, text)


def _settled(trial: Trial | None, how: str) -> Trial | None:
    return None if trial is None else trial._replace(share=10_000 if how == "promoted" else 0)


def _version(trial: Trial, who: str) -> str:
    digest = blake2b(f"{HANDLER}\0{trial.new}\0{who}".encode(), digest_size=8).digest()
    return trial.new if int.from_bytes(digest, "big") % 10_000 < trial.share else trial.old


def _listed(versions: set[str]) -> str:
    return " or ".join(sorted(versions))

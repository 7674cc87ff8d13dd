"""A task gets the version of its handler that the rollout gives it, on a peer that has it, whatever happens meanwhile.

Law: who gets the new is reckoned here again from the rollout as the log has it, and from the task. In an entry that
changes the rollout, what held before it is right too; so is what a peer had said before. What workers are then told to
run is that version.
"""

from hashlib import blake2b
from typing import NamedTuple

from quorate.consensus.protocol.commands import OpenSession, SetRollout
from quorate.consensus.protocol.events import RolloutEvent, TaskEvent
from quorate.netsim.checkers.core.ledger import Ledger, LedgerChecker, LedgerEntry
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.workers import HANDLER
from quorate.netsim.world.world import World
from quorate.scheduling.model.task import TaskId

DEFAULT_VERSION = "1"


class RolloutModel(NamedTuple):
    """`share`: in hundredths of a percent."""

    old: str
    new: str
    share: int


class RolloutsEnforced(LedgerChecker):
    name = "version_kept"

    def __init__(self, world: World, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._world = world
        self._rollout: RolloutModel | None = None
        self._advertised: dict[str, set[str]] = {}
        """The versions that each peer has, as it said when it opened its session."""
        self._allowed: dict[tuple[TaskId, int], set[str]] = {}
        """By task and fence: what the attempt may be of."""

    def read(self, line: LedgerEntry) -> None:
        held = [self._rollout]
        said = dict(self._advertised)
        for one in line.commands:
            if isinstance(one, OpenSession):
                self._advertised[one.peer] = versions = set(one.info.versions.get(HANDLER, (DEFAULT_VERSION,)))
                said[one.peer] = said.get(one.peer, set()) | versions
        asked = [command for command in line.commands if isinstance(command, SetRollout)]
        for event in line.events:
            if not isinstance(event, RolloutEvent):
                continue
            if event.kind in ("promoted", "rolled_back"):
                held.append(_finish_rollout(held[-1], event.kind))
            else:
                command = asked.pop(0)
                held.append(RolloutModel(command.old, command.new, command.share))
        self._rollout = held[-1]
        trials = [trial for trial in held if trial is not None]
        if len(trials) < len(held):
            return  # until a moment ago everybody ran what he had
        for event in line.tasks:
            if event.kind == "running" and event.handler == HANDLER:
                self._check_grant(line.at, event, trials, said.get(event.peer, {DEFAULT_VERSION}))

    def _check_grant(self, at: int, event: TaskEvent, trials: list[RolloutModel], has: set[str]) -> None:
        wanted = {_expected_version(trial, event.record.key or event.task) for trial in trials}
        if not wanted & has:
            text = f"entry {at} grants {event.task} to {event.peer}, which has {_format_versions(has)}, not {_format_versions(wanted)}"
            raise Violation(self.name, text)
        self._allowed[event.task, event.fence] = wanted & has

    def end(self) -> None:
        for peer, _, attempt, _ in self._world.started_attempts:
            wanted = self._allowed.get((attempt.task, attempt.fence))
            if wanted is not None and attempt.version not in wanted:
                text = f"{peer} runs {attempt.task} with version {attempt.version!r}, not {_format_versions(wanted)}"
                raise Violation(self.name, text)


def _finish_rollout(trial: RolloutModel | None, how: str) -> RolloutModel | None:
    return None if trial is None else trial._replace(share=10_000 if how == "promoted" else 0)


def _expected_version(trial: RolloutModel, who: str) -> str:
    digest = blake2b(f"{HANDLER}\0{trial.new}\0{who}".encode(), digest_size=8).digest()
    return trial.new if int.from_bytes(digest, "big") % 10_000 < trial.share else trial.old


def _format_versions(versions: set[str]) -> str:
    return " or ".join(sorted(versions))

"""Check that each task runs the handler version that the rollout assigns, on a peer that has this version.

The checker computes the assignment independently from the log. In a log entry that changes the rollout or a peer's
advertised versions, both the old and the new values are accepted.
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
    """The state of a rollout.

    `share` is the fraction of tasks that run the new version, in hundredths of a percent.
    """

    old: str
    new: str
    share: int


class RolloutsEnforced(LedgerChecker):
    name = "rollouts_enforced"

    def __init__(self, world: World, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._world = world
        self._rollout: RolloutModel | None = None
        self._advertised: dict[str, set[str]] = {}
        """The handler versions that each peer advertised when it opened its session."""
        self._allowed: dict[tuple[TaskId, int], set[str]] = {}
        """The handler versions that each attempt may run, by (task, fencing token)."""

    def read(self, entry: LedgerEntry) -> None:
        states = [self._rollout]
        advertised = dict(self._advertised)
        for logged in entry.commands:
            if isinstance(logged, OpenSession):
                self._advertised[logged.peer] = versions = set(logged.info.versions.get(HANDLER, (DEFAULT_VERSION,)))
                advertised[logged.peer] = advertised.get(logged.peer, set()) | versions
        requested = [logged for logged in entry.commands if isinstance(logged, SetRollout) and logged.name == HANDLER]
        for event in entry.events:
            if not isinstance(event, RolloutEvent) or event.name != HANDLER:
                continue
            if event.kind == "deleted":
                states.append(None)
            elif event.kind in ("promoted", "rolled_back"):
                states.append(_finish_rollout(states[-1], event.kind))
            else:
                command = requested.pop(0)
                states.append(RolloutModel(command.old, command.new, command.share))
        self._rollout = states[-1]
        rollouts = [rollout for rollout in states if rollout is not None]
        if len(rollouts) < len(states):
            return  # There was no rollout at some point of this entry, so any version is allowed.
        for event in entry.tasks:
            if event.kind == "running" and event.handler == HANDLER:
                self._check_grant(entry.at, event, rollouts, advertised.get(event.peer, {DEFAULT_VERSION}))

    def _check_grant(self, index: int, event: TaskEvent, rollouts: list[RolloutModel], available: set[str]) -> None:
        expected = {_expected_version(rollout, event.record.key or event.task) for rollout in rollouts}
        if not expected & available:
            text = (
                f"log entry {index} assigns task {event.task} to peer {event.peer}, which has handler "
                f"version {_format_versions(available)}, but the rollout requires version "
                f"{_format_versions(expected)}"
            )
            raise Violation(self.name, text)
        self._allowed[event.task, event.fence] = expected & available

    def end(self) -> None:
        for peer, _, attempt, _ in self._world.started_attempts:
            expected = self._allowed.get((attempt.task, attempt.fence))
            if expected is not None and attempt.version not in expected:
                text = (
                    f"peer {peer} runs task {attempt.task} with handler version {attempt.version!r}, but the "
                    f"rollout requires version {_format_versions(expected)}"
                )
                raise Violation(self.name, text)


def _finish_rollout(rollout: RolloutModel | None, outcome: str) -> RolloutModel | None:
    return None if rollout is None else rollout._replace(share=10_000 if outcome == "promoted" else 0)


def _expected_version(rollout: RolloutModel, routing_key: str) -> str:
    digest = blake2b(f"{HANDLER}\0{rollout.new}\0{routing_key}".encode(), digest_size=8).digest()
    return rollout.new if int.from_bytes(digest, "big") % 10_000 < rollout.share else rollout.old


def _format_versions(versions: set[str]) -> str:
    return " or ".join(sorted(versions))

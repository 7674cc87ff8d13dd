"""Check that a task runs only on a peer with the right resources, handler version and signature."""

from hashlib import blake2b
from typing import NamedTuple

import msgspec

from quorate.consensus.protocol.commands import OpenSession, SetRollout
from quorate.consensus.protocol.events import RolloutEvent, SessionEvent, TaskEvent
from quorate.netsim.checkers.core.checker import LedgerChecker
from quorate.netsim.checkers.core.ledger import LedgerEntry
from quorate.netsim.world.workers import HANDLER
from quorate.scheduling.model.declaration import Signature
from quorate.scheduling.model.task import State, TaskId, TaskOptions

SessionKey = tuple[str, int]
"""A peer ID and its incarnation."""


class PlacementEnforced(LedgerChecker):
    """Checks placement constraints and resource limits against the scenario's host configuration.

    Invariant: a task is assigned only to a peer in an allowed region, and a peer's running attempts never require more
    resources than the peer has.
    """

    _running: dict[TaskId, tuple[str, dict[str, int]]] = {}
    """The peer and the resource requirements of each running attempt."""

    def on_task_event(self, _entry: LedgerEntry, event: TaskEvent) -> None:
        options = event.record.options
        if options is None or not (options.requires or options.where):
            return
        if event.state is not State.RUNNING:
            self._running.pop(event.task, None)
        elif event.kind == "running":
            self._running[event.task] = (event.peer, options.requires)
            self._check_grant(event, options)

    def _check_grant(self, event: TaskEvent, options: TaskOptions) -> None:
        info = self.world.info_of(event.peer)
        for constraint in options.where:
            if (constraint.attribute, constraint.operator) == ("region", "in") and info.region not in constraint.values:
                raise self.bad_entry(
                    f"assigns task {event.task} to peer {event.peer} in region {info.region!r}, but the allowed "
                    f"regions are {', '.join(constraint.values)}"
                )
        for name in options.requires:
            held = sum(required.get(name, 0) for peer, required in self._running.values() if peer == event.peer)
            if held > info.resources.get(name, 0):
                raise self.bad_entry(
                    f"assigns task {event.task} to peer {event.peer}, which overcommits the resource {name}: tasks "
                    f"require {held}, but the peer has {info.resources.get(name, 0)} (in thousandths of a unit)"
                )


DEFAULT_VERSION = "1"


class RolloutModel(NamedTuple):
    """The state of a rollout.

    `share` is the fraction of tasks that run the new version, in hundredths of a percent.
    """

    old: str
    new: str
    share: int


class RolloutsEnforced(LedgerChecker):
    """Checks that each task runs the handler version that the rollout assigns, on a peer that has this version.

    The checker computes the assignment independently from the log. In a log entry that changes the rollout or a peer's
    advertised versions, both the old and the new values are accepted. A task may use the rollout's other version if,
    while it was ready, every live peer with its own version rejected its arguments.
    """

    _rollout: RolloutModel | None = None
    _advertised: dict[str, set[str]] = {}
    """The handler versions that each peer advertised when it opened its session."""
    _allowed: dict[tuple[TaskId, int], set[str]] = {}
    """The handler versions that each attempt may run, by (task, fencing token)."""
    _open: set[SessionKey] = set()
    _ready_at: dict[TaskId, int] = {}
    """The log index at which each ready task became ready."""
    _outdated_until: dict[str, int] = {}
    """For each version, the last log entry before which it had live peers, and all of them were outdated."""

    def read(self, entry: LedgerEntry) -> None:
        self._track_outdated_versions(entry)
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
        for event in entry.tasks:
            # If there was no rollout at some point of this entry, any version is allowed.
            if event.kind == "running" and event.handler == HANDLER and len(rollouts) == len(states):
                self._check_grant(event, rollouts, advertised.get(event.peer, {DEFAULT_VERSION}))
            if event.state is State.READY:
                self._ready_at.setdefault(event.task, entry.at)
            else:
                self._ready_at.pop(event.task, None)

    def _track_outdated_versions(self, entry: LedgerEntry) -> None:
        outdated = set[str]()
        current = set[str]()
        for peer, _ in self._open:
            (outdated if peer in self.world.conditions.outdated else current).update(self._advertised.get(peer, ()))
        self._outdated_until.update(dict.fromkeys(outdated - current, entry.at))
        for event in entry.events:
            if isinstance(event, SessionEvent) and event.kind == "opened":
                self._open.add((event.peer, event.incarnation))
            elif isinstance(event, SessionEvent) and event.kind != "renewed":
                self._open.discard((event.peer, event.incarnation))

    def _may_use_other_version(self, event: TaskEvent, version: str) -> bool:
        """Return whether only outdated peers had a ready task's version. Their handler accepts no arguments."""
        was_outdated = self._outdated_until.get(version, 0) > self._ready_at.get(event.task, self.index)
        return was_outdated and bool(msgspec.json.decode(event.record.args))

    def _check_grant(self, event: TaskEvent, rollouts: list[RolloutModel], available: set[str]) -> None:
        expected = {_expected_version(rollout, event.record.key or event.task) for rollout in rollouts}
        if any(self._may_use_other_version(event, version) for version in expected):
            in_progress = [rollout for rollout in rollouts if 0 < rollout.share < 10_000]
            expected |= {version for rollout in in_progress for version in (rollout.old, rollout.new)}
        if not expected & available:
            raise self.bad_entry(
                f"assigns task {event.task} to peer {event.peer}, which has handler version "
                f"{_format_versions(available)}, but the rollout requires version {_format_versions(expected)}"
            )
        self._allowed[event.task, event.fence] = expected & available

    def end(self) -> None:
        for peer, _, attempt, *_ in self.world.started_attempts:
            expected = self._allowed.get((attempt.task, attempt.fence))
            if expected is not None and attempt.version not in expected:
                raise self.violation(
                    f"peer {peer} runs task {attempt.task} with handler version {attempt.version!r}, but the rollout "
                    f"requires version {_format_versions(expected)}"
                )


def _finish_rollout(rollout: RolloutModel | None, outcome: str) -> RolloutModel | None:
    return None if rollout is None else rollout._replace(share=10_000 if outcome == "promoted" else 0)


def _expected_version(rollout: RolloutModel, routing_key: str) -> str:
    digest = blake2b(f"{HANDLER}\0{rollout.new}\0{routing_key}".encode(), digest_size=8).digest()
    return rollout.new if int.from_bytes(digest, "big") % 10_000 < rollout.share else rollout.old


def _format_versions(versions: set[str]) -> str:
    return " or ".join(sorted(versions))


HANDLER_OUTCOMES = ("succeeded", "retrying", "snoozed")
"""Event kinds which show that the attempt's handler ran."""


class ArgumentsAccepted(LedgerChecker):
    """Checks that a task runs on a peer whose handler accepts its arguments, while the peers run different code.

    Invariant: a peer does not run a task that its handler rejects if a peer that accepts the task has a session during
    the whole attempt. The checker reads the signatures from the log and compares argument names itself.
    """

    _signatures: dict[SessionKey, Signature] = {}
    _open: set[SessionKey] = set()
    _misrouted: dict[TaskId, tuple[int, set[SessionKey]]] = {}
    """For each attempt on a peer that rejects it, the fencing token and the open sessions that accept it."""

    def read(self, entry: LedgerEntry) -> None:
        for command in entry.commands:
            if isinstance(command, OpenSession):
                for declaration in command.info.declared:
                    if declaration.name == HANDLER and declaration.signature is not None:
                        self._signatures[command.peer, command.incarnation] = declaration.signature
                    elif declaration.name == HANDLER:  # The last declaration wins, and a deploy adds one.
                        self._signatures.pop((command.peer, command.incarnation), None)
        if not self._signatures:
            return
        for event in entry.events:
            if isinstance(event, SessionEvent):
                self._on_session_event(event)
            elif isinstance(event, TaskEvent) and event.handler == HANDLER:
                self._on_task_event(event)

    def _on_session_event(self, event: SessionEvent) -> None:
        session = (event.peer, event.incarnation)
        if event.kind == "opened":
            self._open.add(session)
        elif event.kind != "renewed":
            self._open.discard(session)
            for _, accepting in self._misrouted.values():
                accepting.discard(session)

    def _on_task_event(self, event: TaskEvent) -> None:
        if event.kind == "running":
            self._misrouted.pop(event.task, None)
            if event.record.options is not None and event.record.options.on_failure is not None:
                return  # The event does not show whether the attempt uses the failure handler's arguments.
            names = set(msgspec.json.decode(event.record.args))
            accepting = {session for session in self._open if self._accepts(session, names)}
            if (event.peer, event.incarnation) not in accepting:
                self._misrouted[event.task] = (event.fence, accepting)
        elif event.kind in HANDLER_OUTCOMES:
            fence, accepting = self._misrouted.pop(event.task, (0, set()))
            if accepting and fence == event.fence:
                raise self.bad_entry(
                    f"ends an attempt of task {event.task} on peer {event.peer}, whose handler does not accept the "
                    f"arguments, although the handler of peer {min(accepting)[0]} does"
                )

    def _accepts(self, session: SessionKey, names: set[str]) -> bool:
        signature = self._signatures.get(session)
        return signature is None or signature.var_keyword or names <= set(signature.named)

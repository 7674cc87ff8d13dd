"""Route each task to the peers whose handler accepts its arguments, while peers run different code.

If some live peers accept a task's arguments, only they may claim it. If none does, but the declaration that is in
effect does, the task waits for a peer with that code. Otherwise, no known code accepts the arguments, so any peer
may claim the task, and the attempt fails with `BadArguments`.

Invariants:

- Peers respect these routes when they claim and start tasks. Applying a log entry never inspects task arguments.
- Arguments are not decoded while all live peers declare the same signature.
"""

from collections.abc import Iterable, Iterator, Mapping

from quorate.consensus.fsm.records.core import HandlerRecord, PeerSession
from quorate.consensus.fsm.records.sort_keys import SortedInts, seq_in
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.store.versions import (
    SCAN_LIMIT,
    allowed_versions,
    handler_rollout,
    has_version,
    pinned_version,
    runnable_keys,
    sample_keys,
    version_for,
    versions_of,
)
from quorate.scheduling.model.declaration import Declaration, Signature, accepts_arguments, find_json_mismatch
from quorate.scheduling.model.rollout import active_variants
from quorate.scheduling.model.task import Task, TaskId

MAX_CACHED_ROUTES = 50_000
CHECK_BUDGET_BYTES = 32 * 1024
"""The size of the arguments that one search checks per `SCAN_LIMIT` tasks. The checks block the event loop."""
CHECK_OVERHEAD_BYTES = 48
"""The fixed cost of checking one task, as an equivalent size of arguments."""

Route = Mapping[str, str]
"""The peers that may run a task. Each maps to "", or to the version that replaces the one that a rollout selects."""


class ArgumentRouter:
    """Computes routes from the replicated declarations, and caches them until a declaration or rollout changes."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._checked_index = -1
        """The log index at which `_drop_outdated_routes` last checked the cache."""
        self._inputs: dict[str, tuple[object, ...]] = {}
        """For each handler that has cached routes, the state from which they were computed."""
        self._routes: dict[tuple[TaskId, bool, int], Route | None] = {}
        """The cached routes, by the `_cache_key` of their task."""

    def is_mixed(self, handler: str) -> bool:
        """Return whether the signature of a handler depends on the peer or on the version that a rollout selects."""
        record = self._store.handlers.records.get(handler)
        if record is None or record.declared is None:
            return False
        latest = record.declared
        # `signature` is that of the handler's oldest version, and `signatures` has those of newer versions that differ
        # from it. A rollout can select such a version.
        if latest.signatures and handler in self._store.rollouts.records:
            return True
        # `differing` has the declarations of live peers that differ from the latest, but not always in a signature.
        return bool(record.differing) and any(
            (other.signature, other.signatures) != (latest.signature, latest.signatures)
            for other in record.differing.values()
        )

    def declarations(self, handler: str, local: Declaration | None) -> list[Declaration]:
        """List the `local` declaration of a handler, the latest one, and those of the live peers that differ."""
        record = self._store.handlers.records.get(handler)
        found = (local,) if record is None else (local, record.declared, *record.differing.values())
        return [declaration for declaration in found if declaration is not None]

    def signatures(self, handler: str, local: Declaration | None) -> Iterator[Signature | None]:
        """Yield each signature with which a new task could run, starting with that of the `local` declaration.

        None stands for a declaration without a signature, which counts as accepting any arguments.
        """
        rollout = handler_rollout(self._store, handler)
        # A rollout decides which versions of the handler run. Without one, the oldest version runs, which "" selects.
        versions = ("",) if rollout is None else active_variants(rollout)
        for declaration in self.declarations(handler, local):
            yield from (declaration.of_version(version).signature for version in versions)

    def prefers_other_peer(self, handler: str, args: bytes, peer: str) -> bool:
        """Return whether `peer` rejects the arguments of a new task, and another live peer accepts them.

        A peer in a minority partition asks this before it runs a task itself. Each peer is judged by the oldest version
        of the handler that it has, which is the one that runs unless a rollout selects another.
        """
        if not self.is_mixed(handler):
            return False
        record = self._store.handlers.records[handler]
        # The argument "" is the version, and stands for the oldest one (see `Declaration.of_version`).
        accepts = {item.peer: _accepts(record.declaration_on(item.peer), "", args) for item in self._serving(handler)}
        # `peer` is missing if it has no session or lacks the handler. It is then not known to reject the arguments.
        return not accepts.get(peer, True) and any(accepts.values())

    def route(self, task: Task) -> Route | None:
        """Return the peers that may run a task, or None if its arguments do not restrict them."""
        return self._cached_route(task) if self.is_mixed(task.current_handler) else None

    def allows(self, task: Task, peer: str) -> bool:
        """Return whether the arguments of a task let a peer run it."""
        route = self.route(task)
        return route is None or peer in route

    def describe_mismatch(self, task: Task, peer: str) -> str:
        """Explain why a peer's handler rejects the arguments of a task."""
        handler = task.current_handler
        declaration = self._store.handlers.records[handler].declaration_on(peer)
        version = version_for(self._store, task, peer)
        args = task.current_args
        mismatch = None if declaration is None else find_json_mismatch(declaration.of_version(version), args)
        return f"{handler} does not accept the arguments" + ("" if mismatch is None else f": {mismatch.problem}")

    def sessions_for(self, task: Task) -> Mapping[str, PeerSession]:
        """Return the sessions of the peers that have the task's handler version and accept its arguments."""
        store = self._store
        route = self.route(task)
        sessions = store.sessions.records
        if route is not None:
            return {peer: sessions[peer] for peer in route}
        # Only a rollout or a started workflow requires a particular version.
        if task.current_handler not in store.rollouts.records and task.id not in store.workflows.journals.records:
            return sessions
        if pinned := pinned_version(store, task):  # It is the same for all peers.
            handler = task.current_handler
            return {peer: session for peer, session in sessions.items() if pinned in versions_of(session.info, handler)}
        return {peer: session for peer, session in sessions.items() if has_version(store, session, task)}

    def runnable_keys(self, session: PeerSession, keys: SortedInts) -> Iterable[int]:
        """Filter the sort keys of one scheduling class, keeping the tasks that the peer has the code for.

        `keys` must not be empty, because the first task supplies the handler of the class. Unless that handler
        `is_mixed`, `versions.runnable_keys` checks only the handler version. For a mixed handler, the route of each
        task applies too. Both checks may examine only a sample, so the result can omit runnable tasks.
        """
        store = self._store
        by_seq = store.by_seq
        if not self.is_mixed(by_seq[seq_in(keys.head[0])].current_handler):
            return runnable_keys(store, session, keys)
        return self._routed_keys(session, keys)

    def _routed_keys(self, session: PeerSession, keys: SortedInts) -> Iterator[int]:
        """Yield the sort keys of the tasks that a peer can run, for a handler whose signature differs between peers.

        Only a sample of the class is searched: up to three parts of `SCAN_LIMIT` tasks, from its front, middle and end.
        Computing a route decodes the task's arguments, so each part may decode only `CHECK_BUDGET_BYTES`. Cached routes
        cost nothing, so the next call gets further than this one.
        """
        store = self._store
        has_found = False
        budget = 0
        self._drop_outdated_routes()
        for position, key in enumerate(sample_keys(store, keys)):
            # Each part has its own budget, so that large arguments at the front cannot hide the rest of the sample.
            if position % SCAN_LIMIT == 0:
                budget = CHECK_BUDGET_BYTES
            task = store.by_seq[seq_in(key)]
            if _cache_key(task) not in self._routes:
                if budget <= 0 and has_found:
                    return  # Later tasks must not overtake the unchecked ones while the peer has other work.
                if budget <= 0:
                    continue  # The peer has no work yet, so look for some in the next part.
                budget -= CHECK_OVERHEAD_BYTES + len(task.current_args)
            route = self._cached_route(task)
            # A route lists the peers that may run the task. Without one, the arguments do not restrict the peers.
            is_runnable = has_version(store, session, task) if route is None else session.peer in route
            if is_runnable:
                has_found = True
                yield key

    def _drop_outdated_routes(self) -> None:
        """Clear the cache if it is too large, or if a log entry has changed what the routes depend on.

        The check runs at most once for each applied log index.
        """
        if self._checked_index != self._store.now.index:
            self._checked_index = self._store.now.index
            is_outdated = any(self._inputs_of(handler) != inputs for handler, inputs in self._inputs.items())
            if is_outdated or len(self._routes) > MAX_CACHED_ROUTES:
                self._inputs.clear()
                self._routes.clear()

    def _cached_route(self, task: Task) -> Route | None:
        """Return the route of a task whose handler `is_mixed`. Its arguments are decoded only the first time."""
        self._drop_outdated_routes()
        key = _cache_key(task)
        if key not in self._routes:
            handler = task.current_handler
            if handler not in self._inputs:
                self._inputs[handler] = self._inputs_of(handler)
            self._routes[key] = self._compute_route(self._store.handlers.records[handler], task)
        return self._routes[key]

    def _inputs_of(self, handler: str) -> tuple[object, ...]:
        """Return the state that determines the routes of a handler's tasks, to detect outdated cached routes."""
        record = self._store.handlers.records[handler]
        rollout = self._store.rollouts.records.get(handler)
        peers = {peer: session.info for peer, session in self._store.sessions.records.items()}
        inputs = (record.declared, dict(record.differing), peers)
        if rollout is None:
            return inputs
        return *inputs, rollout.state, rollout.old, rollout.new, rollout.share, rollout.namespaces, rollout.peers

    def _serving(self, handler: str) -> list[PeerSession]:
        """List the sessions of the peers that have a handler, sorted by peer."""
        sessions = self._store.sessions.records
        return [sessions[peer] for peer in sorted(sessions) if handler in sessions[peer].info.handlers]

    def _compute_route(self, record: HandlerRecord, task: Task) -> Route | None:
        """Return the peers that accept a task's arguments. There are three kinds of result.

        A route with peers restricts the task to them. An empty route means that no live peer accepts the arguments but
        the latest declaration does, so the task waits for a peer with that code. None means that no known code accepts
        them, so any peer may claim the task and fail it.
        """
        store = self._store
        args = task.current_args
        serving = self._serving(record.name)
        with_version = [session.peer for session in serving if has_version(store, session, task)]
        versions = {peer: version_for(store, task, peer) for peer in with_version}
        # A route maps each peer to "" if it uses the version in `versions`, or else to the one that it uses instead.
        route = {peer: "" for peer in with_version if _accepts(record.declaration_on(peer), versions[peer], args)}
        if not route and with_version:
            # Every peer with the selected version rejects the arguments, so try the other version of a rollout. A
            # version that no peer provides is no reason to switch, because it may well accept the arguments.
            for session in serving:
                for version in allowed_versions(store, task, session):
                    if _accepts(record.declaration_on(session.peer), version, args):
                        route[session.peer] = version
        if route:
            return route
        # No live peer accepts the arguments, so ask the latest declaration. It is checked for no particular peer ("").
        return {} if _accepts(record.declared, version_for(store, task, ""), args) else None


def _cache_key(task: Task) -> tuple[TaskId, bool, int]:
    """Return the key under which the route of a task is cached.

    The key has the task ID, whether the task's failure handler has taken the place of its handler, and the number of
    timeline events if the task is a workflow or is debounced.
    """
    if task.runtime is None:
        return task.id, False, 0
    # A workflow's version and arguments change when it starts and restarts. Both add a timeline event, so `event_count`
    # changes too. The same holds for a submission that replaces the arguments of a debounced task.
    may_change = task.runtime.has_journal or (task.options is not None and task.options.debounce_ms > 0)
    return task.id, task.runtime.failure_handler.is_active, task.event_count if may_change else 0


def _accepts(declaration: Declaration | None, version: str, args: bytes) -> bool:
    return declaration is None or accepts_arguments(declaration.of_version(version), args)

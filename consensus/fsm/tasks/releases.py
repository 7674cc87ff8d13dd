"""Decide whose declarations are in effect while peers run different code.

A *release* is everything that a peer's code declares, so peers with the same declarations run the same release.
Releases are ordered by when the cluster first saw them, and the newest one that a live peer runs decides.

Invariants:
- A peer that starts with an older release changes nothing that a newer, live release has decided. A rollback therefore
  takes effect when the last peer with the newer release has gone.
- The end of a session changes no declaration by itself. `settle` runs when a session opens, and when the leader has
  seen a release without its workers for a while, so that workers that stop together hand nothing over to each other.
  The leader ignores the absence of a permanent peer, which is rolled back by opening another session.
- A handler that no live peer has keeps its declaration.
"""

from msgspec.structs import replace
from xxhash import xxh3_128_digest

from quorate.consensus.fsm.records.core import HandlerRecord, PeerSession, ReleaseRecord, ReplacedTypes
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.store.tables import encode
from quorate.consensus.fsm.tasks import schedules
from quorate.consensus.protocol.commands import ExpireDeclarations, PeerDescriptor
from quorate.scheduling.model.declaration import Declaration

MAX_UNUSED_RELEASES = 100
MAX_REPLACED_TYPES = 16


def register(store: Store, info: PeerDescriptor) -> int:
    """Record that a peer runs a release, and return the release's number."""
    code = PeerDescriptor(
        "", 0, info.handlers, declared=info.declared, schedules=info.schedules, versions=info.versions
    )
    digest = xxh3_128_digest(encode(code))
    records = store.releases.records
    known = records.get(digest)
    number = 1 + max([each.number for each in records.values()], default=0) if known is None else known.number
    has_workers = bool(info.application) or (known is not None and known.has_workers)
    store.releases.put(ReleaseRecord(digest, number, has_workers))
    return number


def extract_declarations(store: Store, peer: str, info: PeerDescriptor) -> PeerDescriptor:
    """Move a peer's declarations (signatures and defaults) to the handlers' records, and return `info` without them."""
    for name in info.handlers:
        if name not in store.handlers.records:
            store.handlers.put(HandlerRecord(name))
    served = frozenset(info.handlers)
    # Only a peer that serves a handler may declare it.
    for name, declared in {each.name: each for each in info.declared if each.name in served}.items():
        handler = store.handlers.records[name]
        if handler.declared is None:
            _replace_declaration(store, handler, declared)
        elif encode(handler.declared) != encode(declared):  # With NaN, `==` would depend on object identity.
            store.handlers.touch(name)
            handler.differing = dict(sorted({**handler.differing, peer: declared}.items()))
    return replace(info, declared=())


def forget_declarations(store: Store, session: PeerSession) -> None:
    """Remove a peer's declarations from the records of its handlers, which list them only if they are not in effect."""
    for name in session.info.handlers:
        handler = store.handlers.records[name]
        if session.peer in handler.differing:
            store.handlers.touch(name)
            del handler.differing[session.peer]


def expire(store: Store, _command: ExpireDeclarations) -> None:
    settle(store)


def settle(store: Store) -> None:
    """Put the declarations of the newest live releases into effect."""
    sessions = list_deciding(store)
    deciders = {name: session.peer for session in reversed(sessions) for name in session.info.handlers}
    for name, peer in deciders.items():
        handler = store.handlers.records[name]
        if peer in handler.differing:
            _replace_declaration(store, handler, handler.differing[peer])
    schedules.declare(store, sessions)

    for release in list_departed(store):
        store.releases.put(replace(release, has_workers=False))
    running = {session.release for session in store.sessions.records.values()}
    known = store.releases.records.values()
    unused = sorted((each.number, each.digest) for each in known if each.number not in running)
    for _, digest in unused[:-MAX_UNUSED_RELEASES]:
        store.releases.drop(digest)


def list_deciding(store: Store) -> list[PeerSession]:
    """Return the sessions whose declarations count, newest release first.

    A worker that is shutting down has no slots. It may finish its tasks for minutes, and must not take over from a
    newer release whose idle workers have left first, as when a deployment is scaled to zero after a rollout.
    """
    newest = max([each.number for each in store.releases.records.values()], default=0)
    sessions = store.sessions.records.values()
    deciding = [each for each in sessions if each.slots or each.release == newest or not each.info.application]
    return sorted(deciding, key=lambda session: (-session.release, session.peer))


def list_departed(store: Store) -> list[ReleaseRecord]:
    """Return the releases of workers whose last session has ended since `settle` last ran."""
    running = {session.release for session in store.sessions.records.values()}
    return [each for each in store.releases.records.values() if each.has_workers and each.number not in running]


def _replace_declaration(store: Store, handler: HandlerRecord, declared: Declaration) -> None:
    """Put a declaration into effect, so that it supplies the defaults of new tasks.

    The other declarations of live peers are retained, so that each task goes to a peer that accepts it.
    """
    store.handlers.touch(handler.name)
    differing = {}
    for peer, session in sorted(store.sessions.records.items()):
        theirs = handler.declaration_on(peer)
        if handler.name in session.info.handlers and theirs is not None and encode(theirs) != encode(declared):
            differing[peer] = theirs
    previous = handler.declared
    previous_throttle = handler.throttle
    handler.declared = declared
    handler.differing = differing
    # A workflow that was submitted before a deploy must not fail because the deploy has changed the throttle or the
    # parameter types. `now.seq`, the sequence number of the latest task, is stored to recognize such workflows.
    if handler.throttle != previous_throttle:
        handler.throttle_changed_seq = store.now.seq
    if previous is not None and previous.types_digest != declared.types_digest:
        replaced = ReplacedTypes(store.now.seq, previous.types_digest, previous.signature)
        handler.replaced_types = (*handler.replaced_types, replaced)[-MAX_REPLACED_TYPES:]

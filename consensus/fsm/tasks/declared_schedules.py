"""Create, update and delete the schedules that peers declare in code.

A schedule records the definition that each peer last advertised for it. Each definition has a revision, and the highest
revision is in effect.

Invariants:
- Advertising an unchanged definition changes nothing, so a peer that restarts with old code cannot undo a deploy.
- A schedule is deleted when no peer declares it. The end of a session does not remove a declaration.
- No declaration resumes a paused schedule, resets its counters or, unless the timing changes, moves its next run.
"""

from collections.abc import Sequence

from msgspec.structs import replace

from quorate.consensus.fsm.records.schedules import ScheduleRecord, ScheduleSource
from quorate.consensus.fsm.store.ownership import check_owned, is_replaced
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.store.tables import encode
from quorate.consensus.fsm.tasks.schedules import MAX_SCHEDULES
from quorate.consensus.protocol.commands import Applied, Done, ExpireDeclarations, Refused, reject
from quorate.scheduling.cron.schedule import DeclaredSchedule, ScheduleSpec


def check_capacity(store: Store, declared: Sequence[DeclaredSchedule]) -> Refused | None:
    """Reject declarations that exceed the limit.

    Schedules that clients created do not count, so that clients cannot prevent a peer from opening its session.
    """
    if not declared:
        return None
    addresses = {address for address, schedule in store.schedules.records.items() if schedule.sources}
    addresses.update((schedule.namespace, schedule.name) for schedule in declared)
    return reject("too_many_schedules", limit=MAX_SCHEDULES) if len(addresses) > MAX_SCHEDULES else None


def declare(store: Store, peer: str, declared: Sequence[DeclaredSchedule]) -> None:
    """Replace the set of schedules that a peer declares. Withhold those in namespaces that this shard does not own."""
    if is_replaced(store):
        return  # Keep the schedules, because a recovery can make this group serve them again.
    owned = [schedule for schedule in declared if check_owned(store, (schedule.namespace,)) is None]
    specs = {(schedule.namespace, schedule.name): schedule.spec for schedule in owned}
    for schedule in _declared_by(store, peer):
        if schedule.address not in specs:
            _withdraw(store, schedule, peer)
    for address, spec in specs.items():
        if address not in store.schedules.records:
            new = ScheduleRecord(*address, spec, store.now.index, 0, store.now.stamp, starts_ms=store.wall_ms)
            store.schedules.put(address, new)
            store.attach_schedule(new)
        _put_source(store, store.schedules.records[address], peer, spec)


def declare_withheld(store: Store) -> None:
    """Create the schedules that peers declared before this shard owned their namespaces."""
    for peer, session in sorted(store.sessions.records.items()):
        if session.info.schedules and check_capacity(store, session.info.schedules) is None:
            declare(store, peer, session.info.schedules)


def expire(store: Store, command: ExpireDeclarations) -> Applied:
    """Drop those declarations of an offline peer that no longer count."""
    if command.peer not in store.sessions.records:
        for schedule in _declared_by(store, command.peer):
            if schedule.can_expire(command.peer, is_member=command.is_member):
                _set_sources(store, schedule, [source for source in schedule.sources if source.peer != command.peer])
    return Done()


def _declared_by(store: Store, peer: str) -> list[ScheduleRecord]:
    return [schedule for schedule in store.schedules.records.values() if schedule.source_of(peer) is not None]


def _withdraw(store: Store, schedule: ScheduleRecord, peer: str) -> None:
    """Remove a peer's declaration. Peers that are offline miss this deploy, so their declarations become outdated."""
    sources = [
        source if source.peer in store.sessions.records else replace(source, outdated=True)
        for source in schedule.sources
        if source.peer != peer
    ]
    _set_sources(store, schedule, sources)


def _put_source(store: Store, schedule: ScheduleRecord, peer: str, spec: ScheduleSpec) -> None:
    old = schedule.source_of(peer)
    others = [source for source in schedule.sources if source is not old]
    if old is not None and _is_same(old.spec, spec):
        revision = old.revision
    else:
        # A peer that catches up with another peer shares its revision. A new definition or a rollback gets a new one.
        revision = max([source.revision for source in others if _is_same(source.spec, spec)], default=0)
        if revision <= (0 if old is None else old.revision):
            revision = 1 + max([source.revision for source in schedule.sources], default=0)
    sources = sorted([*others, ScheduleSource(peer, spec, revision)], key=lambda source: source.peer)
    _set_sources(store, schedule, sources)


def _set_sources(store: Store, schedule: ScheduleRecord, sources: list[ScheduleSource]) -> None:
    store.schedules.touch(schedule.address)
    store.detach_schedule(schedule)
    if not sources:
        store.schedules.drop(schedule.address)
        return
    schedule.sources = sources
    newest = max([source for source in sources if not source.outdated], key=lambda s: s.revision, default=None)
    if newest is not None and not _is_same(newest.spec, schedule.spec):
        if (newest.spec.rule, newest.spec.zone) != (schedule.spec.rule, schedule.spec.zone):
            schedule.next_ms, schedule.starts_ms = 0, store.wall_ms
        schedule.spec, schedule.problem = newest.spec, ""
        schedule.generation, schedule.set_stamp = store.now.index, store.now.stamp
    store.attach_schedule(schedule)


def _is_same(first: ScheduleSpec, second: ScheduleSpec) -> bool:
    """Compare encoded definitions, because `==` depends on object identity if a field is NaN."""
    return encode(first) == encode(second)

"""Profiles crossed with each other: the work of one under the faults of another.

Each profile has the faults that its author thought of. What breaks only where two features meet (a lock while a disk is
wiped, a saga while members change) is in none of them.

Law: whatever may happen in one of the parents may happen in their cross; where they differ in a number, the first
decides.
"""

from collections.abc import Sequence

from msgspec.structs import asdict, replace

from quorate.netsim.runner.profiles import PROFILES, Profile
from quorate.netsim.scenario.scenario import Conditions
from quorate.netsim.world.clock import SeededEntropy


def pick_parents(dice: SeededEntropy, count: int) -> list[Profile]:
    """So many different ones, none of them a cross itself."""
    left = [profile for profile in PROFILES.values() if profile.parent_count is None]
    return [left.pop(dice.below(len(left))) for _ in range(count)]


def combine_profiles(own: Profile, parents: Sequence[Profile]) -> Profile:
    """Of `own` are name, length and rate: longer than the parents, so that sessions end and the state forgets while
    faults go on, and lighter, so that it takes about as long.
    """
    last_first = parents[::-1]
    thinner = {parent.name: min(1.0, parent.seconds / own.seconds) for parent in parents}
    return replace(
        parents[0],
        name=own.name,
        seconds=own.seconds,
        rate=own.rate,
        faults={kind: weight for parent in last_first for kind, weight in parent.faults.items()},
        always=tuple(kind for parent in parents for kind in parent.always),
        controls={what: rate * thinner[each.name] for each in last_first for what, rate in each.controls.items()},
        option_share=max(parent.option_share for parent in parents),
        peers=max(parent.peers for parent in parents),
        conditions=_merge_conditions(last_first),
    )


def _merge_conditions(last_first: Sequence[Profile]) -> Conditions:
    usual = asdict(Conditions())
    said = (pair for parent in last_first for pair in asdict(parent.conditions).items())
    conditions = Conditions(**{name: value for name, value in said if value != usual[name]})
    if not conditions.regions:
        return conditions
    # A task that is kept to a region which lacks its version would wait for ever, and rightly.
    every = tuple(sorted({version for versions in conditions.versions.values() for version in versions}))
    return replace(conditions, versions=dict.fromkeys(conditions.versions, every))

"""Combine scenario profiles, so that the workload of one runs under the faults of another.

A profile defines the ranges from which random scenarios are generated. Combining profiles finds bugs in interactions
that no single profile covers, such as a rollout during a membership change.

Invariant: the combination includes every fault kind and workload of its source profiles (its parents). If the parents
disagree on a setting, the first parent's value is used.
"""

from collections.abc import Sequence

from msgspec.structs import asdict, replace

from quorate.netsim.runner.profiles import PROFILES, Profile
from quorate.netsim.scenario.scenario import Conditions
from quorate.netsim.world.clock import SeededEntropy


def pick_parents(rng: SeededEntropy, count: int) -> list[Profile]:
    """Pick `count` distinct scenario profiles to combine, excluding those that are already combinations.

    Sharded profiles and those without tasks are excluded too. A seed selects its parents by position, so another
    candidate would change the scenario of every seed that a test relies on.
    """
    candidates = [
        p for p in PROFILES.values() if p.parent_count is None and not (p.conditions.sharded or p.conditions.raft_only)
    ]
    return [candidates.pop(rng.below(len(candidates))) for _ in range(count)]


def combine_profiles(base: Profile, parents: Sequence[Profile]) -> Profile:
    """Merge the scenario profiles in `parents`, taking the name, duration and request rate from `base`.

    The merged profile simulates a longer period than its parents, so that sessions and the records of finished tasks
    expire while faults are active. It sends fewer operations per second, to keep the cost of a simulation about equal.
    """
    reversed_parents = parents[::-1]
    rate_scale = {parent.name: min(1.0, parent.seconds / base.seconds) for parent in parents}
    return replace(
        parents[0],
        name=base.name,
        seconds=base.seconds,
        rate=base.rate,
        faults={kind: weight for parent in reversed_parents for kind, weight in parent.faults.items()},
        always=tuple(kind for parent in parents for kind in parent.always),
        controls={
            kind: rate * rate_scale[parent.name]
            for parent in reversed_parents
            for kind, rate in parent.controls.items()
        },
        option_share=max(parent.option_share for parent in parents),
        peers=max(parent.peers for parent in parents),
        conditions=_merge_conditions(reversed_parents),
    )


def _merge_conditions(reversed_parents: Sequence[Profile]) -> Conditions:
    defaults = asdict(Conditions())
    settings = (pair for parent in reversed_parents for pair in asdict(parent.conditions).items())
    conditions = Conditions(**{name: value for name, value in settings if value != defaults[name]})
    if not conditions.regions:
        return conditions
    # Give these peers every version and the current code. A task pinned to a region without its code would never run.
    all_versions = tuple(sorted({version for versions in conditions.versions.values() for version in versions}))
    return replace(conditions, versions=dict.fromkeys(conditions.versions, all_versions), outdated=())

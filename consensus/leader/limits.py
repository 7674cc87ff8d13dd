"""Choose the cluster-wide limits when the cluster files of the voters differ.

Invariant: a retention limit is lowered only as far as the files of all voters allow. Deleting finished tasks cannot be
undone, so it must not depend on which peer wins an election. For every other limit, the leader's file decides.
"""

from collections.abc import Mapping

from msgspec.structs import replace

from quorate.consensus.protocol.commands.cluster import Limits, RetentionLimits
from quorate.consensus.protocol.ports import PeerId


def choose_limits(
    own: Limits, current: Limits, voters: Mapping[PeerId, RetentionLimits | None]
) -> tuple[Limits, dict[str, PeerId]]:
    """Return the limits to apply, and the voter that is responsible for each one that differs from the leader's own.

    A voter whose limits are unknown is assumed to want the current ones.
    """
    limits = own
    overruled_by = {}
    for peer, wanted in sorted(voters.items()):
        for name in RetentionLimits.__struct_fields__:
            if (value := getattr(wanted or current, name)) > getattr(limits, name):
                limits = replace(limits, **{name: value})
                overruled_by[name] = peer
    return limits, overruled_by

"""Give some of the simulated submissions large arguments (`Conditions.large_share`).

Invariant: the content depends only on the idempotency key, so a repeated submission uploads the same blob again.
"""

from collections.abc import Sequence

from msgspec.structs import replace

from quorate.consensus.peer import Peer
from quorate.netsim.world.blobs import attach_blob
from quorate.netsim.world.world import World
from quorate.scheduling.model.task import NewTask

SHARED_CONTENTS = 3
"""The number of contents that several tasks use."""
SHARED_PROBABILITY = 0.4
ABANDON_PROBABILITY = 0.2


def upload_arguments(world: World, peer: Peer, key: str, tasks: Sequence[NewTask]) -> Sequence[NewTask]:
    """Write large arguments to a peer, and return the tasks with references to them.

    Sometimes the client also uploads a value that it never uses.
    """
    if not world.conditions.large_share:
        return tasks
    rng, files = world.stream(f"large values {key}"), world.hosts[peer.id].blobs
    if not rng.with_probability(world.conditions.large_share):
        return tasks
    if rng.with_probability(ABANDON_PROBABILITY):
        blob = files.write("default", f"abandoned by {key}".encode())
        peer.blobs.store([blob], peer.now() + world.conditions.deadline_s, lambda _outcome, _index: None)

    def upload(task: NewTask) -> NewTask:
        is_shared = rng.with_probability(SHARED_PROBABILITY)
        label = f"shared {rng.below(SHARED_CONTENTS)}" if is_shared else f"{key} {rng.below(2)}"
        return replace(task, args=attach_blob(task.args, files, task.namespace, label))

    return [task if task.args == b"{}" else upload(task) for task in tasks]

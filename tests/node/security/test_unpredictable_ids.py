"""The IDs that a real peer and a real client generate cannot be computed from what a tenant knows."""

import random
from collections.abc import Iterator
from typing import Any

import pytest

import quorate
from quorate.client.protocol.tasks import new_key
from quorate.scheduling.model import ulid
from quorate.scheduling.model.task import TaskId
from tests.live.processes import LiveCluster
from tests.polling import eventually

pytestmark = pytest.mark.xdist_group("unpredictable_ids")

STAGED: list[str] = []


@quorate.task(name="ids.parent", retry=quorate.Retry(max=1, schedule=[0]))
def parent() -> None:
    context = quorate.current()
    STAGED.append(context.submit("builtin.noop").id)
    if context.attempt == 1:
        raise RuntimeError("the first attempt fails")


@pytest.fixture(scope="module")
def clusters(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[LiveCluster, LiveCluster]]:
    """Two clusters of one peer each, with the same cluster name and peer ID."""
    first = LiveCluster(tmp_path_factory.mktemp("first"), "a")
    with quorate.Peer(first.file, "a", [parent]):
        second = LiveCluster(tmp_path_factory.mktemp("second"), "a")
        with quorate.Peer(second.file, "a", [parent]):
            eventually(lambda: first.is_ready("a") and second.is_ready("a"), 30, "both peers are ready")
            yield first, second


def random_bits(task: str) -> int:
    return sum(ulid.ALPHABET.index(character) << 5 * n for n, character in enumerate(reversed(task[10:])))


def undo_shift(value: int, shift: int, mask: int = 0xFFFFFFFF) -> int:
    """Invert `value ^= (value << shift) & mask`, where a negative `shift` shifts right."""
    result = value
    for _ in range(32):
        result = value ^ ((result << shift if shift > 0 else result >> -shift) & mask)
    return result


def twister_state(output: int) -> int:
    """Recover a word of the state of a Mersenne Twister from one of its 32-bit outputs."""
    for shift, mask in [(-18, 0xFFFFFFFF), (15, 0xEFC60000), (7, 0x9D2C5680), (-11, 0xFFFFFFFF)]:
        output = undo_shift(output, shift, mask)
    return output


def count_predictable(values: list[int]) -> int:
    """Count the 80-bit values whose low word follows from earlier values, as it does for `random.Random`.

    Each value consumes three outputs, and output n + 624 depends on the outputs n, n + 1 and n + 397.
    """
    low = [twister_state(value & 0xFFFFFFFF) for value in values]
    middle = [twister_state(value >> 32 & 0xFFFFFFFF) for value in values]
    count = 0
    for n in range(len(values) - 208):
        mixed = low[n] & 0x80000000 | middle[n] & 0x7FFFFFFF
        count += low[n + 208] == middle[n + 132] ^ mixed >> 1 ^ (0x9908B0DF if mixed & 1 else 0)
    return count


def test_ids_of_a_batch_do_not_reveal_later_ids(clusters: tuple[LiveCluster, LiveCluster]) -> None:
    weak = random.Random(1)
    assert count_predictable([weak.getrandbits(80) for _ in range(420)]) == 420 - 208, "the attack must work"

    batch = {"tasks": [{"handler": "builtin.noop", "held": True}] * 420}
    _, response = clusters[0].request("a", "POST", "/v1/tasks", batch)
    values = [random_bits(task["id"]) for task in response["tasks"]]
    assert count_predictable(values) == 0
    assert len({value >> 32 for value in values}) == len(values), "the IDs must not be increments"


def test_child_id_is_the_same_in_every_attempt_but_does_not_follow_from_the_parent_id(
    clusters: tuple[LiveCluster, LiveCluster],
) -> None:
    task = clusters[0].submit("a", "ids.parent")
    assert clusters[0].wait_for_task("a", task)["state"] == "succeeded"
    first, second = STAGED
    assert first == second != ulid.derive(TaskId(task), 0)


def test_session_id_does_not_follow_from_the_principal_and_owner(clusters: tuple[LiveCluster, LiveCluster]) -> None:
    def session_of(cluster: LiveCluster, lock: str) -> Any:
        return cluster.request("a", "POST", f"/v1/locks/{lock}/acquire", {"owner": "me", "ttl": 60})[1]["session"]

    assert session_of(clusters[0], "front") == session_of(clusters[0], "back") != session_of(clusters[1], "front")


def test_generated_idempotency_key_does_not_reveal_the_next_one() -> None:
    first, second = new_key(), new_key()
    assert sum(a != b for a, b in zip(first, second, strict=True)) >= 8

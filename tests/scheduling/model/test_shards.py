"""An ID is enough to find its shard."""

from hypothesis import given
from hypothesis import strategies as st

from quorate.scheduling.model import ulid
from quorate.scheduling.model.shards import ShardMap, derive_tag, tag_of
from quorate.scheduling.model.task import TaskId

MAP = ShardMap("office", ("office", "north", "south"), {"bakery": "north"})
IDS = st.builds(ulid.make, st.integers(0, 1 << 44), st.integers(0, (1 << ulid.RANDOM_BITS) - 1))


def test_unlisted_namespace_belongs_to_the_default_shard() -> None:
    assert [MAP.shard_of(name) for name in ("bakery", "north", "default")] == ["north", "office", "office"]


def test_tag_of_a_name_never_changes() -> None:
    assert derive_tag("north") == "YA8E"


@given(IDS, st.sampled_from(MAP.names))
def test_id_and_the_ids_derived_from_it_name_their_shard(untagged: TaskId, shard: str) -> None:
    task = ulid.with_tag(untagged, MAP.tag_of_shard(shard))
    child = ulid.derive(task, 3, b"secret")
    assert ulid.is_task_id(task)
    assert ulid.is_task_id(child)
    assert MAP.shard_of_id(task) == MAP.shard_of_id(child) == shard


@given(IDS)
def test_id_from_before_sharding_belongs_to_the_default_shard_even_if_it_contains_a_tag(task: str) -> None:
    assert MAP.shard_of_id(task[:10] + derive_tag("north") + task[14:]) == "office"


def test_derived_session_id_ends_in_its_tag() -> None:
    session = "key-" + "0" * 32
    assert (tag_of(session), MAP.shard_of_id(f"{session}-{derive_tag('south')}")) == ("", "south")


def test_id_of_an_unknown_shard_has_no_owner() -> None:
    assert MAP.shard_of_id(ulid.with_tag(ulid.make(1, 1), derive_tag("west"))) is None

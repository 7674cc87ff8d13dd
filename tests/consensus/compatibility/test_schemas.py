"""Schema fingerprints change with undeclared fields, and with nothing else."""

from enum import IntEnum, StrEnum
from typing import Annotated, Any, Literal, NewType, Optional

import msgspec
import pytest
from msgspec.structs import replace

from quorate.consensus.compatibility.layouts import write_samples
from quorate.consensus.compatibility.schemas import fingerprint, list_stored_types
from quorate.consensus.fsm import snapshot
from quorate.consensus.protocol import levels
from quorate.consensus.protocol.levels import NEWEST, OLDEST, FeatureLevel, LevelCodec, structs_in
from quorate.consensus.raft.core import identity
from quorate.consensus.storage import wal
from tests.mutation.scenarios.harness import ScenarioCluster

Name = NewType("Name", str)


def define(*fields: Any, name: str = "Record", tag: str = "record") -> type[msgspec.Struct]:
    return msgspec.defstruct(name, fields, array_like=True, tag=tag)


def test_every_stored_struct_rejects_unknown_fields() -> None:
    kinds = {kind for stored in list_stored_types().values() for kind in structs_in(stored, NEWEST)}
    assert len(kinds) > 100
    assert [kind for kind in kinds if not kind.__struct_config__.forbid_unknown_fields] == []


def test_fingerprint_ignores_class_names_and_the_spelling_of_types() -> None:
    plain = define(("a", str | None), ("b", list[Annotated[float, msgspec.Meta(ge=0)]]), ("c", Literal["x", "y"]))
    described = tuple[Annotated[float, msgspec.Meta(ge=0.0, description="a number")], ...]
    reordered = StrEnum("reordered", ["Y", "X"])
    respelled = define(("a", Optional[Name]), ("b", described), ("c", reordered), name="Renamed")  # noqa: UP045
    assert fingerprint(plain, 1) == fingerprint(respelled, 1) == "33fa37cf"


def test_fingerprint_covers_tags_and_the_names_order_and_types_of_nested_fields() -> None:
    variants = [
        define(("a", int), ("b", int)),
        define(("a", int), ("b", int), tag="other"),
        define(("b", int), ("a", int)),
        define(("a", int), ("b", str)),
        define(("a", int), ("b", int), ("c", int, 0)),
    ]
    assert len({fingerprint(define(("inner", kind | None)), 1) for kind in variants}) == len(variants)


def test_fingerprint_covers_bounds_and_the_values_of_enumerations() -> None:
    variants = [
        str,
        Literal["x"],
        Literal["x", "y"],
        StrEnum("Letter", ["X", "Z"]),
        IntEnum("Phase", ["PENDING", "COMPLETE"]),
        IntEnum("Phase", ["COMPLETE", "PENDING"]),
        Annotated[str, msgspec.Meta(max_length=1)],
        Annotated[str, msgspec.Meta(max_length=2)],
        Annotated[str, msgspec.Meta(pattern="x")],
        Annotated[int, msgspec.Meta(ge=0)],
        Annotated[int, msgspec.Meta(gt=0)],
    ]
    assert len({fingerprint(define(("a", kind)), 1) for kind in variants}) == len(variants)


def test_declared_values_change_only_the_fingerprint_of_their_level(monkeypatch: pytest.MonkeyPatch) -> None:
    old, new = define(("a", Literal["x"])), define(("a", Literal["x", "y"]))
    monkeypatch.setattr(levels, "type_at", LevelCodec({2: FeatureLevel(widened={new: {"a": Literal["x"]}})}).type_at)
    assert fingerprint(old, 1) == fingerprint(new, 1) != fingerprint(new, 2)


@pytest.mark.parametrize(
    ("module", "constant", "value", "changed"),
    [
        (snapshot, "VERSION", 99, "snapshot files"),
        (wal, "COMMIT", 99, "log files"),
        (identity, "MAGIC", b"another", "identity files"),
    ],
)
def test_samples_show_another_layout_of_a_file(
    monkeypatch: pytest.MonkeyPatch, module: object, constant: str, value: object, changed: str
) -> None:
    before = write_samples(OLDEST)
    monkeypatch.setattr(module, constant, value)
    assert [name for name, sample in write_samples(OLDEST).items() if sample != before[name]] == [changed]


@pytest.mark.parametrize("omit_defaults", [False, True])
def test_fingerprint_covers_a_default_only_if_the_encoding_omits_it(omit_defaults: bool) -> None:
    old, new = (msgspec.defstruct("Record", [("a", int, default)], omit_defaults=omit_defaults) for default in (3, 5))
    assert (fingerprint(old, 1) != fingerprint(new, 1)) == omit_defaults


def test_declared_additions_change_only_the_fingerprint_of_their_level(monkeypatch: pytest.MonkeyPatch) -> None:
    old, new, command = define(("a", int)), define(("a", int), ("b", int, 0)), define(tag="added")
    declared = {2: FeatureLevel((command,), fields={new: ("b",)})}
    monkeypatch.setattr(levels, "LEVELS", declared)
    monkeypatch.setattr(levels, "fields_at", LevelCodec(declared).fields_at)
    assert fingerprint(new | command, 1) == fingerprint(old, 1) != fingerprint(new | command, 2)


def test_handshake_rejects_other_fields_but_not_other_levels_or_tables() -> None:
    cluster = ScenarioCluster(1)
    peer, hello = cluster.peer(cluster.ids[0]), cluster.peer(cluster.ids[1]).hello()
    own = hello.schemas[OLDEST]
    reason = peer.on_hello(replace(hello, schemas={OLDEST: {**own, "table tasks": "other"}}))
    assert "different formats for table tasks" in (reason or "")
    renamed = {name.replace("votes", "ballots"): value for name, value in own.items()}
    assert "table ballots, table votes" in (peer.on_hello(replace(hello, schemas={OLDEST: renamed})) or "")
    extended = {OLDEST: {**own, "table added": "new"}, NEWEST + 1: {"commands": "new"}}
    assert peer.on_hello(replace(hello, schemas=extended)) is None

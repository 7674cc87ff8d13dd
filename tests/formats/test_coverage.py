"""Every format and every hash in the package is covered by a check that an upgraded peer makes, or is exempt.

If a test here fails, add the new type to `consensus/compatibility/schemas.py`, or a sample to `quorate/selftest`.
Exempt only what is neither stored nor compared between two builds.
"""

import ast
import dataclasses
import importlib
import sys
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from types import FrameType
from typing import Any, get_args

import msgspec
import pytest

import quorate
from quorate.consensus.compatibility.schemas import list_envelope_types, list_stored_types
from quorate.consensus.protocol.levels import NEWEST, structs_in
from quorate.contrib.tooz.codec import group_to_key
from quorate.selftest import derivations, digests, formats

PACKAGE = Path(quorate.__file__).parent
HASH_LIBRARIES = {"hashlib", "hmac", "xxhash", "zlib", "binascii"}
REPLAYED = "the replay of the log compares its results"

EXEMPT_HASHES = {
    "consensus.compatibility.schemas._digest": "a change makes every fingerprint differ",
    "consensus.fsm.resources.join_tokens.join": "it compares two hashes",
    "consensus.fsm.store.tables": REPLAYED,
    "consensus.fsm.tasks.releases.register": REPLAYED,
    "consensus.fsm.workflows.runs": REPLAYED,
    "consensus.replica.digests": REPLAYED,
    "consensus.raft.core.pysyncobj_adapter": "it compares an installed file with a constant",
    "contrib.otel.spans": "it only derives the IDs of traces",
    "contrib.tooz.codec.group_to_key": "it runs in clients, and a test below has its values",
    "conversion.extensions": "the result never leaves the process",
    "node.http.cluster.join_tokens.find_token": "it compares two hashes",
    "node.http.dashboard.app": "it only names the version of the static files",
    "node.http.shards.ownership": "a different version only makes a client fetch the shard map again",
    "node.security.certs.fingerprint": "a different result rejects a join, and changes nothing",
    "node.system.build.digest_modules": "it identifies the build",
    "scheduling.model.declaration.digest_types": "a different result counts as a deploy",
    "scheduling.placement.strategies.affinity": "it only ranks the peers, and the log decides between their claims",
    "scheduling.workflows.rewind.enter": "the workflow `sample.saga` has the random values that derive from it",
}
EXEMPT_DECODERS = {
    "node.http.cross_shard.listing": "a cursor that cannot be decoded is rejected, and the client starts again",
    "node.transport.handshake": "the sample `peer frames` has a rejection",
    "node.workers.process.child": "a peer uses only workers of its own build",
    "node.workers.process.fork_server": "a peer uses only workers of its own build",
    "node.workers.pool.processes": "a peer uses only workers of its own build",
}
EXEMPT_LAYOUTS = {
    "node.system.reload_socket": "it reads a structure of the kernel",
    "node.workers.protocol.shared_state": "a peer uses only workers of its own build",
}


@cache
def parse_modules() -> dict[str, ast.Module]:
    """Return the modules of the product by their names below `quorate`. The simulator stores nothing."""
    roots = [path for path in PACKAGE.iterdir() if path.is_dir() and path.name != "netsim"]
    paths = [*PACKAGE.glob("*.py"), *[path for root in roots for path in root.rglob("*.py")]]
    return {".".join(path.relative_to(PACKAGE).with_suffix("").parts): ast.parse(path.read_bytes()) for path in paths}


def list_calls(tree: ast.AST) -> list[ast.Call]:
    return [node for node in ast.walk(tree) if isinstance(node, ast.Call)]


def list_hashing_functions() -> Iterator[str]:
    for module, tree in parse_modules().items():
        imported = set(HASH_LIBRARIES)
        for node in ast.walk(tree):
            if isinstance(node, ast.ImportFrom) and node.module in HASH_LIBRARIES:
                imported.update(alias.asname or alias.name for alias in node.names)
        for node in ast.walk(tree):
            if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
                callees = [getattr(call.func, "value", call.func) for call in list_calls(node)]
                if any(isinstance(callee, ast.Name) and callee.id in imported for callee in callees):
                    yield f"{module}.{node.name}"


@cache
def list_sampled_functions() -> set[str]:
    called: set[str] = set()

    def on_event(frame: FrameType, event: str, _argument: object) -> None:
        if event == "call":
            called.add(f"{frame.f_globals.get('__name__', '').removeprefix('quorate.')}.{frame.f_code.co_name}")

    sources, previous = digests.list_sources(1), sys.getprofile()
    importlib.import_module("quorate.scheduling.model.shards").derive_tag.cache_clear()
    sys.setprofile(on_event)
    try:
        for name in (*formats.SAMPLES, *derivations.SAMPLES, "idempotency keys", "derived names", "order of calls"):
            digests.compute_sample_digest(sources[name])
    finally:
        sys.setprofile(previous)
    return called


def list_covered_structs() -> set[type[msgspec.Struct]]:
    types = list_stored_types() | list_envelope_types()
    return {kind for outermost in types.values() for kind in structs_in(outermost, NEWEST)}


@pytest.mark.slow
def test_every_function_that_hashes_has_a_sample() -> None:
    unsampled = set(list_hashing_functions()) - list_sampled_functions()
    exemptions = {name: EXEMPT_HASHES.keys() & {name, name.rpartition(".")[0]} for name in unsampled}
    assert sorted(name for name, found in exemptions.items() if not found) == []
    assert EXEMPT_HASHES.keys() - set().union(*exemptions.values()) == set()


@pytest.mark.slow
def test_every_module_with_a_binary_layout_has_a_sample() -> None:
    sampled = {name.rpartition(".")[0] for name in list_sampled_functions()}
    with_layout = {
        module
        for module, tree in parse_modules().items()
        if any(ast.unparse(call.func) == "struct.Struct" for call in list_calls(tree))
    }
    assert with_layout - sampled == EXEMPT_LAYOUTS.keys()


@pytest.mark.slow
def test_every_struct_that_is_decoded_from_msgpack_has_a_fingerprint() -> None:
    covered, uncovered = list_covered_structs(), set()
    for module, tree in parse_modules().items():
        for call in list_calls(tree):
            if not ast.unparse(call.func).endswith(("msgpack.Decoder", "msgpack.decode", "decode_checked")):
                continue
            namespace = vars(importlib.import_module(f"quorate.{module}"))
            for argument in (*call.args, *[keyword.value for keyword in call.keywords]):
                try:
                    kind = eval(ast.unparse(argument), dict(namespace))  # noqa: S307 - this package's source
                except NameError:  # The argument is the data, or a type that the caller chooses.
                    continue
                if structs_in(kind, NEWEST) - covered:
                    uncovered.add(module)
    assert uncovered == EXEMPT_DECODERS.keys()


def test_no_stored_field_has_a_class_whose_fields_the_fingerprint_ignores() -> None:
    waiting: list[Any] = [field.type for kind in list_covered_structs() for field in msgspec.structs.fields(kind)]
    for kind in waiting:
        waiting += get_args(kind)
    classes = {kind for kind in waiting if isinstance(kind, type)}
    assert [kind for kind in classes if dataclasses.is_dataclass(kind) or issubclass(kind, tuple | dict)] == []


def test_keys_of_tooz_groups_are_unchanged() -> None:
    assert [group_to_key("a/B~"), group_to_key("long" * 200)] == [
        "tooz.group.a:2FB:7E",
        "tooz.group.::6950b77638b2af5f754276f1012fb65153f6b65ada467a8a65837fa25c22e984",
    ]

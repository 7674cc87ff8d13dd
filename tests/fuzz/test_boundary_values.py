"""No value in any field of a message or command can stop a peer or prevent its restart.

The cases are generated from the declarations, so a new message, command or field is covered without a change here.
"""

import itertools
from collections.abc import Iterator
from typing import get_args

import pytest
from msgspec import inspect

from quorate.consensus.protocol import messages
from quorate.consensus.protocol.commands import Command
from tests.fuzz.cluster import COMMANDS, MESSAGES, ROLES, ForgedCluster
from tests.fuzz.fields import SEQUENCES, Field, boundary_values, describe, example, fields

RAFT_MESSAGES = get_args(messages.RaftMessage)
CARRIERS: dict[type, str] = {
    messages.AppendEntries: "follower",
    messages.SnapshotChunk: "follower",
    messages.Forward: "leader",
    messages.HistoryReply: "follower",
}
"""The messages that carry large structures. Their inner fields are tried only in the role that reads them."""


def fields_of(cluster: ForgedCluster, kind: type) -> Iterator[Field]:
    return fields(describe(kind), cluster.template(kind), cluster.hints())


def is_relevant(field: Field, kind: type, role: str) -> bool:
    in_command = ".command<" in field.path  # Commands have their own test.
    return not in_command and (field.path.count(".") + field.path.count("[") <= 1 or CARRIERS.get(kind, role) == role)


def situation(cluster: ForgedCluster) -> object:
    raft = cluster.victim.raft
    return raft.role, raft.term, raft.config.members, raft.bootstrapped


@pytest.mark.slow
@pytest.mark.parametrize("role", ROLES)
@pytest.mark.parametrize("kind", MESSAGES, ids=lambda kind: kind.__name__)
def test_peers_survive_boundary_values_in_messages(kind: type, role: str) -> None:
    cluster = ForgedCluster(role)
    initial = situation(cluster)
    for position, field in enumerate(list(fields_of(cluster, kind))):
        for value in boundary_values(field.declared, field.value) if is_relevant(field, kind, role) else ():
            # A Raft message is ignored unless it fits the current log, which the previous one may have changed.
            fresh = itertools.islice(fields_of(cluster, kind), position, None) if kind in RAFT_MESSAGES else iter(())
            try:
                cluster.send_tree(kind, next(fresh, field).replace(value))
                if situation(cluster) != initial:
                    cluster.restart()
                    cluster = ForgedCluster(role)
            except Exception as error:
                error.add_note(f"{kind.__name__}{field.path} = {str(value)[:60]!r}")
                raise
    cluster.check_survival()


@pytest.mark.slow
@pytest.mark.parametrize("kind", COMMANDS, ids=lambda kind: kind.__name__)
def test_peers_survive_boundary_values_in_forwarded_commands(kind: type) -> None:
    cluster = ForgedCluster("leader")
    for field in fields(describe(kind), cluster.command(kind), cluster.hints()):
        try:
            cluster.forward([field.replace(value) for value in boundary_values(field.declared, field.value)])
        except Exception as error:
            error.add_note(f"{kind.__name__}{field.path}")
            raise
    cluster.check_survival()


def is_bounded(declared: inspect.Type) -> bool:
    if isinstance(declared, inspect.IntType):
        return declared.ge is not None  # msgpack has no integer above 2**64 - 1, and request IDs need that range.
    if isinstance(declared, inspect.FloatType):
        return declared.ge is not None and declared.le is not None
    if isinstance(declared, inspect.StrType):
        return declared.max_length is not None or declared.pattern is not None
    return not isinstance(declared, (*SEQUENCES, inspect.DictType)) or declared.max_length is not None


@pytest.mark.parametrize("kind", MESSAGES, ids=lambda kind: kind.__name__)
def test_message_fields_declare_bounds(kind: type) -> None:
    """Tasks and their results are exempt. They are types of the state machine, and are limited by their total size."""
    declared = describe(kind)
    exempt = (".task.", ".result<")
    unbounded = [
        field.path
        for field in fields(declared, example(declared, {}), {})
        if not field.path.startswith(exempt) and not is_bounded(field.declared)
    ]
    assert unbounded == []


def test_commands_cannot_nest_deeper_than_their_declarations() -> None:
    """The decoder skips unknown fields recursively, so whether it gives up would depend on the interpreter's stack."""
    declared = describe(Command)
    assert isinstance(declared, inspect.UnionType)
    unlimited = [
        field.path
        for command in declared.types
        for field in fields(command, example(command, {}), {})
        if isinstance(field.declared, inspect.RawType)
        or (isinstance(field.declared, inspect.StructType) and not field.declared.forbid_unknown_fields)
    ]
    assert unlimited == []

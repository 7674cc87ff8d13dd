"""Tests that the blocking client offers the operations of the async client."""

import inspect
from typing import Any

import quorate
from quorate.client import blocking
from quorate.client.runner import BlockingWrapper


def public_members(value: object) -> set[str]:
    return {name for name in dir(value) if not name.startswith("_")}


def test_both_clients_have_the_same_members() -> None:
    with quorate.Client() as client:
        assert public_members(client) == public_members(quorate.AsyncClient())


def test_every_async_method_has_a_blocking_form() -> None:
    with quorate.Client() as client:
        primitives: list[Any] = [client.lock("a"), client.election("a"), client.membership("a"), client.barrier("a", 1)]
        resources = [value for value in vars(client).values() if isinstance(value, BlockingWrapper)]
        for wrapper in (*primitives, client.vote("a"), *resources):
            assert wrapper is client or public_members(wrapper) == public_members(wrapper._target)


def test_blocking_method_has_signature_and_docstring_of_async_method() -> None:
    assert "expect" in inspect.signature(blocking.KeyValues.put).parameters
    assert (blocking.KeyValues.put.__doc__ or "").startswith("Store a value")
    assert not inspect.iscoroutinefunction(blocking.KeyValues.put)

"""`client.outbox`: work that the peer beside you takes in while it reaches no majority, for the cluster to have later.

Law: a letter says who has it: `waiting` is on the disk of one peer, `delivered` on those of a majority.
"""

import builtins
from collections.abc import Callable, Coroutine, Mapping
from datetime import datetime
from typing import Any

import msgspec

from quorate.client.protocol.messages import ClientRequest, Effect
from quorate.client.protocol.tasks import KeyGenerator, encode_tasks
from quorate.client.transport.http import HttpTransport

ACCEPTED_HERE = 202


class DoneInfo(msgspec.Struct, frozen=True):
    """What an island did for a task. One of `result` and `error`."""

    task: str
    peer: str = ""
    attempts: int = 1
    ended_at: datetime | None = None
    result: Any = None
    error: dict[str, str] | None = None


class LetterInfo(msgspec.Struct, frozen=True):
    """state: `waiting` for a majority; `delivered` by the cluster; `refused` by it, and `why`; `unreadable`: its file is
    damaged.

    number: in the outbox of `peer`; 0: it never was there, because the cluster had it at once. ids: under which its
    tasks were accepted. became: what they are in the cluster: other tasks, where their keys had been used meanwhile.
    """

    state: str
    number: int = 0
    peer: str = ""
    accepted_at: datetime | None = None
    settled_at: datetime | None = None
    ids: tuple[str, ...] = ()
    became: tuple[str, ...] = ()
    why: str = ""
    done: tuple[DoneInfo, ...] = ()
    """Of its tasks, those that an island has run, until the cluster has heard of them."""


class _Letters(msgspec.Struct, frozen=True):
    letters: list[LetterInfo]
    cursor: str | None = None


class _Task(msgspec.Struct, frozen=True):
    id: str


_read_letter = msgspec.json.Decoder(LetterInfo).decode
_read_letters = msgspec.json.Decoder(_Letters).decode
_read_task = msgspec.json.Decoder(_Task).decode
_make_key = KeyGenerator()


async def put(calls: HttpTransport, task: Mapping[str, Any]) -> LetterInfo:
    keyed = task if task.get("key") else {**task, "key": _make_key()}
    call = ClientRequest("POST", "/v1/tasks", Effect.SAFE, query={"accept": "local"}, body=encode_tasks([keyed])[0])
    answer = await calls.send(call)
    if answer.status == ACCEPTED_HERE:
        return _read_letter(answer.body)
    found = _read_task(answer.body).id
    return LetterInfo("delivered", ids=(found,), became=(found,))


async def letters(calls: HttpTransport) -> list[LetterInfo]:
    found: list[LetterInfo] = []
    query = {"limit": "1000"}
    while True:
        page = _read_letters((await calls.send(ClientRequest("GET", "/v1/outbox", Effect.READ, query=query))).body)
        found += page.letters
        if page.cursor is None:
            return found
        query["cursor"] = page.cursor


async def letter(calls: HttpTransport, number: int) -> LetterInfo:
    return _read_letter((await calls.send(ClientRequest("GET", f"/v1/outbox/{number}", Effect.READ))).body)


async def forget(calls: HttpTransport, number: int) -> None:
    await calls.send(ClientRequest("DELETE", f"/v1/outbox/{number}", Effect.ONCE))


Run = Callable[[Callable[[HttpTransport], Coroutine[Any, Any, Any]]], Any]


class OutboxEntries:
    """Each peer has its own: use a client of that peer alone, `Client(["127.0.0.1:8440"])`."""

    def __init__(self, run: Run) -> None:
        self._run = run

    def put(self, task: Mapping[str, Any]) -> LetterInfo:
        """Submit a task object: to the cluster if it can be reached, else into the outbox."""
        told: LetterInfo = self._run(lambda calls: put(calls, task))
        return told

    def list(self) -> builtins.list[LetterInfo]:
        """The oldest first."""
        told: list[LetterInfo] = self._run(letters)
        return told

    def get(self, number: int) -> LetterInfo:
        """Raises NotFound."""
        told: LetterInfo = self._run(lambda calls: letter(calls, number))
        return told

    def delete(self, number: int) -> None:
        """Take back what waits, or take note of what became of it. Raises Conflict while it is on its way."""
        self._run(lambda calls: forget(calls, number))


class AsyncOutboxEntries:
    """As `Outbox`; what blocks there is awaited here."""

    def __init__(self, calls: HttpTransport) -> None:
        self._calls = calls

    async def put(self, task: Mapping[str, Any]) -> LetterInfo:
        """Submit a task object: to the cluster if it can be reached, else into the outbox."""
        return await put(self._calls, task)

    async def list(self) -> builtins.list[LetterInfo]:
        """The oldest first."""
        return await letters(self._calls)

    async def get(self, number: int) -> LetterInfo:
        """Raises NotFound."""
        return await letter(self._calls, number)

    async def delete(self, number: int) -> None:
        """Take back what waits, or take note of what became of it. Raises Conflict while it is on its way."""
        await forget(self._calls, number)

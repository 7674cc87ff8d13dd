"""The oracle's model of the messages of the root workflow, and of the outcomes of its updates."""

import asyncio
import itertools
from collections import defaultdict, deque
from typing import Any, NamedTuple

from tests.workflows.generated.observation import Outcome
from tests.workflows.generated.program import Message
from tests.workflows.generated.timeline import Timeline


class Letter(NamedTuple):
    position: int
    message: Message
    payload: Any


class Mailbox:
    """The unread messages of one name. `arrival` is done while there are any."""

    def __init__(self, loop: Timeline) -> None:
        self.arrival: asyncio.Future[None] = loop.create_future()
        self.letters: deque[Letter] = deque()
        self._loop = loop

    def put(self, letter: Letter) -> None:
        self.letters.append(letter)
        if not self.arrival.done():
            self.arrival.set_result(None)

    def take(self) -> Letter:
        if len(self.letters) == 1:
            self.arrival = self._loop.create_future()
        return self.letters.popleft()


class Inbox:
    def __init__(self, loop: Timeline) -> None:
        self.mailboxes: defaultdict[str, Mailbox] = defaultdict(lambda: Mailbox(loop))
        self.outcomes: dict[int, Outcome] = {}
        """The outcome of each update, by its value."""
        self._loop = loop
        self._positions = itertools.count()
        self._open: set[int] = set()
        """The updates that the body has read and not answered."""

    def put(self, message: Message, payload: Any) -> None:
        self.mailboxes[message.kind].put(Letter(next(self._positions), message, payload))
        if message.is_update:
            self.outcomes[message.value] = Outcome("pending")

    def take(self, name: str) -> Letter:
        letter = self.mailboxes[name].take()
        if letter.message.is_update:
            self._open.add(letter.message.value)
        return letter

    def answer(self, update: int, state: str, reply: Any = None) -> bool:
        """Give an update its outcome. Return False if it has one already."""
        if update not in self._open:
            return False
        self._open.remove(update)
        self.outcomes[update] = Outcome(state, reply, self._loop.hour)
        return True

    def list_unread(self) -> list[Message]:
        letters = [letter for mailbox in self.mailboxes.values() for letter in mailbox.letters]
        return [letter.message for letter in sorted(letters)]

    def end_run(self) -> None:
        """Note that the function has ended or restarted."""
        for update in list(self._open):
            self.answer(update, "unanswered")

    def end_workflow(self) -> list[int]:
        """Withdraw the unread updates, and return the values that the next run receives."""
        self.end_run()
        unread = self.list_unread()
        for mailbox in self.mailboxes.values():
            for _ in range(len(mailbox.letters)):
                letter = mailbox.take()
                if not (letter.message.is_update or letter.message.starts):
                    mailbox.put(letter)
        for message in unread:
            if message.is_update and not message.starts:
                self.outcomes[message.value] = Outcome("unread", hour=self._loop.hour)
        return [message.value for message in unread if message.starts]

"""Check that a task runs on a peer whose handler accepts its arguments, while the peers run different code.

Invariant: a peer does not run a task that its handler rejects if a peer that accepts the task has a session during the
whole attempt. The checker reads the signatures from the log and compares argument names itself.
"""

import msgspec

from quorate.consensus.protocol.commands import OpenSession
from quorate.consensus.protocol.events import SessionEvent, TaskEvent
from quorate.netsim.checkers.core.ledger import Ledger, LedgerChecker, LedgerEntry
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.workers import HANDLER
from quorate.scheduling.model.declaration import Signature
from quorate.scheduling.model.task import TaskId

SessionKey = tuple[str, int]
"""A peer ID and its incarnation."""
HANDLER_OUTCOMES = ("succeeded", "retrying", "snoozed")
"""Event kinds which show that the attempt's handler ran."""


class ArgumentsAccepted(LedgerChecker):
    name = "arguments_accepted"

    def __init__(self, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._signatures: dict[SessionKey, Signature] = {}
        self._open: set[SessionKey] = set()
        self._misrouted: dict[TaskId, tuple[int, set[SessionKey]]] = {}
        """For each attempt on a peer that rejects it, the fencing token and the open sessions that accept it."""

    def read(self, entry: LedgerEntry) -> None:
        for command in entry.commands:
            if isinstance(command, OpenSession):
                for declaration in command.info.declared:
                    if declaration.name == HANDLER and declaration.signature is not None:
                        self._signatures[command.peer, command.incarnation] = declaration.signature
                    elif declaration.name == HANDLER:  # The last declaration wins, and a deploy adds one.
                        self._signatures.pop((command.peer, command.incarnation), None)
        if not self._signatures:
            return
        for event in entry.events:
            if isinstance(event, SessionEvent):
                self._on_session_event(event)
            elif isinstance(event, TaskEvent) and event.handler == HANDLER:
                self._on_task_event(entry.at, event)

    def _on_session_event(self, event: SessionEvent) -> None:
        session = (event.peer, event.incarnation)
        if event.kind == "opened":
            self._open.add(session)
        elif event.kind != "renewed":
            self._open.discard(session)
            for _, accepting in self._misrouted.values():
                accepting.discard(session)

    def _on_task_event(self, index: int, event: TaskEvent) -> None:
        if event.kind == "running":
            self._misrouted.pop(event.task, None)
            if event.record.options is not None and event.record.options.on_failure is not None:
                return  # The event does not show whether the attempt uses the failure handler's arguments.
            names = set(msgspec.json.decode(event.record.args))
            accepting = {session for session in self._open if self._accepts(session, names)}
            if (event.peer, event.incarnation) not in accepting:
                self._misrouted[event.task] = (event.fence, accepting)
        elif event.kind in HANDLER_OUTCOMES:
            fence, accepting = self._misrouted.pop(event.task, (0, set()))
            if accepting and fence == event.fence:
                raise Violation(
                    self.name,
                    (
                        f"log entry {index} ends an attempt of task {event.task} on peer {event.peer}, whose handler "
                        f"does not accept the arguments, although the handler of peer {min(accepting)[0]} does"
                    ),
                )

    def _accepts(self, session: SessionKey, names: set[str]) -> bool:
        signature = self._signatures.get(session)
        return signature is None or signature.var_keyword or names <= set(signature.named)

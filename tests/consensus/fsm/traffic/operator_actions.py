"""Operator commands that unblock tasks, so that random traffic keeps making progress."""

from quorate.consensus.fsm import StateMachine
from quorate.consensus.protocol.commands import (
    Command,
    DeleteRollout,
    OpenSession,
    PeerDescriptor,
    ResetBreaker,
    Resume,
    SetNamespace,
)


def unblock_commands(machine: StateMachine) -> list[Command]:
    """Return commands that remove all pauses, quotas, breakers and rollouts."""
    commands: list[Command] = [Resume(kind, name) for kind, name in sorted(machine.pauses)]  # type: ignore[arg-type]
    commands += [SetNamespace(name) for name in sorted(machine.namespaces)]
    commands += [ResetBreaker(kind, name) for kind, name in sorted(machine.breakers)]  # type: ignore[arg-type]
    commands += [DeleteRollout(name) for name in sorted(machine.rollouts)]
    return commands


def open_capable_session(peer: str, incarnation: int) -> OpenSession:
    """Return a command that opens a session for a peer with all the resources that random tasks can request."""
    resources = dict.fromkeys("xyz", 2_000)
    info = PeerDescriptor(
        "", 9, ("g", "h"), region="eu", capabilities=("disk",), labels={"size": "10"}, resources=resources
    )
    return OpenSession(peer, incarnation, 5_000, info)

"""Waits for a token, runs the command while it is held, and waits again when it was lost.

Law: at any moment a candidate either waits, with nothing of its command alive, or runs it under one token.
"""

from collections.abc import Callable, Mapping, Sequence

from quorate.supervise.lease import HeldLease, StopPolicy
from quorate.supervise.outcomes import CommandOutcome, CommandStopped
from quorate.supervise.signals import SignalForwarder
from quorate.supervise.supervisor import ReportCallback, run

Campaign = Callable[[], HeldLease]
"""Blocks until the token is held. A signal that asks this process to end raises `Interrupted` inside it, and then it
has to leave the queue."""


def run_once(
    campaign: Campaign, command: Sequence[str], stopping: StopPolicy, names: Mapping[str, str], tell: ReportCallback
) -> CommandOutcome:
    """For what is done once under a lock: a lost token ends it. Raises Interrupted."""
    with SignalForwarder() as signals:
        return run(command, campaign(), stopping, signals, names, tell)


def run_standby(
    campaign: Campaign, command: Sequence[str], stopping: StopPolicy, names: Mapping[str, str], tell: ReportCallback
) -> CommandOutcome:
    """For a service: started again with every token regained. Ends when the command ends by itself, cannot be started,
    or was asked to end. Raises Interrupted."""
    with SignalForwarder() as signals:
        while True:
            ending = run(command, campaign(), stopping, signals, names, tell)
            if signals.termination_requested or not isinstance(ending, CommandStopped):
                return ending
            tell(f"the command was stopped: {ending.reason}; waiting for the token again")

"""Acquire a lease and run a command while holding it, once or repeatedly.

Invariant: all processes of the command have exited before this instance waits for the lease again.
"""

from collections.abc import Callable, Mapping, Sequence

from quorate.platforms import require_linux
from quorate.supervise.lease import HeldLease, StopPolicy
from quorate.supervise.outcomes import CommandOutcome, CommandStopped
from quorate.supervise.signals import SignalForwarder
from quorate.supervise.supervisor import ReportCallback, run

Campaign = Callable[[], HeldLease]
"""A function that blocks until it has acquired the lease. If a signal interrupts it, it must withdraw its request."""

# On other systems, the child processes of a command could escape and outlive the lease.
_REQUIREMENT = ("Supervising a command", "use `client.lock()` or `quorate.standby()` in Python")


def run_once(
    campaign: Campaign, command: Sequence[str], policy: StopPolicy, env: Mapping[str, str], report: ReportCallback
) -> CommandOutcome:
    """Acquire the lease and run the command once. A signal that ends the wait raises `TerminationRequested`."""
    require_linux(*_REQUIREMENT)
    with SignalForwarder() as signals:
        return run(command, campaign(), policy, signals, env, report)


def run_standby(
    campaign: Campaign, command: Sequence[str], policy: StopPolicy, env: Mapping[str, str], report: ReportCallback
) -> CommandOutcome:
    """Run a service, restarting it each time the lease is lost and regained.

    Returns when the command exits, cannot be started, or is terminated by a signal. A termination signal during the
    wait raises `TerminationRequested`.
    """
    require_linux(*_REQUIREMENT)
    with SignalForwarder() as signals:
        while True:
            outcome = run(command, campaign(), policy, signals, env, report)
            if signals.termination_requested or not isinstance(outcome, CommandStopped):
                return outcome
            report(f"the command was stopped: {outcome.reason}; returning to standby")

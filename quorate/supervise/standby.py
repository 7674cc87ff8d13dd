"""Acquire a lease and run a command under it, once or repeatedly.

Invariant: a candidate is either waiting, with no process of its command alive, or running the command under one lease.
"""

from collections.abc import Callable, Mapping, Sequence

from quorate.supervise.lease import HeldLease, StopPolicy
from quorate.supervise.outcomes import CommandOutcome, CommandStopped
from quorate.supervise.signals import SignalForwarder
from quorate.supervise.supervisor import ReportCallback, run

Campaign = Callable[[], HeldLease]
"""Blocks until the lease is held. If `Interrupted` is raised inside it, it must leave the wait queue."""


def run_once(
    campaign: Campaign, command: Sequence[str], policy: StopPolicy, env: Mapping[str, str], report: ReportCallback
) -> CommandOutcome:
    """Acquire the lease and run the command once. A termination signal during the wait raises `Interrupted`."""
    with SignalForwarder() as signals:
        return run(command, campaign(), policy, signals, env, report)


def run_standby(
    campaign: Campaign, command: Sequence[str], policy: StopPolicy, env: Mapping[str, str], report: ReportCallback
) -> CommandOutcome:
    """Run a service, restarting it each time the lease is lost and regained.

    Returns when the command exits, cannot be started, or is terminated by a signal. A termination signal during the
    wait raises `Interrupted`.
    """
    with SignalForwarder() as signals:
        while True:
            outcome = run(command, campaign(), policy, signals, env, report)
            if signals.termination_requested or not isinstance(outcome, CommandStopped):
                return outcome
            report(f"the command was stopped: {outcome.reason}; returning to standby")

"""Run a command only while a lease is held.

Invariants:
- `run` releases the lease and returns only after every process of the command has exited, even if it is interrupted.
- The watchdog enforces the lease deadline; the supervisor only sends it updates. If the watchdog misses a deadline that
  it has acknowledged, the supervisor kills it and the command.
- The calling process becomes the parent of any orphaned processes of the command, so it should do nothing but
  supervise, like the `timeout` utility. Child processes that it had beforehand are left alone.
"""

import contextlib
import errno
import os
import select
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Mapping, Sequence

from quorate.platforms import boottime_s
from quorate.supervise import watchdog
from quorate.supervise.lease import HeldLease, StopPolicy
from quorate.supervise.outcomes import CommandExited, CommandNotStarted, CommandOutcome, CommandStopped
from quorate.supervise.signals import SignalForwarder
from quorate.supervise.watchdog import PipeChannel, Terminal, descendants

NS = 1_000_000_000
POLL_INTERVAL_S = 0.1
"""Maximum delay before the watchdog learns of a renewal or a lost lease."""
MIN_KILL_INTERVAL_S = 0.005
MAX_KILL_INTERVAL_S = 1.0
"""The longest pause, in seconds, between attempts to kill the remaining processes of the supervised command.

Retrying faster would not help: a process that survives SIGKILL belongs to another user or is stuck in the kernel.
"""

ReportCallback = Callable[[str], None]


def run(
    command: Sequence[str],
    lease: HeldLease,
    policy: StopPolicy,
    signals: SignalForwarder,
    env: Mapping[str, str],
    report: ReportCallback,
) -> CommandOutcome:
    """Supervise a command until it ends, then release the lease. Call this from the main thread.

    The command's environment is extended with `env` and `QUORATE_FENCE`. `report` receives messages for the operator.

    Raises:
        OSError: The watchdog could not be started.
    """
    supervision = _Supervision(lease, policy, report)
    signals.forward_to(supervision.forward)
    try:
        supervision.start(command, {**os.environ, **env, "QUORATE_FENCE": str(lease.fence)})
        return supervision.watch()
    finally:
        # Keep forwarding signals until every process is dead, so that a signal cannot interrupt the cleanup.
        supervision.kill_all()
        signals.forward_to(None)
        supervision.close()
        lease.release()


class _Supervision:
    def __init__(self, lease: HeldLease, policy: StopPolicy, report: ReportCallback) -> None:
        self._lease = lease
        self._grace = int(policy.grace_s * NS)
        self._margin = int(policy.margin_s * NS)
        self._report = report
        self._existing_children = frozenset(descendants(os.getpid()))
        self._terminal = Terminal(os.getpgrp())
        self._watchdog: subprocess.Popen[bytes] | None = None
        self._watchdog_started = False
        self._all_exited = False
        """Whether the watchdog has reported that all processes of the supervised command have exited."""
        incoming, self._watchdog_outgoing = os.pipe()
        self._watchdog_incoming, outgoing = os.pipe()
        self._channel = PipeChannel(incoming, outgoing)
        self._sent_deadline = self._acked_deadline = int(lease.trusted_until() * NS)
        """The last lease deadline sent to the watchdog, and the last one that it acknowledged."""

    def start(self, command: Sequence[str], environment: Mapping[str, str]) -> None:
        watchdog.prctl(watchdog.PR_SET_CHILD_SUBREAPER, 1)
        pipes = (self._watchdog_incoming, self._watchdog_outgoing)
        numbers = (*pipes, os.getpgrp(), os.getpid(), self._acked_deadline, self._grace, self._margin)
        for fd in pipes:
            os.set_inheritable(fd, True)
        try:
            # -I -S skips site-packages, which starts the interpreter several times faster. Inherited descriptors are
            # passed on, as with `exec`. Those that Python opened are close-on-exec.
            self._watchdog = subprocess.Popen(
                [sys.executable, "-I", "-S", watchdog.__file__, *map(str, numbers), *command],
                env=environment,
                close_fds=False,
                process_group=0,
            )
        finally:
            for fd in pipes:
                os.close(fd)

    def forward(self, number: int) -> None:
        self._channel.send("terminate" if number in (signal.SIGTERM, signal.SIGINT) else "signal", number)

    def watch(self) -> CommandOutcome:
        poll = select.poll()
        poll.register(self._channel.incoming, select.POLLIN)
        while True:
            self._send_deadline()
            poll.poll(POLL_INTERVAL_S * 1000)
            # Read the clock before the messages. Otherwise, if this process were frozen between the two reads, it would
            # compare a new time with old messages and wrongly conclude that the watchdog had missed its deadline.
            now = int(boottime_s() * NS)
            messages = self._channel.receive()
            if messages is None and not self._watchdog_started:
                raise ChildProcessError(errno.ECHILD, "the watchdog process did not start")
            if messages is None:
                return self._stopped("the watchdog died")
            for message, number in messages:
                outcome = self._handle_message(message, number)
                if outcome:
                    return outcome
            if now > self._acked_deadline - self._margin // 2:
                return self._stopped("the watchdog missed its deadline")

    def _stopped(self, reason: str) -> CommandStopped:
        return CommandStopped("the lease was lost" if self._lease.is_lost() else reason)

    def _send_deadline(self) -> None:
        deadline = int(self._lease.trusted_until() * NS)
        if deadline != self._sent_deadline:
            self._channel.send("until", deadline)
            self._sent_deadline = deadline
        if self._lease.is_lost():
            self._channel.send("stop")

    def _handle_message(self, message: str, number: int) -> CommandOutcome | None:
        self._watchdog_started = True
        self._all_exited = message in watchdog.FINAL_MESSAGES
        match message:
            case "ack":
                self._acked_deadline = number
            case "suspended":
                self._suspend()
            case "unkillable":
                self._report(f"cannot stop process {number}, which belongs to another user")
            case "failed":
                return CommandNotStarted(number)
            case "ended":
                return CommandExited(number)
            case "stopped":
                return self._stopped("the lease was not renewed in time")
        return None

    def _suspend(self) -> None:
        """Suspend the supervisor after its command was suspended (Ctrl-Z), so that the shell sees a stopped job.

        The lease is not renewed meanwhile and may expire.
        """
        woken = False

        def wake(*_: object) -> None:
            nonlocal woken
            woken = True

        before = signal.signal(signal.SIGCONT, wake)
        # The kernel ignores this in an orphaned process group, where no shell could resume the job.
        os.kill(0, signal.SIGTSTP)
        signal.signal(signal.SIGCONT, before)
        self._terminal.refresh()
        if woken or self._terminal.is_foreground:
            self._channel.send("resume")

    def kill_all(self) -> None:
        """Kill the watchdog process, and any processes of the command that the watchdog left behind."""
        if self._watchdog:
            self._watchdog.kill()
            self._watchdog.wait()
        pause_s = MIN_KILL_INTERVAL_S
        while not self._all_exited and (remaining := descendants(os.getpid(), exclude=self._existing_children)):
            for pid in remaining:
                with contextlib.suppress(ProcessLookupError, PermissionError):
                    os.kill(pid, signal.SIGKILL)
                with contextlib.suppress(ChildProcessError):
                    os.waitpid(pid, os.WNOHANG)
            time.sleep(pause_s)
            pause_s = min(2 * pause_s, MAX_KILL_INTERVAL_S)
        self._terminal.reclaim()

    def close(self) -> None:
        self._channel.close()
        self._terminal.close()

"""Run a command only while a lease is held, once or repeatedly.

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
from dataclasses import dataclass
from types import FrameType

from quorate.platforms import boottime_s, require_linux
from quorate.supervise import watchdog
from quorate.supervise.lease import HeldLease, StopPolicy
from quorate.supervise.watchdog import PipeChannel, Terminal, descendants

TERMINATION_SIGNALS = frozenset(each for each in signal.Signals if each.name[3:] in ("HUP", "INT", "QUIT", "TERM"))
FORWARDED = TERMINATION_SIGNALS | {each for each in signal.Signals if each.name[3:] in ("USR1", "USR2", "WINCH")}


class TerminationRequested(BaseException):
    """A termination signal arrived while waiting for the lease. Like `KeyboardInterrupt`, it is not an `Exception`."""

    def __init__(self, number: int) -> None:
        self.number = number
        super().__init__(f"interrupted by {signal.Signals(number).name}")

    @property
    def exit_code(self) -> int:
        return 128 + self.number


class SignalForwarder:
    """A context manager that installs signal handlers, which forward signals to the supervised command.

    While no command is running, a termination signal raises `TerminationRequested` instead. Use it in the main thread.
    A signal that is already ignored, such as SIGHUP under `nohup`, stays ignored.
    """

    def __init__(self) -> None:
        self.termination_requested = False
        """Whether a termination signal has arrived, in which case the command must not be restarted."""
        self._target: Callable[[int], None] | None = None
        self._previous_handlers: dict[signal.Signals, signal._HANDLER] = {}

    def __enter__(self) -> "SignalForwarder":
        for number in FORWARDED:
            previous = signal.getsignal(number)
            if previous != signal.SIG_IGN:
                self._previous_handlers[number] = previous
                signal.signal(number, self._handle)
        return self

    def __exit__(self, *_: object) -> None:
        for number, previous in self._previous_handlers.items():
            signal.signal(number, previous)

    def forward_to(self, target: Callable[[int], None] | None) -> None:
        """Set the function that passes signals on to the supervised command. Pass None when no command is running."""
        self._target = target

    def _handle(self, number: int, _: FrameType | None) -> None:
        self.termination_requested |= number in TERMINATION_SIGNALS
        if self._target:
            self._target(number)
        elif number in TERMINATION_SIGNALS:
            raise TerminationRequested(number)


LEASE_LOST = 75
"""EX_TEMPFAIL in sysexits.h. The other exit codes are those of shells."""
CANNOT_RUN = 126
NOT_FOUND = 127
SIGNAL_BASE = 128


@dataclass(frozen=True, slots=True)
class CommandExited:
    """The supervised command exited on its own. `status` is its wait(2) status."""

    status: int

    @property
    def exit_code(self) -> int:
        code = os.waitstatus_to_exitcode(self.status)
        return code if code >= 0 else SIGNAL_BASE - code


@dataclass(frozen=True, slots=True)
class CommandStopped:
    """The supervised command was stopped, because its lease was lost or the process that enforces the lease failed."""

    reason: str

    @property
    def exit_code(self) -> int:
        return LEASE_LOST


@dataclass(frozen=True, slots=True)
class CommandNotStarted:
    """The command could not be started, because execve(2) failed with this errno."""

    error_number: int

    @property
    def reason(self) -> str:
        return os.strerror(self.error_number)

    @property
    def exit_code(self) -> int:
        return NOT_FOUND if self.error_number == errno.ENOENT else CANNOT_RUN


CommandOutcome = CommandExited | CommandStopped | CommandNotStarted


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

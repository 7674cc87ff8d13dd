"""The watchdog: a process between the supervisor and the command that enforces the lease deadline.

Invariants:
- All processes of the command are killed `margin` before the deadline (CLOCK_BOOTTIME), even if the supervisor is dead
  or frozen. Only the supervisor can extend the deadline.
- The final message is sent only after all processes have exited.
- The watchdog is single-threaded, because Linux sends a child its parent-death signal as soon as the thread that forked
  it exits.
- The watchdog is started for every command, so it imports nothing from Quorate in order to start quickly.

Messages are single lines on two pipes. The supervisor sends `until NS`, `signal N`, `terminate N` (a signal that
is followed by SIGKILL after the grace period), `stop` and `resume`. The watchdog sends
`ack NS` (deadline received), `failed ERRNO` (the command did not start), `suspended` (by the terminal),
`unkillable PID`, `ended STATUS` (the command exited with this wait status) and `stopped` (by the watchdog).
"""

import contextlib
import ctypes
import errno
import os
import select
import shutil
import signal
import sys
import time

PR_SET_PDEATHSIG = 1
PR_SET_NAME = 15
PR_SET_CHILD_SUBREAPER = 36

FINAL_MESSAGES = ("failed", "ended", "stopped")

POLL_INTERVAL_NS = 100_000_000
"""The longest sleep between deadline checks.

Sleep timers stop while the host is suspended, so a long sleep could overrun the lease deadline.
"""
KILL_INTERVAL_NS = 50_000_000
"""Maximum pause between rounds of SIGKILL. Each round catches the processes forked during the previous one."""
NS_PER_MS = 1_000_000


def boottime_ns() -> int:
    return time.clock_gettime_ns(time.CLOCK_BOOTTIME)


def prctl(option: int, value: "int | bytes") -> None:
    argument = value if isinstance(value, bytes) else ctypes.c_ulong(value)
    if ctypes.CDLL(None, use_errno=True).prctl(option, argument, 0, 0, 0):
        raise OSError(ctypes.get_errno(), f"prctl({option})")


def descendants(root: int, exclude: "frozenset[int]" = frozenset()) -> dict[int, int]:
    """Map the PID of each descendant of `root` to its process group, skipping the subtrees in `exclude`.

    The result comes from one pass over /proc and may miss processes that start meanwhile.
    """
    children: dict[int, list[int]] = {}
    groups = {}
    for name in os.listdir("/proc"):
        if not name.isdigit():
            continue
        try:
            with open(f"/proc/{name}/stat", "rb") as file:
                stat = file.read()
        except OSError:
            continue
        # The name may contain any character. State, parent and group follow it (proc_pid_stat(5)).
        _, parent, group, _ = stat[stat.rindex(b")") + 2 :].split(b" ", 3)
        children.setdefault(int(parent), []).append(int(name))
        groups[int(name)] = int(group)
    found: dict[int, int] = {}
    stack = [root]
    while stack:
        for pid in children.get(stack.pop(), ()):
            if pid not in exclude:
                found[pid] = groups[pid]
                stack.append(pid)
    return found


class PipeChannel:
    """Exchanges lines of text between the supervisor and the watchdog.

    It never blocks, because either may be frozen.
    """

    def __init__(self, incoming: int, outgoing: int) -> None:
        self.incoming = incoming
        self._outgoing = outgoing
        self._buffer = b""
        for fd in (incoming, outgoing):
            os.set_inheritable(fd, False)
            os.set_blocking(fd, False)

    def send(self, *fields: object) -> None:
        """Write one line to the pipe atomically, without blocking.

        The line is dropped if the pipe is closed or full. A dead or frozen reader is detected separately.
        """
        with contextlib.suppress(BrokenPipeError, BlockingIOError):
            os.write(self._outgoing, " ".join(map(str, fields)).encode() + b"\n")

    def receive(self) -> "list[tuple[str, int]] | None":
        """Return the pending messages as (name, number) pairs, or None if the other process has closed the pipe."""
        try:
            data = os.read(self.incoming, select.PIPE_BUF * 16)
        except BlockingIOError:
            return []
        if not data:
            return None
        *lines, self._buffer = (self._buffer + data).split(b"\n")
        messages = [raw.decode().partition(" ") for raw in lines]
        return [(message, int(number or 0)) for message, _, number in messages]

    def close(self) -> None:
        os.close(self.incoming)
        os.close(self._outgoing)


class Terminal:
    """The controlling terminal, if any.

    While the supervisor runs as the shell's foreground job, the terminal is handed to the supervised command.
    """

    def __init__(self, supervisor_group: int) -> None:
        self._supervisor_group = supervisor_group
        try:
            self._fd = os.open("/dev/tty", os.O_RDWR | os.O_NOCTTY)
        except OSError:
            self._fd = -1
        self.exists = self._fd >= 0
        self.is_foreground = False
        self.refresh()

    def refresh(self) -> None:
        """Check whether the supervisor's process group is in the foreground."""
        with contextlib.suppress(OSError):
            self.is_foreground = self.exists and os.tcgetpgrp(self._fd) == self._supervisor_group

    def hand_to(self, group: int) -> None:
        if self.is_foreground:
            # The kernel stops a background process that calls tcsetpgrp, unless SIGTTOU is blocked.
            before = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTTOU})
            # The terminal may have hung up, or the group may have exited.
            with contextlib.suppress(OSError):
                os.tcsetpgrp(self._fd, group)
            signal.pthread_sigmask(signal.SIG_SETMASK, before)

    def reclaim(self) -> None:
        self.hand_to(self._supervisor_group)

    def close(self) -> None:
        if self.exists:
            os.close(self._fd)


class Watchdog:
    """Starts the supervised command and stops it before its lease expires. Times are CLOCK_BOOTTIME nanoseconds."""

    def __init__(
        self, channel: PipeChannel, terminal: Terminal, supervisor: int, deadline: int, grace: int, margin: int
    ) -> None:
        self._channel = channel
        self._deadline = deadline
        self._grace = grace
        self._margin = margin
        self._supervisor = supervisor
        self._terminal = terminal
        self._must_stop = False
        self._command = 0
        self._status: int | None = None
        """The wait status of the command's main process, if it exited on its own."""
        self._stopping_since: int | None = None
        self._terminated_at: int | None = None
        """When `terminate` first arrived. The command keeps its lease and its own exit status while it stops."""
        self._unkillable: set[int] = set()
        self._wakeup_fd, wake = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        signal.set_wakeup_fd(wake, warn_on_full_buffer=False)
        self._poll = select.poll()
        self._poll.register(self._wakeup_fd, select.POLLIN)
        self._poll.register(channel.incoming, select.POLLIN)

    def run(self, command: list[str]) -> None:
        self._channel.send("ack", self._deadline)
        if self._should_stop(boottime_ns()):
            self._channel.send("stopped")
            return
        failure = self._start(command)
        while self._reap():
            self._enforce_deadline(boottime_ns())
            self._listen(self._poll_timeout_ns(boottime_ns()))
        self._terminal.reclaim()
        if failure:
            self._channel.send("failed", failure)
        elif self._status is None:
            self._channel.send("stopped")
        else:
            self._channel.send("ended", self._status)

    def _start(self, command: list[str]) -> int:
        """Start the command. Return 0, or the errno if it could not be executed."""
        read_fd, write_fd = os.pipe()
        watchdog = os.getpid()
        self._command = os.fork()
        if self._command == 0:
            try:
                self._exec(command, watchdog)
            except OSError as error:
                os.write(write_fd, str(error.errno).encode())
            finally:
                os._exit(127)
        os.close(write_fd)
        # A successful exec closes the pipe, which ends this read.
        failure = os.read(read_fd, 16)
        os.close(read_fd)
        return int(failure or 0)

    def _exec(self, command: list[str], watchdog: int) -> None:
        os.setpgid(0, 0)
        prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
        if os.getppid() != watchdog:
            # The watchdog died before the parent-death signal was set.
            return
        self._terminal.hand_to(os.getpid())
        for ignored_by_python in (signal.SIGPIPE, signal.SIGXFSZ):
            signal.signal(ignored_by_python, signal.SIG_DFL)
        # `execvp` would report EACCES for a missing command if a directory in PATH cannot be searched.
        if "/" not in command[0] and shutil.which(command[0], os.F_OK) is None:
            raise FileNotFoundError(errno.ENOENT, command[0])
        os.execvp(command[0], command)

    def _reap(self) -> bool:
        """Reap exited child processes, and return whether any children remain.

        The watchdog adopts orphaned descendants, so having no children means that all processes of the command have
        exited.
        """
        while True:
            try:
                pid, status = os.waitpid(-1, os.WNOHANG | os.WUNTRACED)
            except ChildProcessError:
                return False
            if pid == 0:
                return True
            if pid == self._command and os.WIFSTOPPED(status):
                self._on_suspended(os.WSTOPSIG(status))
            elif pid == self._command:
                self._command = 0
                if self._stopping_since is None:
                    self._status = status

    def _should_stop(self, now: int) -> bool:
        is_orphaned = os.getppid() != self._supervisor
        return self._must_stop or is_orphaned or now >= self._deadline - self._margin - self._grace

    def _enforce_deadline(self, now: int) -> None:
        if self._stopping_since is None and (self._command == 0 or self._should_stop(now)):
            self._stopping_since = now
            self._signal_all(signal.SIGTERM)
            # A stopped process handles SIGTERM only after it is continued.
            self._signal_all(signal.SIGCONT)
        starts = (self._stopping_since, self._terminated_at)
        if any(since is not None and now >= self._kill_at(since) for since in starts):
            self._signal_all(signal.SIGKILL)

    def _kill_at(self, stopping_since: int) -> int:
        return min(stopping_since + self._grace, self._deadline - self._margin)

    def _poll_timeout_ns(self, now: int) -> int:
        if self._stopping_since is None:
            due = self._deadline - self._margin - self._grace
        else:
            due = max(self._kill_at(self._stopping_since), now + KILL_INTERVAL_NS)
        return max(0, min(due - now, POLL_INTERVAL_NS))

    def _signal_all(self, number: int) -> None:
        """Send a signal to the supervised command's process group, and then to each descendant outside that group."""
        self._signal_group(number)
        for pid, group in descendants(os.getpid()).items():
            if group == self._command and number != signal.SIGKILL:
                continue
            try:
                os.kill(pid, number)
            except ProcessLookupError:
                continue
            except PermissionError:
                if pid not in self._unkillable:
                    self._channel.send("unkillable", pid)
                self._unkillable.add(pid)

    def _signal_group(self, number: int) -> None:
        if self._command:
            # The main process has not been reaped, so its PID still identifies the group.
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.killpg(self._command, number)

    def _listen(self, timeout_ns: int) -> None:
        # Round up, so that the poll does not return just before the deadline.
        for fd, _ in self._poll.poll(-(-timeout_ns // NS_PER_MS)):
            if fd == self._wakeup_fd:
                os.read(fd, select.PIPE_BUF)
                continue
            messages = self._channel.receive()
            if messages is None:
                self._must_stop = True
                self._poll.unregister(fd)
            for message, number in messages or ():
                self._handle_message(message, number)

    def _handle_message(self, message: str, number: int) -> None:
        if message == "until":
            self._deadline = number
            self._channel.send("ack", number)
        elif message == "stop":
            self._must_stop = True
        elif message == "signal":
            self._signal_group(number)
        elif message == "terminate":
            self._terminated_at = self._terminated_at or boottime_ns()
            self._signal_group(number)
        elif message == "resume":
            self._terminal.refresh()
            self._resume()

    def _on_suspended(self, signal_number: int) -> None:
        """Report that the supervised command was suspended (Ctrl-Z), so that the shell sees a stopped job."""
        if not self._terminal.exists or signal_number not in (signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU):
            return
        if signal_number == signal.SIGTSTP:
            self._terminal.reclaim()
            self._channel.send("suspended")
            return
        self._terminal.refresh()
        if self._terminal.is_foreground:
            # `fg` moved only the supervisor to the foreground, because the shell does not know the command's group.
            self._resume()
        else:
            self._channel.send("suspended")

    def _resume(self) -> None:
        if self._command:
            self._terminal.hand_to(self._command)
            self._signal_group(signal.SIGCONT)


def _install_signal_handlers() -> None:
    """Install no-op signal handlers, so that signals do not terminate the watchdog.

    SIG_IGN is unsuitable because the command would inherit it.
    """
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM, signal.SIGUSR1, signal.SIGUSR2):
        if signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, lambda *_: None)
    signal.signal(signal.SIGCHLD, lambda *_: None)


def main(incoming: str, outgoing: str, *numbers_and_command: str) -> None:
    """Run the watchdog.

    The command-line arguments are the pipe descriptors, the supervisor's process group and PID, three times in
    nanoseconds (lease deadline, grace period and safety margin), and finally the command to run.
    """
    channel = PipeChannel(int(incoming), int(outgoing))
    supervisor_group, supervisor, deadline, grace, margin = map(int, numbers_and_command[:5])
    _install_signal_handlers()
    prctl(PR_SET_NAME, b"quorate-watch")
    prctl(PR_SET_CHILD_SUBREAPER, 1)
    watchdog = Watchdog(channel, Terminal(supervisor_group), supervisor, deadline, grace, margin)
    watchdog.run(list(numbers_and_command[5:]))


if __name__ == "__main__":
    main(*sys.argv[1:])

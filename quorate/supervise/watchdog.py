"""The watchdog: the process between a supervisor and its command. It starts the command, and ends all of it in time.

Laws:
- `margin` before `until`, by CLOCK_BOOTTIME, everything the command started is killed, whatever has become of the
  supervisor. Only the supervisor moves `until`, and only forwards while it is itself awake.
- Its last word is said when nothing is left alive, and not before.
- It has one thread, because the kernel ties a parent-death signal to the thread that forked; and it imports little and
  nothing of Quorate, because it is started by its path for every command.

Words over two pipes, one line each. From the supervisor: `until NS`, `signal N`, `stop`, `resume`. To it: `heard NS`
(this `until` is known), `failed ERRNO` (the command did not start), `suspended` (by its terminal), `beyond_reach PID`
(may not be killed), `ended STATUS` (by itself; a wait status), `stopped` (from here).
"""

import contextlib
import ctypes
import os
import select
import signal
import sys
import time

PR_SET_PDEATHSIG = 1
PR_SET_NAME = 15
PR_SET_CHILD_SUBREAPER = 36

FINAL_MESSAGES = ("failed", "ended", "stopped")

POLL_INTERVAL_NS = 100_000_000
"""A sleep does not count the time the machine was suspended, CLOCK_BOOTTIME does: so no sleep is long."""
KILL_INTERVAL_NS = 50_000_000
"""Between two rounds of killing, unless a death comes first: what forked away from one falls to the next."""
NS_PER_MS = 1_000_000


def boottime_ns() -> int:
    return time.clock_gettime_ns(time.CLOCK_BOOTTIME)


def prctl(option: int, value: "int | bytes") -> None:
    argument = value if isinstance(value, bytes) else ctypes.c_ulong(value)
    if ctypes.CDLL(None, use_errno=True).prctl(option, argument, 0, 0, 0):
        raise OSError(ctypes.get_errno(), f"prctl({option})")


def descendants(root: int, exclude: "frozenset[int]" = frozenset()) -> dict[int, int]:
    """{pid: process group} of everything below `root`, without what is in or below `besides`.

    From one pass over /proc: a snapshot, so look again.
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
        # After the name, which may hold anything: state, parent, group (proc_pid_stat(5)).
        _, parent, group, _ = stat[stat.rindex(b")") + 2 :].split(b" ", 3)
        children.setdefault(int(parent), []).append(int(name))
        groups[int(name)] = int(group)
    found: dict[int, int] = {}
    below = [root]
    while below:
        for pid in children.get(below.pop(), ()):
            if pid not in exclude:
                found[pid] = groups[pid]
                below.append(pid)
    return found


class PipeChannel:
    """Words to and from the other process. Neither side ever waits for the other: it may be frozen."""

    def __init__(self, incoming: int, outgoing: int) -> None:
        self.incoming = incoming
        self._outgoing = outgoing
        self._buffer = b""
        for fd in (incoming, outgoing):
            os.set_inheritable(fd, False)
            os.set_blocking(fd, False)

    def send(self, *words: object) -> None:
        """One line, whole or not at all (POSIX: PIPE_BUF). Not at all: the other side is gone, or stuck for long, and
        either is noticed by what it does not say."""
        with contextlib.suppress(BrokenPipeError, BlockingIOError):
            os.write(self._outgoing, " ".join(map(str, words)).encode() + b"\n")

    def receive(self) -> "list[tuple[str, int]] | None":
        """(word, number) of each line that has come; None when the other side is gone."""
        try:
            data = os.read(self.incoming, select.PIPE_BUF * 16)
        except BlockingIOError:
            return []
        if not data:
            return None
        *lines, self._buffer = (self._buffer + data).split(b"\n")
        words = [line.decode().partition(" ") for line in lines]
        return [(word, int(number or 0)) for word, _, number in words]

    def close(self) -> None:
        os.close(self.incoming)
        os.close(self._outgoing)


class Terminal:
    """The terminal of this session, if there is one: lent to the command's group while that runs in the foreground."""

    def __init__(self, home: int) -> None:
        """home: the supervisor's process group."""
        self._supervisor_group = home
        try:
            self._fd = os.open("/dev/tty", os.O_RDWR | os.O_NOCTTY)
        except OSError:
            self._fd = -1
        self.exists = self._fd >= 0
        self.is_foreground = False
        self.refresh()

    def refresh(self) -> None:
        """Is the supervisor's group in the foreground?"""
        with contextlib.suppress(OSError):
            self.is_foreground = self.exists and os.tcgetpgrp(self._fd) == self._supervisor_group

    def hand_to(self, group: int) -> None:
        if self.is_foreground:
            self._set_foreground(group)

    def reclaim(self) -> None:
        self.hand_to(self._supervisor_group)

    def close(self) -> None:
        if self.exists:
            os.close(self._fd)

    def _set_foreground(self, group: int) -> None:
        # The kernel stops a background process that does this, unless it is deaf to SIGTTOU.
        before = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTTOU})
        # The terminal may have been hung up, and the group may have ended.
        with contextlib.suppress(OSError):
            os.tcsetpgrp(self._fd, group)
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


class Watchdog:
    """until, grace, margin: ns; `until` by CLOCK_BOOTTIME."""

    def __init__(
        self, line: PipeChannel, terminal: Terminal, supervisor: int, until: int, grace: int, margin: int
    ) -> None:
        self._channel = line
        self._deadline = until
        self._grace = grace
        self._margin = margin
        self._supervisor = supervisor
        self._terminal = terminal
        self._must_stop = False
        self._command = 0
        self._status: int | None = None
        """How the command's first process ended by itself."""
        self._stopping_since: int | None = None
        self._unkillable: set[int] = set()
        self._wakeup_fd, wake = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        signal.set_wakeup_fd(wake, warn_on_full_buffer=False)
        self._poll = select.poll()
        self._poll.register(self._wakeup_fd, select.POLLIN)
        self._poll.register(line.incoming, select.POLLIN)

    def run(self, command: list[str]) -> None:
        self._channel.send("heard", self._deadline)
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

    # --- starting ----------------------------------------------------------------------------------------------------

    def _start(self, command: list[str]) -> int:
        """0, or the errno with which it did not start."""
        told, tell = os.pipe()
        watchdog = os.getpid()
        self._command = os.fork()
        if self._command == 0:
            try:
                self._exec(command, watchdog)
            except OSError as error:
                os.write(tell, str(error.errno).encode())
            finally:
                os._exit(127)
        os.close(tell)
        # Ends when the command has taken the child's place: the pipe is closed on exec.
        failure = os.read(told, 16)
        os.close(told)
        return int(failure or 0)

    def _exec(self, command: list[str], watchdog: int) -> None:
        os.setpgid(0, 0)
        prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
        if os.getppid() != watchdog:
            # It died before the kernel was asked.
            return
        self._terminal.hand_to(os.getpid())
        for ignored_by_python in (signal.SIGPIPE, signal.SIGXFSZ):
            signal.signal(ignored_by_python, signal.SIG_DFL)
        os.execvp(command[0], command)

    # --- watching ----------------------------------------------------------------------------------------------------

    def _reap(self) -> bool:
        """False when nothing is left: orphans of the command come to this process, so no child means no descendant."""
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
        is_alone = os.getppid() != self._supervisor
        return self._must_stop or is_alone or now >= self._deadline - self._margin - self._grace

    def _enforce_deadline(self, now: int) -> None:
        if self._stopping_since is None and (self._command == 0 or self._should_stop(now)):
            self._stopping_since = now
            self._signal_all(signal.SIGTERM)
            # What is suspended hears nothing else.
            self._signal_all(signal.SIGCONT)
        if self._stopping_since is not None and now >= self._kill_at(self._stopping_since):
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
        """At the command's group in one blow, which no fork can dodge, and at all that has left the group."""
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
                    self._channel.send("beyond_reach", pid)
                self._unkillable.add(pid)

    def _signal_group(self, number: int) -> None:
        if self._command:
            # Its first process is not reaped yet, so the number still is the group's.
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.killpg(self._command, number)

    def _listen(self, longest_ns: int) -> None:
        # Rounded up: a moment too early would be a look in vain.
        for fd, _ in self._poll.poll(-(-longest_ns // NS_PER_MS)):
            if fd == self._wakeup_fd:
                os.read(fd, select.PIPE_BUF)
                continue
            words = self._channel.receive()
            if words is None:
                self._must_stop = True
                self._poll.unregister(fd)
            for word, number in words or ():
                self._handle_message(word, number)

    def _handle_message(self, word: str, number: int) -> None:
        if word == "until":
            self._deadline = number
            self._channel.send("heard", number)
        elif word == "stop":
            self._must_stop = True
        elif word == "signal":
            self._signal_group(number)
        elif word == "resume":
            self._terminal.refresh()
            self._resume()

    def _on_suspended(self, by: int) -> None:
        """By Ctrl-Z, or for using the terminal from the background: the shell shall see its job stopped."""
        if not self._terminal.exists or by not in (signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU):
            return
        if by == signal.SIGTSTP:
            self._terminal.reclaim()
            self._channel.send("suspended")
            return
        self._terminal.refresh()
        if self._terminal.is_foreground:
            # The shell's `fg` brought the supervisor to the foreground, and knows nothing of the command's group.
            self._resume()
        else:
            self._channel.send("suspended")

    def _resume(self) -> None:
        if self._command:
            self._terminal.hand_to(self._command)
            self._signal_group(signal.SIGCONT)


def _install_signal_handlers() -> None:
    """Signals are the supervisor's to forward. Handled, not ignored: what is ignored stays so for the command."""
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM, signal.SIGUSR1, signal.SIGUSR2):
        if signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, lambda *_: None)
    signal.signal(signal.SIGCHLD, lambda *_: None)


def main(incoming: str, outgoing: str, *numbers_and_command: str) -> None:
    """The numbers: process group and pid of the supervisor, and until, grace, margin in ns."""
    line = PipeChannel(int(incoming), int(outgoing))
    home, supervisor, until, grace, margin = map(int, numbers_and_command[:5])
    _install_signal_handlers()
    prctl(PR_SET_NAME, b"quorate-watch")
    prctl(PR_SET_CHILD_SUBREAPER, 1)
    Watchdog(line, Terminal(home), supervisor, until, grace, margin).run(list(numbers_and_command[5:]))


if __name__ == "__main__":
    main(*sys.argv[1:])

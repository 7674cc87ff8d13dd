"""The protocols with which a service talks to systemd. See sd_notify(3), sd-daemon(3) and systemd.exec(5)."""

import os
import socket
from contextlib import suppress

_PREFIXES = {"critical": "<2>", "error": "<3>", "warning": "<4>", "debug": "<7>"}
"""The syslog priority of each log level. A line without a prefix has the priority `info`."""


class ServiceNotifier:
    """Reports the state of a service that has `Type=notify`, and does nothing in any other process."""

    def __init__(self) -> None:
        # The variable is removed, because a program that a handler starts must not speak for the service.
        address = os.environ.pop("NOTIFY_SOCKET", "")
        self._address = f"\0{address[1:]}" if address.startswith("@") else address

    def send(self, state: str) -> None:
        """Send a state such as `READY=1`. If that fails, systemd reports a timeout."""
        if self._address:
            with suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
                sender.sendto(state.encode(errors="replace"), self._address)

    def show_status(self, text: str) -> None:
        """Replace the text that `systemctl status` shows above the log."""
        # The protocol has one line for each state, and systemd drops a message of more than 4 KiB.
        line = " ".join(text.split())
        self.send(f"STATUS={line[:1000]}")


def writes_to_journal() -> bool:
    """Return whether standard error is connected to the journal. A child process may inherit only the variable."""
    try:
        state = os.fstat(2)
    except OSError:
        return False
    return os.environ.get("JOURNAL_STREAM") == f"{state.st_dev}:{state.st_ino}"


def add_priority(text: str, level: str) -> str:
    """Give each line the prefix from which the journal takes its priority, and which the journal then removes."""
    prefix = _PREFIXES.get(level, "")
    return prefix + text.replace("\n", f"\n{prefix}")

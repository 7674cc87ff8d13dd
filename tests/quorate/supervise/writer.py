"""A command that writes the CLOCK_BOOTTIME time to `DIR/PID.stamp` every millisecond.

Usage: `python writer.py DIR [ignore-term] [daemon]`. `ignore-term` ignores SIGTERM, and `daemon` also starts a second
writer as a detached daemon.
"""

import os
import signal
import sys
import time


def write_forever(directory: str) -> None:
    new = f"{directory}/{os.getpid()}.new"
    file = os.open(new, os.O_CREAT | os.O_WRONLY)
    first = True
    while True:
        os.pwrite(file, f"{time.clock_gettime(time.CLOCK_BOOTTIME):020.6f}".encode(), 0)
        if first:
            os.rename(new, f"{directory}/{os.getpid()}.stamp")
            first = False
        signal.sigtimedwait([], 0.001)


if __name__ == "__main__":
    if "ignore-term" in sys.argv:
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
    if "daemon" in sys.argv and os.fork() == 0:
        os.setsid()
        if os.fork():
            os._exit(0)
    write_forever(sys.argv[1])

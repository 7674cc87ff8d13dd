"""A command that does something every millisecond, and leaves the time of its last deed in a file.

`python deeds.py FOLDER [deaf] [stray]`. deaf: SIGTERM does not end it. stray: it also starts one that leaves its group
and session and loses its parent. Each writes `FOLDER/PID.deed`: seconds of CLOCK_BOOTTIME.
"""

import os
import signal
import sys
import time


def write_forever(folder: str) -> None:
    new = f"{folder}/{os.getpid()}.new"
    file = os.open(new, os.O_CREAT | os.O_WRONLY)
    first = True
    while True:
        os.pwrite(file, f"{time.clock_gettime(time.CLOCK_BOOTTIME):020.6f}".encode(), 0)
        if first:
            os.rename(new, f"{folder}/{os.getpid()}.deed")
            first = False
        signal.sigtimedwait([], 0.001)


if __name__ == "__main__":
    if "deaf" in sys.argv:
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
    if "stray" in sys.argv and os.fork() == 0:
        os.setsid()
        if os.fork():
            os._exit(0)
    write_forever(sys.argv[1])

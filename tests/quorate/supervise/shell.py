"""A minimal job-control shell: run `python shell.py COMMAND...` in a new session with a terminal as stdin.

It prints `suspended` when the job stops, and resumes the job at the next input line. Finally, it prints the exit code
and whether the job owned the terminal.
"""

import os
import signal
import sys


def main(command: list[str]) -> None:
    # The first terminal that a session leader opens becomes the controlling terminal.
    os.close(os.open(os.ttyname(0), os.O_RDWR))
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTTOU})
    job = os.fork()
    if job == 0:
        os.setpgid(0, 0)
        os.tcsetpgrp(0, os.getpid())
        signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGTTOU})
        os.execvp(command[0], command)
    while os.WIFSTOPPED(status := os.waitpid(job, os.WUNTRACED)[1]):
        os.tcsetpgrp(0, os.getpid())
        os.write(1, b"suspended\n")
        os.read(0, 100)
        os.tcsetpgrp(0, job)
        os.killpg(job, signal.SIGCONT)
    foreground = os.tcgetpgrp(0)
    os.write(1, f"ended {os.waitstatus_to_exitcode(status)} {foreground == job}\n".encode())


if __name__ == "__main__":
    main(sys.argv[1:])

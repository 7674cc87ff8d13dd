"""Built-in handlers, available on every peer.

Invariant: they have external effects only where the cluster file allows it. `builtin.http` calls only URLs in
`http_allow`, and `builtin.shell` is registered only if `builtin_shell` is true.
"""

import builtins
import os
import signal
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Annotated, Any

from msgspec import Meta

from quorate.node.handlers.builtin_http import HttpCaller
from quorate.node.handlers.builtin_workflows import ready_made_workflows
from quorate.node.handlers.context import current
from quorate.node.system.host import environment_without_tokens
from quorate.scheduling.model.handler import Handler

OUTPUT_MAX_BYTES = 64 * 1024
"""Limit for each output stream of a shell command. The tail is kept because it usually contains the error."""
SHELL_POLL_S = 0.1


class ShellCommandError(Exception):
    """A shell command failed. `code` is its exit code, or the negated signal number."""

    def __init__(self, code: int, stderr: str) -> None:
        super().__init__(stderr or f"exit code {code}")
        self.code = code


def builtin_handlers(http_allow: Sequence[str], *, shell: bool) -> Iterator[Handler]:
    yield Handler("builtin.echo", echo, idempotent=True)
    yield Handler("builtin.noop", noop, idempotent=True)
    yield Handler("builtin.sleep", sleep, idempotent=True)
    yield Handler("builtin.fail", fail, idempotent=True)
    yield Handler("builtin.http", HttpCaller(http_allow).call)
    yield from ready_made_workflows()
    if shell:
        yield Handler("builtin.shell", run_command)


def echo(*_args: Any, **_kwargs: Any) -> Any:
    """Return the task's arguments unchanged."""
    return current().args


def noop(*_args: Any, **_kwargs: Any) -> None:
    """Accept any arguments and do nothing."""


def sleep(seconds: Annotated[float, Meta(ge=0)]) -> None:
    """Sleep for `seconds`, or until the attempt is cancelled."""
    if not current().sleep(seconds):
        raise InterruptedError(f"interrupted: {current().stop_reason}")


def fail(message: str = "failed on request", type: str = "Failure", times: int | None = None) -> dict[str, int]:  # noqa: A002 - public argument name
    """Fail the first `times` attempts (all attempts by default) with the given error type and message."""
    attempt = current().attempt
    if times is not None and attempt > times:
        return {"attempt": attempt}
    if not type.isidentifier():
        raise ValueError(f"type: got {type!r}, expected the name of an error class")
    raise builtins.type(type, (Exception,), {})(message)


def run_command(command: str) -> dict[str, Any]:
    """Run `/bin/sh -c command` in a new process group, which is killed on cancellation or timeout."""
    context = current()
    # Use files instead of pipes: excess output consumes no memory, and background children cannot block the read.
    with tempfile.TemporaryFile() as out, tempfile.TemporaryFile() as err:
        process = subprocess.Popen(
            ["/bin/sh", "-c", command],
            stdin=subprocess.DEVNULL,
            stdout=out,
            stderr=err,
            env=environment_without_tokens(),
            start_new_session=True,
        )
        try:
            while (code := process.poll()) is None:
                if context.cancelled:
                    raise InterruptedError(f"interrupted: {context.stop_reason}")
                with suppress(subprocess.TimeoutExpired):
                    process.wait(SHELL_POLL_S)
        finally:
            with suppress(ProcessLookupError):  # The group may still contain processes that the command has left.
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()
        stdout = _read_tail(out)
        stderr = _read_tail(err)
    if code != 0:
        raise ShellCommandError(code, stderr)
    return {"code": code, "stdout": stdout, "stderr": stderr}


def _read_tail(file: Any) -> str:
    size = file.seek(0, os.SEEK_END)
    omitted = file.seek(max(0, size - OUTPUT_MAX_BYTES))
    notice = f"[the first {omitted:,} bytes were dropped]\n" if omitted else ""
    return notice + str(file.read().decode("utf-8", "replace"))

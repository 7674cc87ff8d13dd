"""Asynchronous fdatasync through Linux AIO, with completion signalled on an eventfd.

A thread that returns from fdatasync must reacquire the GIL. A busy event loop releases the GIL only briefly, so the
thread can starve for seconds (CPython issue 7946) and delay every acknowledgement. io_submit(2) with IOCB_CMD_FDSYNC
(Linux 4.18) avoids this and saves two context switches. Where it is unavailable, `open` returns None and the caller
falls back to a thread.

Invariant: at most one flush is in flight, and its result is read once, after the eventfd becomes readable.
"""

import ctypes
import errno
import os
import platform
import select
from typing import NamedTuple

_FDSYNC = 3
_NOTIFY_EVENTFD = 1  # IOCB_FLAG_RESFD


class _SyscallNumbers(NamedTuple):
    """Numbers of the AIO system calls, which have no libc wrappers."""

    setup: int
    destroy: int
    getevents: int
    submit: int


_SYSCALLS = {
    "x86_64": _SyscallNumbers(206, 207, 208, 209),
    "aarch64": _SyscallNumbers(setup=0, destroy=1, submit=2, getevents=4),
}


class _Iocb(ctypes.Structure):
    """The little-endian layout of `struct iocb` from linux/aio_abi.h."""

    _fields_ = (
        ("data", ctypes.c_uint64),
        ("key", ctypes.c_uint32),
        ("rw_flags", ctypes.c_int32),
        ("opcode", ctypes.c_uint16),
        ("priority", ctypes.c_int16),
        ("descriptor", ctypes.c_uint32),
        ("buffer", ctypes.c_uint64),
        ("size", ctypes.c_uint64),
        ("offset", ctypes.c_int64),
        ("reserved", ctypes.c_uint64),
        ("flags", ctypes.c_uint32),
        ("resfd", ctypes.c_uint32),
    )


class _IoEvent(ctypes.Structure):
    """The layout of `struct io_event` from linux/aio_abi.h."""

    _fields_ = (
        ("data", ctypes.c_uint64),
        ("request", ctypes.c_uint64),
        ("result", ctypes.c_int64),
        ("result2", ctypes.c_int64),
    )


class AioFsync:
    """An AIO context for flushes. `eventfd` becomes readable when a flush completes."""

    def __init__(self, calls: _SyscallNumbers) -> None:
        """Create the AIO context. Raises OSError if the kernel does not allow it."""
        self._calls = calls
        # PyDLL holds the GIL during calls, which is safe because none of them blocks.
        self._syscall = ctypes.PyDLL(None, use_errno=True).syscall
        self._syscall.restype = ctypes.c_long
        self._context = ctypes.c_ulong(0)
        self._call(calls.setup, ctypes.c_long(1), ctypes.byref(self._context))
        self.eventfd = os.eventfd(0, os.EFD_CLOEXEC | os.EFD_NONBLOCK)
        self._request = _Iocb(opcode=_FDSYNC, flags=_NOTIFY_EVENTFD, resfd=self.eventfd)
        self._requests = (ctypes.POINTER(_Iocb) * 1)(ctypes.pointer(self._request))
        self._events = (_IoEvent * 1)()

    @classmethod
    def open(cls) -> "AioFsync | None":
        calls = _SYSCALLS.get(platform.machine())
        if calls is None or not hasattr(os, "eventfd"):  # Only Linux has eventfd and these call numbers.
            return None
        try:
            return cls(calls)
        except OSError:
            return None

    def start(self, descriptor: int) -> bool:
        """Start an asynchronous fdatasync. Return False if the kernel rejects it, so that the caller uses a thread."""
        self._request.descriptor = descriptor
        try:
            return self._call(self._calls.submit, self._context, ctypes.c_long(1), self._requests) == 1
        except OSError:
            return False

    def result(self) -> int:
        """Return 0 or the errno of the completed flush. Call this only after `eventfd` is readable."""
        os.eventfd_read(self.eventfd)
        count = self._call(
            self._calls.getevents,
            self._context,
            ctypes.c_long(1),
            ctypes.c_long(1),
            self._events,
            ctypes.c_void_p(None),
        )
        if count != 1:
            return errno.EIO
        return -min(0, int(self._events[0].result))

    def wait(self) -> int:
        """Block until the flush completes and return its result."""
        select.select([self.eventfd], [], [])
        return self.result()

    def close(self) -> None:
        self._call(self._calls.destroy, self._context)
        os.close(self.eventfd)

    def _call(self, number: int, *arguments: object) -> int:
        result = int(self._syscall(ctypes.c_long(number), *arguments))
        if result < 0:
            code = ctypes.get_errno()
            raise OSError(code, os.strerror(code))
        return result

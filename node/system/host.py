"""Detect the CPU and memory available to this process, and their utilization.

Invariant: cgroup limits take precedence over host totals. Unreadable limits fall back to the host totals instead of
raising.
"""

import ctypes
import os
import time
from pathlib import Path
from typing import Final

import msgspec

ROOT: Final = Path("/")
MIB: Final = 1024 * 1024
THREADS_PER_CPU: Final = 8
"""Default number of worker threads per CPU. It is more than one because handlers are usually I/O-bound."""
MIN_THREADS: Final = 16
MEMORY_PER_THREAD: Final = 32 * MIB
"""Estimated memory use of a running handler. It caps the thread count on small hosts."""
MAX_THREADS: Final = 1_024
_LIBC: Final = ctypes.CDLL(None)


class HostResources(msgspec.Struct, frozen=True):
    cpus: float
    memory_bytes: int


class HostUsage(msgspec.Struct, frozen=True):
    """CPU and memory utilization, each from 0 to 1."""

    cpu: float
    memory: float


def detect_resources(root: Path = ROOT) -> HostResources:
    """Detect the available CPUs and memory from `proc` and `sys` under `root`."""
    cpus = float(_cpu_count())
    quota = _cpu_quota(root)
    total = _meminfo(root).get("MemTotal", 0) or _physical_memory()
    limit = _read_int(root / "sys/fs/cgroup/memory.max")
    if limit is None:
        limit = _read_int(root / "sys/fs/cgroup/memory/memory.limit_in_bytes")
    return HostResources(
        cpus=min(cpus, quota) if quota is not None else cpus,
        memory_bytes=min(total, limit) if limit else total,
    )


def measure_usage(host: HostResources, root: Path = ROOT) -> HostUsage:
    """Return the one-minute load average per CPU and the fraction of memory in use."""
    try:
        busy = os.getloadavg()[0] / host.cpus
    except OSError:  # Reading /proc/loadavg needs a file descriptor.
        busy = 0.0
    used = _read_int(root / "sys/fs/cgroup/memory.current")
    if used is None or _read_int(root / "sys/fs/cgroup/memory.max") is None:
        meminfo = _meminfo(root)
        used = meminfo.get("MemTotal", 0) - meminfo.get("MemAvailable", 0)
    return HostUsage(min(1.0, busy), min(1.0, used / host.memory_bytes) if host.memory_bytes else 0.0)


def host_idle_s(root: Path = ROOT) -> float:
    """Return the total time for which the host's cores have been idle since it booted, or 0 if that is unknown."""
    idle_and_iowait = _read_text(root / "proc/stat").partition("\n")[0].split()[4:6]
    return sum(map(int, idle_and_iowait)) / os.sysconf("SC_CLK_TCK")


def process_cpu_s(pid: int) -> float:
    """Return the CPU time that a process has used, or 0 if it has exited. This is more precise than /proc."""
    clock = ctypes.c_int()
    if _LIBC.clock_getcpuclockid(pid, ctypes.byref(clock)):
        return 0.0
    try:
        return time.clock_gettime(clock.value)
    except OSError:
        return 0.0


def process_memory_bytes(pid: int) -> int:
    """Return the resident memory of a process, or 0 if it has exited or /proc cannot be read."""
    fields = _read_text(ROOT / f"proc/{pid}/statm").split()
    return int(fields[1]) * os.sysconf("SC_PAGE_SIZE") if fields else 0


def is_process_stopped(pid: int) -> bool:
    """Return whether a process was stopped by a signal such as SIGSTOP. A stop in a debugger does not count."""
    return _read_text(ROOT / f"proc/{pid}/stat").rpartition(")")[2].split()[:1] == ["T"]


def default_max_threads(host: HostResources) -> int:
    """Return the default value of `workers.max` for a host."""
    by_memory = max(2, host.memory_bytes // MEMORY_PER_THREAD)
    return min(max(MIN_THREADS, round(THREADS_PER_CPU * host.cpus)), by_memory, MAX_THREADS)


def _cpu_count() -> int:
    try:
        return len(os.sched_getaffinity(0))
    except (AttributeError, OSError):
        return os.cpu_count() or 1  # CPU affinity is not supported on every platform.


def _cpu_quota(root: Path) -> float | None:
    """Return the cgroup's CPU quota in cores, or None if it is unlimited."""
    fields = _read_text(root / "sys/fs/cgroup/cpu.max").split()
    if len(fields) == 2 and all(field.isdigit() for field in fields):
        return max(0.1, int(fields[0]) / int(fields[1]))
    quota = _read_int(root / "sys/fs/cgroup/cpu/cpu.cfs_quota_us")
    period = _read_int(root / "sys/fs/cgroup/cpu/cpu.cfs_period_us")
    return max(0.1, quota / period) if quota and period else None


def _meminfo(root: Path) -> dict[str, int]:
    """Parse /proc/meminfo into byte counts."""
    values = {}
    for line in _read_text(root / "proc/meminfo").splitlines():
        name, _, rest = line.partition(":")
        fields = rest.split()
        if fields and fields[0].isdigit():
            values[name] = int(fields[0]) * 1024
    return values


def _physical_memory() -> int:
    return os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")


def _read_int(path: Path) -> int | None:
    """Read an integer from a file. Return None if the file is missing or contains other text, such as `max`."""
    text = _read_text(path).strip()
    return int(text) if text.isdigit() else None


def _read_text(path: Path) -> str:
    try:
        return path.read_text("ascii")
    except (OSError, UnicodeDecodeError):
        return ""

"""What the machine has, and how much of it is in use, as far as this process may use it.

Law: a container's limits count, not the size of the machine around it. What cannot be found out is told as the
operating system's own figure; nothing here fails.
"""

import os
from pathlib import Path
from typing import Final

import msgspec

ROOT: Final = Path("/")
MIB: Final = 1024 * 1024
THREADS_PER_CPU: Final = 8
"""Handlers mostly wait; more than these only queue for the processors."""
MIN_THREADS: Final = 16
MEMORY_PER_THREAD: Final = 32 * MIB
"""A thread with a handler's data in it; a machine with less has fewer threads."""
MAX_THREADS: Final = 1_024


class HostResources(msgspec.Struct, frozen=True):
    cpus: float
    memory_bytes: int


class HostUsage(msgspec.Struct, frozen=True):
    """Shares in use, 0 to 1."""

    cpu: float
    memory: float


def detect_resources(root: Path = ROOT) -> HostResources:
    """`root`: of the file system that tells of processes and control groups."""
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


def measure_usage(of: HostResources, root: Path = ROOT) -> HostUsage:
    """Runnable processes for each processor, as averaged over a minute; memory that could not be given out."""
    busy = os.getloadavg()[0] / of.cpus
    used = _read_int(root / "sys/fs/cgroup/memory.current")
    if used is None or _read_int(root / "sys/fs/cgroup/memory.max") is None:
        told = _meminfo(root)
        used = told.get("MemTotal", 0) - told.get("MemAvailable", 0)
    return HostUsage(min(1.0, busy), min(1.0, used / of.memory_bytes) if of.memory_bytes else 0.0)


def default_max_threads(of: HostResources) -> int:
    """The greatest number of worker threads that is worth having here."""
    by_memory = max(2, of.memory_bytes // MEMORY_PER_THREAD)
    return min(max(MIN_THREADS, round(THREADS_PER_CPU * of.cpus)), by_memory, MAX_THREADS)


def _cpu_count() -> int:
    try:
        return len(os.sched_getaffinity(0))
    except (AttributeError, OSError):
        return os.cpu_count() or 1  # not every system binds processes to processors


def _cpu_quota(root: Path) -> float | None:
    """Processors that the control group may use; None: no limit."""
    words = _read_text(root / "sys/fs/cgroup/cpu.max").split()
    if len(words) == 2 and all(word.isdigit() for word in words):
        return max(0.1, int(words[0]) / int(words[1]))
    quota = _read_int(root / "sys/fs/cgroup/cpu/cpu.cfs_quota_us")
    period = _read_int(root / "sys/fs/cgroup/cpu/cpu.cfs_period_us")
    return max(0.1, quota / period) if quota and period else None


def _meminfo(root: Path) -> dict[str, int]:
    """In bytes."""
    found = {}
    for line in _read_text(root / "proc/meminfo").splitlines():
        name, _, rest = line.partition(":")
        words = rest.split()
        if words and words[0].isdigit():
            found[name] = int(words[0]) * 1024
    return found


def _physical_memory() -> int:
    return os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")


def _read_int(path: Path) -> int | None:
    """None: no such file, or no number in it (`max`)."""
    text = _read_text(path).strip()
    return int(text) if text.isdigit() else None


def _read_text(path: Path) -> str:
    try:
        return path.read_text("ascii")
    except (OSError, UnicodeDecodeError):
        return ""

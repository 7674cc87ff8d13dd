"""The CPU and memory of the host, and the limits and environment of the processes that Quorate starts on it.

Invariant: the lowest limit of the host, the process's own cgroup and that cgroup's ancestors applies. Unreadable limits
are ignored instead of raising.
"""

import ctypes
import os
import re
import site
import time
from pathlib import Path, PurePosixPath
from typing import Annotated, Final, Literal

import msgspec
from msgspec import Meta

from quorate.consensus.protocol.config import Bytes, Count
from quorate.platforms import query_psutil

ROOT: Final = Path("/")
MIB: Final = 1024 * 1024
THREADS_PER_CPU: Final = 8
"""Default number of worker threads per CPU. It is more than one because handlers are usually I/O-bound."""
MIN_THREADS: Final = 16
MEMORY_PER_THREAD: Final = 32 * MIB
"""Estimated memory use of a running handler. It caps the thread count on small hosts."""
MAX_THREADS: Final = 1_024
_get_cpu_clock: Final = getattr(ctypes.pythonapi, "clock_getcpuclockid", None)


Threads = Annotated[int, Meta(ge=1, le=1_024, description="a whole number from 1 to 1,024")]
AsyncAttempts = Annotated[int, Meta(ge=1, le=5_000, description="a whole number from 1 to 5,000")]
WorkflowCount = Annotated[int, Meta(ge=0, le=100_000, description="a whole number from 0 to 100,000")]


class WorkersConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The worker processes and threads that run handlers. Their number grows and shrinks with the load."""

    min: Threads = 1
    """Number of idle threads that each worker keeps."""
    max: Threads | None = None
    """Maximum number of synchronous attempts that the peer runs at once, over all of its workers.

    Defaults to 8 per CPU and at least 16, limited by the available memory.
    """
    max_async: AsyncAttempts = 1_000
    """Maximum number of attempts of `async def` tasks and workflows that the peer runs at once."""
    cached_workflows: WorkflowCount = 1_000
    """Maximum number of waiting workflows that the peer keeps in memory, to continue them without a replay.

    With 0, every wait is followed by a replay.
    """
    cache_bytes: Bytes = 128 * MIB
    """Maximum estimated memory of the cached workflows, over all workers."""
    cache_idle_s: Annotated[float, Meta(ge=1, le=86_400, description="seconds from 1 to 86,400")] = 900.0
    """A cached workflow is evicted when it has waited for this long."""
    processes: Threads | None = None
    """Maximum number of shared worker processes, which the peer adds under CPU load. Defaults to the number of CPUs."""
    start_method: Literal["fork", "spawn"] = "fork"
    """How worker processes are started.

    With `fork`, one process imports the modules, and the workers are forked from it if that is safe. With `spawn`, and
    always on macOS, each worker is a new interpreter that imports them.
    """
    recycle_after_tasks: Count | None = None
    """Replace a worker process after it has run this many attempts. By default, there is no limit."""
    recycle_above_bytes: Bytes | None = None
    """Replace a worker process when its resident memory exceeds this size. By default, there is no limit."""
    unresponsive_s: Annotated[float, Meta(ge=1, le=86_400, description="seconds from 1 to 86,400")] = 5.0
    """Replace a shared worker in which a handler holds the GIL or blocks the event loop for this long.

    Its synchronous handlers and steps may still run until their timeouts.
    """


class HostResources(msgspec.Struct, frozen=True):
    cpus: float
    memory_bytes: int
    memory_cgroup: Path | None = None
    """The directory of the cgroup whose limit is `memory_bytes`, or None if that is the memory of the host."""


class HostUsage(msgspec.Struct, frozen=True):
    """CPU and memory utilization, each from 0 to 1."""

    cpu: float
    memory: float


def detect_resources(root: Path = ROOT) -> HostResources:
    """Detect the available CPUs and memory using the cgroups in `proc` and `sys` under `root`."""
    quotas = filter(None, map(_cpu_quota, _list_cgroups(root, "cpu")))
    memory_bytes = _physical_memory()
    memory_cgroup = None
    for cgroup in _list_cgroups(root, "memory"):
        for name in ("memory.max", "memory.high", "memory.limit_in_bytes"):
            if (limit := _read_int(cgroup / name)) and limit < memory_bytes:
                memory_bytes = limit
                memory_cgroup = cgroup
    return HostResources(min([float(_cpu_count()), *quotas]), memory_bytes, memory_cgroup)


def measure_usage(host: HostResources) -> HostUsage:
    """Return the one-minute load average per CPU and the fraction of memory in use."""
    try:
        busy = os.getloadavg()[0] / host.cpus
    except OSError:  # Reading /proc/loadavg needs a file descriptor.
        busy = 0.0
    used = None if host.memory_cgroup is None else _cgroup_memory_used(host.memory_cgroup)
    if used is not None:
        return HostUsage(min(1.0, busy), min(1.0, used / host.memory_bytes))
    return HostUsage(min(1.0, busy), query_psutil(lambda psutil: psutil.virtual_memory().percent / 100, 0.0))


def process_cpu_s(pid: int) -> float:
    """Return the CPU time that a process has used, or 0 if it has exited."""
    if _get_cpu_clock is None:
        return query_psutil(lambda psutil: sum(psutil.Process(pid).cpu_times()[:2]), 0.0)
    # On Linux, psutil counts in steps of 10 ms, which is too coarse for the samples that workers take.
    clock = ctypes.c_int()
    try:
        return 0.0 if _get_cpu_clock(pid, ctypes.byref(clock)) else time.clock_gettime(clock.value)
    except OSError:
        return 0.0


class ThreadUsage(msgspec.Struct, frozen=True):
    cpu_s: float
    waits: int
    """How often the thread has begun to wait."""


def thread_usage(pid: int, native_id: int) -> ThreadUsage:
    """Return what a thread has used. Without `/proc`, or if it has ended, return the CPU time of its process."""
    try:
        directory = Path(f"/proc/{pid}/task/{native_id}")
        fields = (directory / "stat").read_bytes().rpartition(b")")[2].split()
        waits = re.search(rb"^voluntary_ctxt_switches:\s*(\d+)", (directory / "status").read_bytes(), re.MULTILINE)
        ticks = int(fields[11]) + int(fields[12])
    except (OSError, IndexError):
        return ThreadUsage(process_cpu_s(pid), 0)
    return ThreadUsage(ticks / os.sysconf("SC_CLK_TCK"), 0 if waits is None else int(waits[1]))


def process_memory_bytes(pid: int) -> int:
    """Return the resident memory of a process, or 0 if it has exited or cannot be inspected."""
    return query_psutil(lambda psutil: psutil.Process(pid).memory_info().rss, 0)


def is_process_stopped(pid: int) -> bool:
    """Return whether a process was stopped by a signal such as SIGSTOP. A stop in a debugger does not count."""
    return query_psutil(lambda psutil: psutil.Process(pid).status() == psutil.STATUS_STOPPED, False)


def default_max_threads(host: HostResources) -> int:
    """Return the default value of `workers.max` for a host."""
    by_memory = max(2, host.memory_bytes // MEMORY_PER_THREAD)
    return min(max(MIN_THREADS, round(THREADS_PER_CPU * host.cpus)), by_memory, MAX_THREADS)


def _cpu_count() -> int:
    try:
        return len(os.sched_getaffinity(0))
    except (AttributeError, OSError):
        return os.cpu_count() or 1  # CPU affinity is not supported on every platform.


def _list_cgroups(root: Path, controller: str) -> list[Path]:
    """Return the directories of this process's cgroup for a controller and of its ancestors, outermost first."""
    own = {
        name: fields[2]
        for line in _read_text(root / "proc/self/cgroup").splitlines()
        if len(fields := line.split(":", 2)) == 3
        for name in fields[1].split(",")
    }
    is_v1 = controller in own
    path = PurePosixPath(own.get(controller if is_v1 else "", "/"))
    # A container may have only its own part of the hierarchy mounted. `base` is the cgroup at the mount point.
    base = "/"
    mount = f"/sys/fs/cgroup/{controller}" if is_v1 else "/sys/fs/cgroup"
    for line in _read_text(root / "proc/self/mountinfo").splitlines():
        match line.split():
            case [_, _, _, source, target, *_, "-", kind, _, options] if path.is_relative_to(source):
                if (kind == "cgroup" and controller in options.split(",")) if is_v1 else kind == "cgroup2":
                    base = source
                    mount = target
    parts = path.parts[len(PurePosixPath(base).parts) :]
    top = root / mount.lstrip("/")
    # The standard location also covers hosts whose mount table cannot be read or has several hierarchies.
    tops = dict.fromkeys([top, root / "sys/fs/cgroup" / (controller if is_v1 else "")])
    return [each.joinpath(*parts[:depth]) for each in tops for depth in range(len(parts) + 1)]


def _cgroup_memory_used(cgroup: Path) -> int | None:
    """Return a cgroup's memory use without its inactive page cache, which the kernel reclaims on demand."""
    used = _read_int(cgroup / "memory.current") or _read_int(cgroup / "memory.usage_in_bytes")
    stat = dict(line.partition(" ")[::2] for line in _read_text(cgroup / "memory.stat").splitlines())
    cached = int(stat.get("total_inactive_file") or stat.get("inactive_file") or 0)
    return None if used is None else max(0, used - cached)


def _cpu_quota(cgroup: Path) -> float | None:
    """Return a cgroup's CPU quota in cores, or None if it is unlimited."""
    fields = _read_text(cgroup / "cpu.max").split()
    if len(fields) == 2 and all(field.isdigit() for field in fields):
        return max(0.1, int(fields[0]) / int(fields[1]))
    quota = _read_int(cgroup / "cpu.cfs_quota_us")
    period = _read_int(cgroup / "cpu.cfs_period_us")
    return max(0.1, quota / period) if quota and period else None


def _physical_memory() -> int:
    total: int = query_psutil(lambda psutil: psutil.virtual_memory().total, 0)
    return total or os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")


def _read_int(path: Path) -> int | None:
    """Read an integer from a file. Return None if the file is missing or contains other text, such as `max`."""
    text = _read_text(path).strip()
    return int(text) if text.isdigit() else None


def _read_text(path: Path) -> str:
    try:
        return os.fsdecode(path.read_bytes())
    except OSError:
        return ""


def environment_without_tokens() -> dict[str, str]:
    """Return this process's environment without `QUORATE_TOKEN` and other `QUORATE_*_TOKEN` variables."""
    return {
        name: value
        for name, value in os.environ.items()
        if not (name.startswith("QUORATE_") and name.endswith("_TOKEN"))
    }


def child_environment() -> dict[str, str]:
    """Return an environment in which a new interpreter imports this copy of Quorate."""
    package_root = Path(__file__).parents[3]
    if str(package_root) in site.getsitepackages():
        return dict(os.environ)
    paths = filter(None, [str(package_root), os.environ.get("PYTHONPATH")])
    return {**os.environ, "PYTHONPATH": os.pathsep.join(paths)}

"""Measure the host's capacity during a benchmark run.

The probes use the same system calls and disk as the peers. CPU time used by other processes is measured and subtracted.
"""

import os
import socket
import subprocess
import sys
import time
import timeit
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from bench.measurement import HostCapacity
from quorate.node.doctor import measure_flush_latency
from quorate.platforms.launcher import list_descendants

ROUND_TRIPS = 2_000
CALLS = 500_000
SPIN_S = 0.5
TICKS_S = os.sysconf("SC_CLK_TCK")
IDLE_COLUMNS = (3, 4)
"""The idle and iowait columns of the `cpu` line in /proc/stat."""
CPU_COLUMNS = 8
"""Number of columns to read from the `cpu` line in /proc/stat.

The remaining columns count time spent in virtual machines, which the `user` and `nice` columns already include.
"""

_SPIN = f"""
import time
end = time.monotonic() + {SPIN_S}
while time.monotonic() < end:
    pass
print(time.process_time())
"""
_ECHO = """
import socket, sys
with socket.create_connection(("127.0.0.1", int(sys.argv[1]))) as end:
    end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    while data := end.recv(4096):
        end.sendall(data)
"""


def flush_ms(directory: Path) -> float:
    """Return the median fdatasync latency of a WAL-style append."""
    return measure_flush_latency(directory).p50_ms


def round_trip_us() -> float:
    """Return the median loopback TCP round trip of 256 bytes to another process."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        child = subprocess.Popen([sys.executable, "-c", _ECHO, str(server.getsockname()[1])])
        connection, _ = server.accept()
    samples: list[float] = []
    with connection:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        for _ in range(ROUND_TRIPS):
            started = time.perf_counter()
            connection.sendall(bytes(256))
            connection.recv(4096)
            samples.append(time.perf_counter() - started)
    child.wait()
    return sorted(samples)[len(samples) // 2] * 1e6


def call_ns() -> float:
    """Return the nanoseconds that an empty Python function call takes, as a measure of this host's CPU speed."""
    return min(timeit.repeat(lambda: None, number=CALLS, repeat=5)) / CALLS * 1e9


def idle_cores() -> float:
    """Estimate the idle cores by running one busy process per core."""
    command = [sys.executable, "-S", "-c", _SPIN]
    spinning = [subprocess.Popen(command, stdout=subprocess.PIPE) for _ in range(os.cpu_count() or 1)]
    cpu_s = sum(float(child.communicate()[0]) for child in spinning)
    return min(float(len(spinning)), cpu_s / SPIN_S)


class HostMonitor:
    """Measures CPU use and disk latency during a benchmark. `close()` stores the results in `host` and `own_cores`."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._flush_before_ms = flush_ms(directory)
        self._first_sample = _CpuSample()

    def close(self) -> None:
        sample = _CpuSample()
        wall_s = sample.at - self._first_sample.at
        self.own_cores = (sample.own_s - self._first_sample.own_s) / wall_s
        others = max(0.0, (sample.busy_s - self._first_sample.busy_s) / wall_s - self.own_cores)
        cores_left = max(0.05, (os.cpu_count() or 1) - others)
        self.host = HostCapacity(
            available_cores=round(cores_left, 2),
            # Use the lower value, because the benchmark's own writes may still be in progress.
            flush_ms=round(min(self._flush_before_ms, flush_ms(self._directory)), 3),
        )


@contextmanager
def monitor_host(directory: Path) -> Iterator[HostMonitor]:
    monitor = HostMonitor(directory)
    yield monitor
    monitor.close()


class _CpuSample:
    def __init__(self) -> None:
        self.at = time.monotonic()
        fields = [int(field) for field in Path("/proc/stat").read_text().split("\n", 1)[0].split()[1 : CPU_COLUMNS + 1]]
        self.busy_s = sum(ticks for n, ticks in enumerate(fields) if n not in IDLE_COLUMNS) / TICKS_S
        self.own_s = cpu_s_of_tree(os.getpid())


def cpu_s_of_tree(root: int) -> float:
    """Return the CPU time of a process and all its descendants, including those that have exited."""
    parents: dict[int, int] = {}
    ticks: dict[int, int] = {}
    for entry in Path("/proc").iterdir():
        if not entry.name.isdigit():
            continue
        try:
            fields = (entry / "stat").read_text().rpartition(")")[2].split()
        except OSError:
            continue  # The process has just exited.
        process = int(entry.name)
        parents[process] = int(fields[1])
        ticks[process] = sum(map(int, fields[11:15]))  # utime, stime, cutime, cstime
    return sum(ticks[process] for process in ticks if _is_descendant(process, root, parents)) / TICKS_S


def precise_cpu_s_of_tree(root: int) -> float:
    """Return the same time as `cpu_s_of_tree`, but in nanosecond resolution for the processes that are still running.

    Clock ticks of 10 ms are too coarse for short runs that are spread over many processes.
    """
    total_s = 0.0
    for process in (root, *list_descendants(root)):
        with suppress(OSError):  # The process has just exited.
            fields = Path(f"/proc/{process}/stat").read_text().rpartition(")")[2].split()
            cpu_clock = ~process << 3 | 2  # The value of clock_getcpuclockid(3), which Python does not provide.
            total_s += time.clock_gettime(cpu_clock) + sum(map(int, fields[13:15])) / TICKS_S  # cutime, cstime
    return total_s


def _is_descendant(process: int, root: int, parents: dict[int, int]) -> bool:
    while process not in (root, 0):
        process = parents.get(process, 0)
    return process == root


def resident_mb(process: int, *, peak: bool = False) -> float:
    """Return a process's current or highest resident memory in decimal megabytes."""
    field = "VmHWM" if peak else "VmRSS"
    for line in Path(f"/proc/{process}/status").read_text().splitlines():
        if line.startswith(f"{field}:"):
            return int(line.split()[1]) * 1024 / 1e6
    raise ValueError(f"process {process} has no {field} in /proc")


def pss_mb(roots: Sequence[int]) -> float:
    """Return the proportional set size of the processes and their descendants in decimal megabytes.

    A sum of resident sizes would count the pages of the fork server again for each worker and each reaper.
    """
    return sum(read_counters(roots, "smaps_rollup", "Pss")) * 1024 / 1e6


def read_counters(roots: Sequence[int], file: str, field: str) -> Iterator[int]:
    """Yield a field of `/proc/PID/FILE` for each of the processes and their descendants."""
    for pid in (pid for root in roots for pid in (root, *list_descendants(root))):
        try:
            lines = Path(f"/proc/{pid}/{file}").read_text().splitlines()
        except (FileNotFoundError, ProcessLookupError):
            continue  # The process has just exited.
        yield from (int(line.split()[1]) for line in lines if line.startswith(f"{field}:"))

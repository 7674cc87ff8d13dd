"""Detection of host resources and container limits."""

from pathlib import Path
from types import SimpleNamespace

import psutil
import pytest

from quorate.node.system.host import HostResources, default_max_threads, detect_resources, measure_usage

GIB = 1024**3


@pytest.fixture(autouse=True)
def host_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(psutil, "virtual_memory", lambda: SimpleNamespace(total=8 * GIB, percent=25.0))


def fake_root(root: Path, **files: str) -> Path:
    """Create a fake file system root. In file names, `__` stands for `/` and `-` for `.`."""
    for name, text in files.items():
        path = root / name.replace("__", "/").replace("-", ".")
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
    return root


CGROUP = "sys__fs__cgroup__"


def test_host_memory_is_used_without_cgroup(tmp_path: Path) -> None:
    assert detect_resources(fake_root(tmp_path)).memory_bytes == 8 * GIB


def test_cgroup_v2_limits_apply(tmp_path: Path) -> None:
    limits = {CGROUP + "cpu-max": "50000 100000\n", CGROUP + "memory-max": f"{2 * GIB}\n"}
    resources = detect_resources(fake_root(tmp_path, **limits))
    assert (resources.cpus, resources.memory_bytes) == (0.5, 2 * GIB)


def test_unlimited_cgroup_is_ignored(tmp_path: Path) -> None:
    limits = {CGROUP + "cpu-max": "max 100000\n", CGROUP + "memory-max": "max\n"}
    assert detect_resources(fake_root(tmp_path, **limits)) == detect_resources(fake_root(tmp_path / "plain"))


def test_cgroup_v1_limits_apply(tmp_path: Path) -> None:
    limits = {
        "proc__self__cgroup": "4:memory:/\n1:cpu,cpuacct:/\n",
        CGROUP + "cpu__cpu-cfs_quota_us": "25000",
        CGROUP + "cpu__cpu-cfs_period_us": "100000",
        CGROUP + "memory__memory-limit_in_bytes": str(GIB),
    }
    resources = detect_resources(fake_root(tmp_path, **limits))
    assert (resources.cpus, resources.memory_bytes) == (0.25, GIB)


def test_lowest_limit_of_own_cgroup_and_ancestors_applies(tmp_path: Path) -> None:
    files = {
        "proc__self__cgroup": "0::/system.slice/quorate.service\n",
        CGROUP + "system-slice__memory-max": str(GIB),
        CGROUP + "system-slice__memory-current": str(GIB),
        CGROUP + "system-slice__memory-stat": f"anon 1\ninactive_file {GIB // 4}\n",
        CGROUP + "system-slice__cpu-max": "75000 100000",
        CGROUP + "system-slice__quorate-service__memory-max": str(2 * GIB),
        CGROUP + "system-slice__quorate-service__memory-current": "1",
        CGROUP + "system-slice__quorate-service__cpu-max": "50000 100000",
        CGROUP + "system-slice__other-service__memory-max": "1024",
    }
    resources = detect_resources(fake_root(tmp_path, **files))
    assert (resources.cpus, resources.memory_bytes) == (0.5, GIB)
    assert measure_usage(resources).memory == pytest.approx(0.75)


@pytest.mark.parametrize(("mounted", "directory"), [("/", "box__app__"), ("/box", "app__"), ("/box/app", "")])
def test_own_v1_cgroup_is_found_below_the_mounted_part(tmp_path: Path, mounted: str, directory: str) -> None:
    files = {
        "proc__self__cgroup": "4:memory:/box/app\n0::/elsewhere\n",
        "proc__self__mountinfo": f"40 36 0:36 {mounted} /cgroup/mem rw shared:1 - cgroup cgroup rw,memory\n",
        f"cgroup__mem__{directory}memory-limit_in_bytes": str(GIB),
        f"cgroup__mem__{directory}memory-usage_in_bytes": str(GIB // 2),
    }
    resources = detect_resources(fake_root(tmp_path, **files))
    assert resources.memory_bytes == GIB
    assert measure_usage(resources).memory == pytest.approx(0.5)


def test_missing_proc_files_fall_back_to_os_values(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(psutil, "virtual_memory", Path("/proc/missing").read_text)
    resources = detect_resources(tmp_path)
    assert resources.cpus >= 1
    assert resources.memory_bytes > 0
    assert 0 <= measure_usage(resources).memory <= 1


def test_memory_usage_is_that_of_the_host_without_cgroup(tmp_path: Path) -> None:
    root = fake_root(tmp_path)
    assert measure_usage(detect_resources(root)).memory == pytest.approx(0.25)


def test_memory_usage_prefers_cgroup_values(tmp_path: Path) -> None:
    root = fake_root(tmp_path, **{CGROUP + "memory-max": str(2 * GIB), CGROUP + "memory-current": str(GIB)})
    assert measure_usage(detect_resources(root)).memory == pytest.approx(0.5)


@pytest.mark.parametrize(
    ("host", "threads"),
    [
        (HostResources(2, 8 * GIB), 16),
        (HostResources(16, 64 * GIB), 128),
        (HostResources(16, GIB // 4), 8),
        (HostResources(0.1, GIB // 64), 2),
        (HostResources(1_000, 1_000 * GIB), 1_024),
    ],
)
def test_default_max_threads_scales_with_cpu_and_memory(host: HostResources, threads: int) -> None:
    assert default_max_threads(host) == threads

"""The meters and workloads of the benchmarks of group size and shards. No test asserts a speed."""

import os
import socket
import subprocess
import sys
import time
from collections import Counter
from pathlib import Path

import pytest

import quorate
from bench.cases import group_size, shards
from bench.paced_load import Usage
from bench.probes import precise_cpu_s_of_tree, pss_mb
from bench.traffic import BEHIND_PROXIES, CLIENT, UNKNOWN, Route, bytes_by_connection, counting_proxies
from tests.polling import eventually


def test_usage_above_idle_scales_the_idle_cost_to_the_interval() -> None:
    idle = Usage(2.0, {"a": 0.5, "b": 0.25}, 100)
    assert Usage(4.0, {"a": 3.0, "b": 1.0}, 700).above(idle) == Usage(4.0, {"a": 2.0, "b": 0.5}, 500)


def test_precise_cpu_time_includes_the_running_process() -> None:
    assert time.process_time() <= precise_cpu_s_of_tree(os.getpid())


def test_memory_of_forked_processes_counts_their_shared_pages_once() -> None:
    program = "import os; data = b'x' * 100_000_000; os.fork(); os.fork(); os.write(1, b'.'); os.read(0, 1)"
    with subprocess.Popen([sys.executable, "-c", program], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as root:
        assert root.stdout is not None
        assert root.stdout.read(4) == b"...."
        assert 100 < pss_mb([root.pid]) < 150


@pytest.mark.parametrize(("source", "crosses"), [("north", False), (CLIENT, False), ("south", True), (UNKNOWN, True)])
def test_route_crosses_shards_unless_its_source_is_known_to_be_local(source: str, crosses: bool) -> None:
    assert Route(source, "north").crosses_shards == crosses


@pytest.mark.slow
def test_kernel_statistics_count_both_directions_once() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as client:
        ports = [server.getsockname()[1]]
        with server.accept()[0] as accepted:
            before = bytes_by_connection(ports)
            client.sendall(bytes(300))
            accepted.sendall(bytes(45))
            eventually(lambda: (bytes_by_connection(ports) - before).total() == 345, 10)
    assert bytes_by_connection(ports) == Counter()


@pytest.mark.slow
def test_group_size_case_measures_real_peers(tmp_path: Path) -> None:
    values = group_size.measure_group(tmp_path, 3)
    assert values["idle CPU, total", "% core"] > values["idle CPU, leader", "% core"] > 0
    assert values["batches of 100, traffic per task", "bytes"] > 2 * len("builtin.noop")


@pytest.mark.slow
def test_proxies_see_forwarded_requests_and_no_traffic_from_local_work(tmp_path: Path) -> None:
    cluster = shards.sharded_cluster(tmp_path, ("office", "north"), ("a",), BEHIND_PROXIES)
    with counting_proxies(cluster) as proxies, cluster, quorate.Client(cluster.urls) as client:

        def work_stays_local() -> bool:
            for namespace in ("north", "office"):
                shards.run_local_work(client, namespace)
            traffic = shards.take_traffic(proxies)
            return (traffic.connections, traffic.cross_shard_bytes) == (0, 0) and traffic.other_bytes > 0

        # The first rounds overlap with the first start of the shards and with the client's request for the map.
        eventually(work_stays_local, 30, "a round of local work without traffic between shards")
        shards.forward_submissions(cluster, 1)
        assert proxies.take_counts()[1][Route("office", "north")] > 0

"""The cost of sharding: CPU time per task, traffic between shards, and forwarded submissions."""

import math
import statistics
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from typing import NamedTuple

import quorate
from bench.cases import BenchOptions
from bench.cluster import IDS, BenchCluster
from bench.handlers import echo
from bench.http_client import JsonClient
from bench.measurement import HostCapacity, Measurement
from bench.paced_load import QUIET_S, SETTLE_S, GroupClient, Usage, UsageMeter, measure_idle, run_paced
from bench.probes import monitor_host
from bench.traffic import BEHIND_PROXIES, GROUP_CHECK, CountingProxies, counting_proxies
from quorate.api.shards import FORWARDED_HEADER

SHARDS = ("office", "north", "south")
MAX_CPU_RATIO = 1.15
WORKLOADS = (("single tasks", 1, 45, 30.0), ("batches of 100", 100, 6, 4.0))
"""The name, tasks per request, and the number and rate of requests per shard. Three shards use less than one core."""
CONTROL_REQUESTS = 20
FIRST_START_S = 4.0
"""Time after all peers are ready in which they confirm the transfer of the namespaces to each other."""


def sharded_cluster(
    directory: Path, shards: Sequence[str] = SHARDS, peers: Sequence[str] = IDS, bind: str = ""
) -> BenchCluster:
    """Describe a cluster in which each shard has the given peers and owns the namespace of the same name."""
    shard_of = {f"{shard}-{peer}": shard for shard in shards for peer in peers}
    return BenchCluster(directory, modules=("bench.handlers",), peers=list(shard_of), shards=shard_of, bind=bind)


def _ratios(values: Sequence[float], baselines: Sequence[float]) -> list[float]:
    return [value / baseline for value, baseline in zip(values, baselines, strict=True)]


def _paired_ratio(
    case: str, name: str, values: Sequence[float], baselines: Sequence[float], host: HostCapacity, target: float | None
) -> Iterator[Measurement]:
    ratios = _ratios(values, baselines)
    yield Measurement(case, name, statistics.median(ratios), "x", host, target)
    error = statistics.stdev(ratios) / len(ratios) ** 0.5
    yield Measurement(case, f"  standard error of the mean of {len(ratios)} pairs", error, "x", host)


# --- CPU time per task


class Deployment(NamedTuple):
    """One or more clusters that are measured together, with a client for each Raft group."""

    clusters: Sequence[BenchCluster]
    clients: Sequence[GroupClient]

    def cpu_ms_per_task(self, batch: int, requests: int, per_s: float) -> float:
        meters = [UsageMeter(cluster) for cluster in self.clusters]
        run_paced([partial(client.run_tasks, batch) for client in self.clients], requests, per_s)
        return 1000 * sum(meter.read().total_cpu_s for meter in meters) / (batch * requests * len(self.clients))


def shard_cpu(options: BenchOptions) -> Iterator[Measurement]:
    """Compare three shards with one cluster without shards, at the same load per Raft group.

    Three shards put three times the load on the host, which can change the cost of the same work. Three unrelated
    clusters under that load serve as a control that separates this effect from the cost of sharding.
    """
    case, pairs = "shard-cpu", options.choose(10, 2)
    with ExitStack() as stack:

        def connect(cluster: BenchCluster, namespace: str) -> GroupClient:
            client = stack.enter_context(closing(GroupClient(cluster, namespace)))
            client.warm_up()
            return client

        sharded = stack.enter_context(sharded_cluster(options.directory))
        plain = [stack.enter_context(BenchCluster(options.directory, modules=("bench.handlers",))) for _ in SHARDS]
        plain_clients = [connect(cluster, namespace) for cluster, namespace in zip(plain, SHARDS, strict=True)]
        deployments = {
            "one cluster without shards": Deployment(plain[:1], plain_clients[:1]),
            "three shards": Deployment([sharded], [connect(sharded, shard) for shard in SHARDS]),
            "three unrelated clusters": Deployment(plain, plain_clients),
        }
        for workload, batch, requests, per_s in WORKLOADS:
            cpu_ms: dict[str, list[float]] = {name: [] for name in deployments}
            with monitor_host(options.directory) as monitor:
                for pair in range(pairs):
                    for name in reversed(deployments) if pair % 2 else deployments:
                        cpu_ms[name].append(deployments[name].cpu_ms_per_task(batch, requests, per_s))
            one, shards, unrelated = cpu_ms.values()
            label = f"{workload}: CPU per task, three shards / no shards"
            yield from _paired_ratio(case, label, shards, one, monitor.host, MAX_CPU_RATIO)
            control = statistics.median(_ratios(shards, unrelated))
            yield Measurement(case, "  three shards / three unrelated clusters", control, "x", monitor.host)
            for name, values in cpu_ms.items():
                yield Measurement(case, f"  {name}", statistics.median(values), "ms", monitor.host)

        time.sleep(QUIET_S)
        with monitor_host(options.directory) as monitor:
            idle_shards, *idle_plain = measure_idle([sharded, *plain], options.choose(10, 3))
        per_shard = idle_shards.cpu_percent / len(SHARDS)
        per_cluster = statistics.mean(usage.cpu_percent for usage in idle_plain)
        yield Measurement(
            case, "idle CPU, a shard / a cluster without shards", per_shard / per_cluster, "x", monitor.host
        )
        yield Measurement(case, "  a shard", per_shard, "% core", monitor.host)
        yield Measurement(case, "  a cluster without shards", per_cluster, "% core", monitor.host)


# --- traffic between shards


class Traffic(NamedTuple):
    """The new connections and bytes between shards in an interval, and the bytes of group checks and of the rest."""

    connections: int
    cross_shard_bytes: int
    group_check_bytes: int
    other_bytes: int


def take_traffic(proxies: CountingProxies) -> Traffic:
    """Return the traffic since the previous call."""
    connections, sizes = proxies.take_counts()
    crossing_bytes = sum(size for route, size in sizes.items() if route.crosses_shards)
    crossing_connections = sum(count for route, count in connections.items() if route.crosses_shards)
    check_bytes = sum(size for route, size in sizes.items() if route.source == GROUP_CHECK)
    return Traffic(crossing_connections, crossing_bytes, check_bytes, sizes.total() - crossing_bytes - check_bytes)


def run_local_work(client: quorate.Client, namespace: str) -> None:
    """Use tasks, a lock and a key in one namespace. Raises RuntimeError if a result is wrong."""
    tasks = client.options(namespace=namespace)
    first = tasks.submit(echo, 1)
    second = client.options(namespace=namespace, after=[first]).submit(echo, 2)
    results = [first.result(), second.result(), *tasks.map(echo, range(3, 20))]
    with client.lock("bench", namespace=namespace):
        client.kv.put("bench", 20, namespace=namespace)
        results.append(client.kv.get("bench", namespace=namespace).value)
    if results != list(range(1, 21)):
        raise RuntimeError(f"the work in namespace {namespace!r} returned {results}, expected 1 to 20")


def forward_submissions(cluster: BenchCluster, count: int) -> None:
    """Submit tasks for the last shard through a peer of the first one."""
    task = {"handler": "builtin.noop", "namespace": cluster.shards[cluster.peers[-1]]}
    with closing(JsonClient(cluster.ports[cluster.peers[0]])) as client:
        for _ in range(count):
            client.request("POST", "/v1/tasks", task)


def shard_traffic(options: BenchOptions) -> Iterator[Measurement]:
    case, duration_s = "shard-traffic", options.choose(40, 5)
    cluster = sharded_cluster(options.directory, bind=BEHIND_PROXIES)
    with counting_proxies(cluster) as proxies, cluster, monitor_host(options.directory) as monitor:
        time.sleep(FIRST_START_S)
        first_start = take_traffic(proxies)
        with quorate.Client(cluster.urls) as client:
            # A new client does not know the shard map, so a peer forwards its first requests.
            run_local_work(client, SHARDS[-1])
            new_client = take_traffic(proxies)
            rounds, until = 0, time.monotonic() + duration_s
            while time.monotonic() < until:
                for namespace in SHARDS:
                    run_local_work(client, namespace)
                rounds += 1
        time.sleep(SETTLE_S)
        local = take_traffic(proxies)
        forward_submissions(cluster, CONTROL_REQUESTS)
        control = take_traffic(proxies)
    if not control.cross_shard_bytes:
        raise RuntimeError("the proxies did not see the forwarded submissions, so their counts are meaningless")
    for name, value, unit, target in (
        (f"traffic between shards in {duration_s} s of local work", local.cross_shard_bytes, "bytes", 0),
        ("  new connections between shards", local.connections, "", 0),
        ("  periodic group checks, which are not included", local.group_check_bytes, "bytes", None),
        ("  traffic within shards and with the client", local.other_bytes, "bytes", None),
        ("  rounds of 19 tasks, a lock and a key in each shard", rounds, "", None),
        ("control: traffic per forwarded submission", control.cross_shard_bytes / CONTROL_REQUESTS, "bytes", None),
        (f"  new connections for {CONTROL_REQUESTS} submissions", control.connections, "", None),
        ("traffic until a new client knows the map", new_client.cross_shard_bytes, "bytes", None),
        ("first start: traffic between shards", first_start.cross_shard_bytes, "bytes", None),
        ("  connections between shards", first_start.connections, "", None),
    ):
        yield Measurement(case, name, value, unit, monitor.host, target)


# --- forwarded submissions


class Scenario(NamedTuple):
    name: str
    block_size: int
    per_s: float = math.inf
    held: bool = False
    to_leader: bool = True
    """Whether the direct submissions go to the leader, where they are cheapest, or to a follower."""


SCENARIOS = (
    Scenario("in a loop", 100),
    Scenario("50 per second", 25, per_s=50),
    # A held task does not run, so this is the cheapest submission and forwarding has the largest share.
    Scenario("held tasks in a loop", 100, held=True),
    Scenario("direct to a follower", 100, to_leader=False),
)


class Block(NamedTuple):
    """The cost of one submission in a block of consecutive submissions."""

    latency_ms: float
    cpu_ms: float


def _time_block(cluster: BenchCluster, client: JsonClient, scenario: Scenario, idle: Usage) -> Block:
    task = {"handler": "builtin.noop", "namespace": SHARDS[1], "held": scenario.held}
    meter = UsageMeter(cluster)
    durations_ms = run_paced([partial(client.request, "POST", "/v1/tasks", task)], scenario.block_size, scenario.per_s)
    cpu_s = meter.read().above(idle).total_cpu_s  # Idle time would dilute the ratio.
    return Block(statistics.median(durations_ms), 1000 * cpu_s / scenario.block_size)


def forwarding(options: BenchOptions) -> Iterator[Measurement]:
    """Compare submissions through a peer of another shard with submissions to a peer of the owning shard."""
    case, pairs = "forwarding", options.choose(20, 4)
    office, north = SHARDS[:2]
    with sharded_cluster(options.directory, (office, north)) as cluster, ExitStack() as stack:

        def connect(peer: str) -> JsonClient:
            return stack.enter_context(closing(JsonClient(cluster.ports[peer])))

        stack.enter_context(closing(GroupClient(cluster, north))).warm_up()
        time.sleep(QUIET_S)
        (idle,) = measure_idle([cluster], 3.0)
        for scenario in SCENARIOS:
            direct = connect(cluster.leader(north) if scenario.to_leader else cluster.follower(north))
            blocks: dict[JsonClient, list[Block]] = {direct: [], connect(cluster.follower(office)): []}
            for client in blocks:
                _time_block(cluster, client, scenario, idle)
            if [FORWARDED_HEADER in client.response_headers for client in blocks] != [False, True]:
                raise RuntimeError("exactly one of the two routes must forward its submissions")
            with monitor_host(options.directory) as monitor:
                for pair in range(pairs):
                    for client in reversed(blocks) if pair % 2 else blocks:
                        blocks[client].append(_time_block(cluster, client, scenario, idle))
            for field, label in (("latency_ms", "latency, p50"), ("cpu_ms", "CPU")):
                direct_ms, forwarded_ms = ([getattr(block, field) for block in runs] for runs in blocks.values())
                title = f"{scenario.name}: forwarded / direct, {label}"
                yield from _paired_ratio(case, title, forwarded_ms, direct_ms, monitor.host, None)
                yield Measurement(case, "  direct", statistics.median(direct_ms), "ms", monitor.host)
                yield Measurement(case, "  forwarded", statistics.median(forwarded_ms), "ms", monitor.host)

"""Run the shipped scrape configuration, alert rules and Grafana queries in a real Prometheus."""

import json
import math
import os
import re
import shutil
import subprocess
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import pytest
import yaml

from quorate import Client
from quorate.errors import RequestRejectedError
from quorate.netsim.live.network.ports import free_ports
from quorate.node.config import load
from quorate.node.security import certs, tokens
from tests.deploy.files import CLUSTER_GUIDE, DEPLOY, find_block
from tests.live.test_tls import TlsCluster
from tests.polling import eventually

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("prometheus")]

SHIPPED = DEPLOY / "prometheus"
RULES = [
    rule for group in yaml.safe_load((SHIPPED / "alerts.rules.yaml").read_text())["groups"] for rule in group["rules"]
]
DASHBOARD = json.loads((DEPLOY / "grafana" / "quorate.json").read_text())
THRESHOLD = re.compile(r" (?:[<>]|==) [\d.][\d. *-]*$", re.MULTILINE)
HANDLERS = """
import os
import quorate

@quorate.task("shop.crash")
def crash():
    os._exit(1)

@quorate.task("shop.fetch", breaker=quorate.Breaker(failures=1, open_ms=600_000))
def fetch():
    raise ConnectionError("the service is down")
"""
WAIT_S = 60


def find_program(name: str) -> str:
    """Return the path of a Prometheus program. Skip the test if there is none, except under `.ci/run`."""
    if required := os.environ.get("QUORATE_TEST_PROMETHEUS_BIN"):
        return f"{required}/{name}"
    return shutil.which(name) or pytest.skip(f"{name} is not installed; `.ci/run` installs it")


class Prometheus:
    def __init__(self, cluster: TlsCluster) -> None:
        self.cluster = cluster
        self.directory = cluster.directory / "prometheus"
        self.address = f"127.0.0.1:{free_ports(1)[0]}"

    def start(self, token: str) -> "subprocess.Popen[bytes]":
        """Start with the shipped files. Only the targets and the intervals differ."""
        shutil.copytree(SHIPPED, self.directory)
        shutil.copy(self.cluster.directory / "certs" / "ca.pem", self.directory)
        (self.directory / "prometheus.token").write_text(f"{token}\n")
        file = self.directory / "prometheus.yaml"
        config = yaml.safe_load(file.read_text())
        config["global"] = {"scrape_interval": "1s", "evaluation_interval": "1s"}
        targets = [f"127.0.0.1:{port}" for port in self.cluster.http_port.values()]
        config["scrape_configs"][0]["static_configs"][0]["targets"] = targets
        file.write_text(yaml.safe_dump(config))
        command = [find_program("prometheus"), f"--config.file={file}", f"--web.listen-address={self.address}"]
        return subprocess.Popen([*command, f"--storage.tsdb.path={self.directory / 'data'}", "--log.level=warn"])

    def get(self, path: str, **parameters: str) -> Any:
        try:
            with urllib.request.urlopen(f"http://{self.address}/api/v1/{path}?{urlencode(parameters)}") as response:
                return json.load(response)["data"]
        except urllib.error.HTTPError as error:
            with error:
                raise AssertionError(error.read()) from None
        except urllib.error.URLError as error:
            raise AssertionError(error) from None

    def values(self, query: str) -> list[float]:
        """Return the results of an instant query, except those that are not a number."""
        values = [float(series["value"][1]) for series in self.get("query", query=query)["result"]]
        return [value for value in values if not math.isnan(value)]

    def wait_for(self, query: str) -> list[float]:
        return eventually(partial(self.values, query), WAIT_S, f"{query} returns data")


@pytest.fixture(scope="module")
def prometheus(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Prometheus]:
    """Monitor a cluster with the guide's access control, in which tasks succeed, fail, wait and crash a worker."""
    find_program("prometheus")
    guide = yaml.safe_load(find_block(CLUSTER_GUIDE, "Write the cluster file", "cluster:"))
    settings = {key: guide[key] for key in ("tls", "tokens", "principals")} | {"modules": ["monitored"]}
    cluster = TlsCluster(tmp_path_factory.mktemp("monitored"), more=yaml.safe_dump(settings))
    (cluster.directory / "monitored.py").write_text(HANDLERS)
    certs.create(load(cluster.file), cluster.directory / "certs")
    prometheus = Prometheus(cluster)
    with ExitStack() as cleanups:
        server = cleanups.enter_context(
            prometheus.start(tokens.create(cluster.directory / "tokens.yaml", "prometheus"))
        )
        cleanups.callback(server.kill)
        cleanups.callback(cluster.stop)
        cluster.start()
        cluster.wait_until_ready()
        prometheus.wait_for("sum(up) == 3")
        cluster.submit("a", "builtin.noop", queue="stuck", where={"region": "nowhere"})
        cluster.wait_for_tasks("a", [cluster.submit("a", "shop.crash"), cluster.submit("a", "shop.fetch")])
        # A rate needs two samples of a series that differ, and a peer has no series of its attempts until it runs one.
        # With more rounds than peers, some peer runs tasks in two rounds, wherever the tasks are placed.
        for finished in range(1, len(cluster.ids) + 2):
            for peer in cluster.ids:
                cluster.wait_for_task(peer, cluster.submit(peer, "builtin.noop"))
            prometheus.wait_for(f'min(quorate_tasks_finished_total{{state="succeeded"}}) == {3 * finished}')
        yield prometheus


def panel_queries() -> list[tuple[str, str]]:
    return [
        (panel["title"], target["expr"].replace("$cluster", "shop").replace("$__rate_interval", "10m"))
        for panel in DASHBOARD["panels"]
        for target in panel.get("targets", ())
    ]


def test_alerts_fire_and_clear() -> None:
    command = [find_program("promtool"), "test", "rules", str(Path(__file__).with_name("alert_cases.yaml"))]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr


def test_every_rule_is_loaded_and_has_data(prometheus: Prometheus) -> None:
    for rule in RULES:
        query, thresholds = THRESHOLD.subn("", rule["expr"])
        assert thresholds or "record" in rule
        prometheus.wait_for(query)

    def health() -> list[str]:
        return [rule["health"] for group in prometheus.get("rules")["groups"] for rule in group["rules"]]

    eventually(lambda: health() == ["ok"] * len(RULES), WAIT_S, "every rule has been evaluated")


def test_every_dashboard_query_has_data(prometheus: Prometheus) -> None:
    for _, query in panel_queries():
        prometheus.wait_for(query)
    (variable,) = [each["query"] for each in DASHBOARD["templating"]["list"] if each["type"] == "query"]
    metric, label = re.findall(r"\w+", variable.removeprefix("label_values"))
    assert prometheus.get(f"label/{label}/values", **{"match[]": metric}) == ["shop"]


def test_queries_count_each_task_once(prometheus: Prometheus) -> None:
    panels = dict(panel_queries())
    for title in ("Unfinished tasks", "Unfinished tasks by state", "Queue depth", "Leaders"):
        prometheus.wait_for(f"({panels[title]}) == 1")
    assert prometheus.values('quorate_tasks_finished_total{state="failed"}') == [2, 2, 2]
    assert prometheus.values("sum(quorate_task_failures_total)") == [2]


def test_metrics_report_crashes_waiting_and_expiry(prometheus: Prometheus) -> None:
    # The task crashed a shared worker, and then the isolated worker in which it ran again.
    assert prometheus.values("sum by (reason) (quorate_worker_restarts_total) > 0") == [2]
    assert prometheus.values('sum(quorate_worker_restarts_total{reason="crashed"})') == [2]
    prometheus.wait_for('min(quorate_oldest_ready_task_seconds{queue="stuck"}) > 1')
    days = prometheus.values(
        "min by (certificate) (ceil((quorate_certificate_expiry_timestamp_seconds - time()) / 86400))"
    )
    assert sorted(days) == [certs.LEAF_DAYS, certs.CA_DAYS]


def test_scrape_token_cannot_read_data(prometheus: Prometheus) -> None:
    token, ca = (prometheus.directory / "prometheus.token").read_text().strip(), prometheus.directory / "ca.pem"
    client = Client(prometheus.cluster.url("a"), token=token, ca=str(ca))
    with client, pytest.raises(RequestRejectedError, match="needs 'read'"):
        client.kv.get("secret")

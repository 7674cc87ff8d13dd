"""Follow docs/operations/worker-deployments.md on Kubernetes."""

import json
import math
import re
import shlex
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.deploy.files import DEPLOY, DEPLOY_GUIDE, SCALED_OBJECT, WORKER_GUIDE, find_block
from tests.polling import eventually
from tests.supervisors import kubernetes
from tests.supervisors.application import SCRATCH_GATE
from tests.supervisors.hosts import TIMEOUT_S, Host

VOTERS = yaml.safe_load((DEPLOY / "kubernetes/cluster.yaml").read_text("utf-8"))["peers"]
(TRIGGER,) = [each["metadata"] for each in SCALED_OBJECT["spec"]["triggers"]]
LONG_TASK_S = 70


class Workstation:
    """The operator's shell, in `deploy/kubernetes`."""

    def __init__(self, host: Host) -> None:
        self.host = host
        self.preamble = "cd deploy/kubernetes\n"

    def run(self, script: str) -> str:
        return self.host.run(self.preamble + script)

    def wait_for(self, script: str) -> None:
        self.host.wait_for(self.preamble + script)

    def read(self, command: str) -> Any:
        return json.loads(self.run(f"{command} -o json"))

    def submit(self, count: int, handler: str, **arguments: object) -> None:
        requests = f"{json.dumps({'handler': handler, 'args': arguments})}\n" * count
        self.run(f"printf %s {shlex.quote(requests)} | quorate submit --file -")

    def list_pods(self, name: str) -> list[Any]:
        return list(self.read(f"kubectl -n quorate get pods -l app.kubernetes.io/name={name}")["items"])

    def print_logs(self) -> None:
        """Print the events and the pods' logs, which pytest shows if the test has failed."""
        logs = "kubectl -n quorate logs -l app.kubernetes.io/name --prefix --tail=40"
        print(self.host.call(f"kubectl -n quorate get events,pods; {logs}").stdout)  # noqa: T201


@pytest.fixture
def shell(directory: Path, wheels: Path, installation: Path, engine: Host) -> Iterator[Workstation]:
    with Host(directory / "node") as host:
        host.boot(layers=[kubernetes.create_layer(directory / "kubernetes"), installation, wheels], has_pods=True)
        host.callback(host.print_journal)
        kubernetes.start_cluster(host, engine, ["quorate:0.1.0", "shop:1.0", "shop:1.1"])
        shutil.copytree(DEPLOY, host.path("/root/deploy"))
        shell = Workstation(host)
        host.callback(shell.print_logs)
        # This is the only change to the manifests. All pods must fit on one small node.
        shell.run("sed -i '/requests: {cpu/s/{.*}/{cpu: 10m, memory: 1Mi}/' manifests.yaml workers.yaml")
        yield shell


def start_voters(shell: Workstation) -> None:
    shell.run(find_block(DEPLOY_GUIDE, "Kubernetes", "umask"))
    shell.run(find_block(DEPLOY_GUIDE, "Kubernetes", "kubectl"))
    shell.run("kubectl -n quorate rollout status statefulset quorate --timeout=5m")
    forward, variables = find_block(WORKER_GUIDE, "Kubernetes").split(" &\n")
    kubernetes.start_service(shell.host, forward)
    shell.preamble += variables
    shell.wait_for("quorate status")


def start_prometheus(shell: Workstation) -> None:
    """Scrape the voters with the configuration in `deploy/prometheus`, under the names of their pods."""
    config = yaml.safe_load((DEPLOY / "prometheus/prometheus.yaml").read_text("utf-8"))
    config["global"]["scrape_interval"] = "3s"
    config["scrape_configs"][0]["static_configs"][0]["targets"] = [voter["http"] for voter in VOTERS]
    shell.host.write("/root/deploy/prometheus/prometheus.yaml", yaml.safe_dump(config))
    shell.host.write("/root/resolv.conf", f"nameserver {kubernetes.NODE_ADDRESS}\n")
    shell.run("cp certs/ca.pem prometheus.token ../prometheus")
    command = "prometheus --config.file=deploy/prometheus/prometheus.yaml --storage.tsdb.path=metrics"
    kubernetes.start_service(shell.host, command, "BindReadOnlyPaths=/root/resolv.conf:/etc/resolv.conf")


def wait_for_workers(shell: Workstation, count: int) -> None:
    """Wait until the Deployment has `count` ready pods and no others."""
    shell.run("kubectl -n quorate rollout status deployment shop --timeout=5m")
    eventually(lambda: len(shell.list_pods("shop")) == count, TIMEOUT_S, "the old pods have gone", every_s=2)


def start_workers(shell: Workstation) -> None:
    shell.run(find_block(WORKER_GUIDE, "Kubernetes", "umask"))
    members = shell.run(find_block(WORKER_GUIDE, "Kubernetes", "kubectl apply"))
    assert len(re.findall(r"^shop-\S+ +worker ", members, re.MULTILINE)) == 2, members
    assert shell.read("quorate submit shop.version --wait")["result"] == "1.0"


def deploy_during_long_tasks(shell: Workstation) -> None:
    shell.submit(6, "shop.sleep", seconds=LONG_TASK_S)
    shell.wait_for("quorate task list --state running -o json | jq -e 'length == 6'")
    running = shell.read("quorate task list --state running")

    shell.run(find_block(WORKER_GUIDE, "Deploy a new image"))
    shell.wait_for("quorate submit shop.version --wait | grep -F 1.1")
    # The 70 seconds begin only now, so that they follow SIGTERM however slow the machine is.
    for pod in {task["peer"].rpartition(".")[0] for task in running}:
        shell.run(f"kubectl -n quorate get pod {pod} -o json | jq -e .metadata.deletionTimestamp")
        shell.run(f"kubectl -n quorate exec {pod} -- touch {SCRATCH_GATE}")
    wait_for_workers(shell, 2)
    tasks = shell.read("quorate task list --handler shop.sleep")
    assert {task["id"]: task["fence"] for task in tasks} == {task["id"]: task["fence"] for task in running}
    assert {(task["state"], task["attempt"], task["result"]) for task in tasks} == {("succeeded", 1, "1.0")}


def roll_back(shell: Workstation) -> None:
    shell.run(find_block(WORKER_GUIDE, "Deploy a new image", "kubectl -n quorate rollout undo"))
    wait_for_workers(shell, 2)
    assert shell.read("quorate submit shop.version --wait")["result"] == "1.0"


def rotate_token(shell: Workstation) -> None:
    (token,) = shell.read("quorate member join-token list")
    shell.run(find_block(WORKER_GUIDE, "Kubernetes", "umask"))
    shell.run(find_block(WORKER_GUIDE, "Rotate or revoke the token"))
    wait_for_workers(shell, 2)
    shell.run(f"token_id={token['id']}\n" + find_block(WORKER_GUIDE, "Rotate or revoke the token", "quorate"))
    assert shell.read("quorate submit shop.version --wait")["result"] == "1.0"


def autoscale(shell: Workstation, tasks: int) -> int:
    """Wait until the query of the ScaledObject yields `tasks`, scale as KEDA would, and return the number of pods."""
    request = f"curl -fsS http://127.0.0.1:9090/api/v1/query --data-urlencode query={shlex.quote(TRIGGER['query'])}"
    shell.wait_for(f"{request} | jq -e '[.data.result[].value[1] | tonumber] == [{tasks}]'")
    spec = SCALED_OBJECT["spec"]
    replicas = math.ceil(tasks / int(TRIGGER["threshold"]))
    assert spec["minReplicaCount"] <= replicas <= spec["maxReplicaCount"]
    shell.run(f"kubectl -n quorate scale deployment {spec['scaleTargetRef']['name']} --replicas={replicas}")
    wait_for_workers(shell, replicas)
    return replicas


def scale_to_zero_and_back(shell: Workstation) -> None:
    assert autoscale(shell, tasks=0) == 0
    shell.submit(20, "shop.sleep", seconds=0)
    assert autoscale(shell, tasks=20) == 2
    # A running task counts too. Otherwise, the autoscaler would stop the workers that it has just started.
    shell.wait_for("quorate task list --state running -o json | jq -e 'length >= 16'")
    assert autoscale(shell, tasks=20) == 2
    for pod in shell.list_pods("shop"):
        shell.run(f"kubectl -n quorate exec {pod['metadata']['name']} -- touch {SCRATCH_GATE}")
    assert autoscale(shell, tasks=0) == 0
    tasks = shell.read("quorate task list --handler shop.sleep")
    assert [(task["state"], task["attempt"]) for task in tasks] == [("succeeded", 1)] * 26


def list_containers(shell: Workstation) -> list[tuple[str, int]]:
    statuses = [each for pod in shell.list_pods("quorate") for each in pod["status"]["containerStatuses"]]
    return [(status["containerID"], status["restartCount"]) for status in statuses]


def test_workers_are_deployed_and_scaled_without_repeating_a_task_or_restarting_a_voter(shell: Workstation) -> None:
    start_voters(shell)
    containers = list_containers(shell)
    start_workers(shell)
    deploy_during_long_tasks(shell)
    roll_back(shell)
    rotate_token(shell)
    start_prometheus(shell)
    scale_to_zero_and_back(shell)

    assert list_containers(shell) == [(container, 0) for container, _ in containers]
    assert [member["id"] for member in shell.read("quorate member list")] == [voter["id"] for voter in VOTERS]
    assert shell.read("quorate member failures") == []
    for pod in shell.list_pods("quorate"):
        url = f"https://localhost:8101/v1/health --connect-to ::{pod['status']['podIP']}:"
        health = shell.run(f"curl -fsS --cacert $QUORATE_CA --oauth2-bearer $QUORATE_TOKEN {url}")
        assert json.loads(health)["problems"] == []

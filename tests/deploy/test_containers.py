"""Check the settings of the images and the manifests that `tests/supervisors` cannot observe."""

import re
from collections.abc import Iterator

import pytest
import yaml

from quorate.consensus.protocol.config import TimeoutsConfig
from quorate.node.config import load
from quorate.node.workers.pool.pool import CANCEL_GRACE_S
from tests.deploy.files import (
    DEPLOY,
    DEPLOYMENT,
    KUBERNETES_OBJECTS,
    ROOT,
    SCALED_OBJECT,
    STATEFUL_SET,
    WORKER_GUIDE,
    find_block,
)

DOCKERFILE = (DEPLOY / "docker" / "Dockerfile").read_text("utf-8")
POD = STATEFUL_SET["spec"]["template"]["spec"]
POD_NAMES = [f"{STATEFUL_SET['metadata']['name']}-{n}" for n in range(STATEFUL_SET["spec"]["replicas"])]


def test_stateful_set_can_bootstrap_with_its_cluster_file() -> None:
    config, spec = load(DEPLOY / "kubernetes" / "cluster.yaml"), STATEFUL_SET["spec"]
    services = {each["metadata"]["name"]: each["spec"] for each in KUBERNETES_OBJECTS if each["kind"] == "Service"}
    domain = f"{spec['serviceName']}.{STATEFUL_SET['metadata']['namespace']}.svc.cluster.local"
    assert [(peer.id, peer.raft and peer.raft.host) for peer in config.peers] == [
        (pod, f"{pod}.{domain}") for pod in POD_NAMES
    ]
    assert spec["podManagementPolicy"] == "Parallel"
    assert services[spec["serviceName"]]["publishNotReadyAddresses"]


def read_grace_periods() -> Iterator[object]:
    """Yield the directory, the arguments and the grace period of every container that runs tasks."""
    for each in (STATEFUL_SET, DEPLOYMENT):
        pod = each["spec"]["template"]["spec"]
        (container,) = pod["containers"]
        yield pytest.param("kubernetes", container["args"], pod["terminationGracePeriodSeconds"], id=each["kind"])
    for path in sorted((DEPLOY / "compose").glob("*.yaml")):
        for name, service in yaml.safe_load(path.read_text("utf-8")).get("services", {}).items():
            if service.get("command", [""])[0] in {"peer", "worker"}:
                grace_s = int(service["stop_grace_period"].removesuffix("s"))
                yield pytest.param("compose", service["command"], grace_s, id=f"{path.stem}-{name}")


@pytest.mark.parametrize(("directory", "arguments", "grace_s"), list(read_grace_periods()))
def test_shutdown_uses_all_but_ten_seconds_of_the_grace_period(
    directory: str, arguments: list[str], grace_s: int
) -> None:
    if "/etc/quorate/cluster.yaml" in arguments:
        shutdown_s = load(DEPLOY / directory / "cluster.yaml").timeouts.shutdown_s
    else:
        (shutdown_s,) = map(float, re.findall(r"--set=timeouts\.shutdown_s=(\d+)", " ".join(arguments)))
    assert grace_s == shutdown_s + 10


def test_autoscaler_uses_the_query_of_the_guide_and_names_the_deployment() -> None:
    (trigger,) = SCALED_OBJECT["spec"]["triggers"]
    assert trigger["metadata"]["query"] == find_block(WORKER_GUIDE, "Autoscaling").strip()
    assert SCALED_OBJECT["spec"]["scaleTargetRef"]["name"] == DEPLOYMENT["metadata"]["name"]


def test_selectors_of_the_voters_match_no_worker() -> None:
    labels = DEPLOYMENT["spec"]["template"]["metadata"]["labels"]
    for selector in (each["spec"]["selector"] for each in KUBERNETES_OBJECTS if "spec" in each):
        assert not selector.get("matchLabels", selector).items() <= labels.items()


def test_documented_restart_command_names_the_pods_of_the_manifests() -> None:
    page = (ROOT / "docs/operations/rolling.md").read_text("utf-8")
    ((namespace, template),) = re.findall(r"kubectl -n (\S+) delete pod ([\w{}-]+)", page)
    assert namespace == STATEFUL_SET["metadata"]["namespace"]
    assert [template.format(peer=peer.id) for peer in load(DEPLOY / "kubernetes/cluster.yaml").peers] == POD_NAMES


def test_recipe_for_the_image_of_an_application_creates_the_directories_of_quorates_image() -> None:
    commands = re.compile(r"install -d .* -m \d+ \S+")
    assert commands.findall((DEPLOY / "README.md").read_text("utf-8")) == commands.findall(DOCKERFILE) != []


def test_default_shutdown_requeues_tasks_before_docker_kills_the_peer() -> None:
    docker_stop_timeout_s = 10
    assert TimeoutsConfig().shutdown_s + CANCEL_GRACE_S < docker_stop_timeout_s


def test_kubernetes_volume_holds_all_that_the_limits_allow_without_an_alert() -> None:
    limits = load(DEPLOY / "kubernetes" / "cluster.yaml").limits
    (claim,) = STATEFUL_SET["spec"]["volumeClaimTemplates"]
    volume_bytes = int(claim["spec"]["resources"]["requests"]["storage"].removesuffix("Gi")) * 2**30
    state_bytes = limits.live_bytes + limits.kv_total_bytes + limits.checkpoint_total_bytes
    files_bytes = limits.blob_bytes + 1.1 * limits.history_bytes + limits.task_log_total_bytes
    spare_bytes = 200e6 + limits.free_disk_bytes + 2**30  # `QuorateDiskSpaceLow` fires within the last GiB.
    assert files_bytes + 4 * state_bytes + spare_bytes <= 0.9 * volume_bytes, "the file system uses up to 10% itself"

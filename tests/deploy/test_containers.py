"""Check the settings of the images and the manifests that `tests/supervisors` cannot observe."""

import re

from quorate.consensus.protocol.config import TimeoutsConfig
from quorate.node.config import load
from quorate.node.workers.pool.pool import CANCEL_GRACE_S
from tests.deploy.files import DEPLOY, KUBERNETES_OBJECTS, STATEFUL_SET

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
    assert POD["terminationGracePeriodSeconds"] > config.timeouts.shutdown_s + 5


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

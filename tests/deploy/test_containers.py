"""Run the commands of the Compose file and the Kubernetes manifests in namespaces that imitate their containers."""

import os
import re
import shlex
import shutil
from pathlib import Path
from typing import Any

import pytest
import yaml

from quorate.consensus.protocol.config import TimeoutsConfig
from quorate.node.config import load
from quorate.node.workers.pool.pool import CANCEL_GRACE_S
from tests.deploy.hosts import DEPLOY, Host, Network, confine

DOCKERFILE = (DEPLOY / "docker" / "Dockerfile").read_text("utf-8")
(IMAGE_USER,) = re.findall(r"^USER (.*)", DOCKERFILE, re.MULTILINE)
IMAGE_DIRECTORIES = {path: mode for mode, path in re.findall(r"install -d .* -m (\d+) (\S+)", DOCKERFILE)}
SERVICES = yaml.safe_load((DEPLOY / "compose" / "compose.yaml").read_text("utf-8"))["services"]
OBJECTS = list(yaml.safe_load_all((DEPLOY / "kubernetes" / "manifests.yaml").read_text("utf-8")))
(STATEFUL_SET,) = [each for each in OBJECTS if each["kind"] == "StatefulSet"]
POD = STATEFUL_SET["spec"]["template"]["spec"]
(CONTAINER,) = POD["containers"]
POD_NAMES = [f"{STATEFUL_SET['metadata']['name']}-{n}" for n in range(STATEFUL_SET["spec"]["replicas"])]


def test_stateful_set_can_bootstrap_with_its_cluster_file() -> None:
    config, spec = load(DEPLOY / "kubernetes" / "cluster.yaml"), STATEFUL_SET["spec"]
    services = {each["metadata"]["name"]: each["spec"] for each in OBJECTS if each["kind"] == "Service"}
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


def compose_script(service: dict[str, Any], volumes: Path, command: list[str]) -> str:
    """Return a script that runs a command with the user and the volumes of a Compose service."""
    mounts = []
    for volume in service["volumes"]:
        source, target, *access = volume.split(":")
        path = (DEPLOY / "compose" if source.startswith(".") else volumes) / source
        if not path.exists():
            path.mkdir(parents=True)
            if target in IMAGE_DIRECTORIES:  # Docker copies the owner and the mode.
                path.chmod(int(IMAGE_DIRECTORIES[target], 8))
                os.chown(path, *map(int, IMAGE_USER.split(":")))
        mounts.append((path, target, access[0] if access else "rw"))
    variables = [f"{key}={value}" for key, value in service.get("environment", {}).items()]
    return confine(["env", *variables, *command], service["user"], mounts)


@pytest.mark.slow
def test_compose_services_form_a_cluster(network: Network, tmp_path: Path) -> None:
    workstation, volumes = network.workstation, tmp_path / "volumes"
    hosts = {name: network.add_host(name, f"10.0.1.{n}") for n, name in enumerate("abc", 1)}
    workstation.run("mount -t tmpfs empty /mnt")
    workstation.resolve(hosts)
    setup = compose_script(SERVICES["setup"], volumes, SERVICES["setup"]["entrypoint"])
    workstation.run(setup)
    for name, host in hosts.items():
        host.resolve(hosts)
        host.run(
            compose_script(SERVICES[name], volumes, ["true"])
        )  # Create the mount points before two commands race to do so.
        host.start(compose_script(SERVICES[name], volumes, SERVICES[name]["entrypoint"] + SERVICES[name]["command"]))
    for name, host in hosts.items():
        with_proxy = ["env", "https_proxy=http://127.0.0.1:9", "no_proxy="]
        health_check = [*with_proxy, *SERVICES[name]["healthcheck"]["test"][1:]]
        host.wait_for(compose_script(SERVICES[name], volumes, health_check))
        assert [key.name for key in volumes.glob(f"{name}-secrets/*.key")] == [f"{name}.key"]
        assert "config_warning" not in host.log()

    def admin(arguments: str) -> str:
        command = SERVICES["admin"]["entrypoint"] + arguments.split()
        return workstation.run(compose_script(SERVICES["admin"], volumes, command))

    assert "world" in admin("submit builtin.echo hello=world --wait")
    token = admin("tokens create /etc/quorate/cluster.yaml operator").strip()
    workstation.run(setup)
    credentials = f"--cacert '{volumes}/a-secrets/ca.pem' --oauth2-bearer {token}"
    hosts["a"].wait_for(f"curl -fsS {credentials} https://localhost:8101/v1/cluster")


def project_volume(volume: Path, source: Path, version: str) -> None:
    """Write the ConfigMap and the Secret as the kubelet does: into a new directory that a link then switches to."""
    (projected,) = [each["projected"] for each in POD["volumes"] if "projected" in each]
    for item in (item for each in projected["sources"] for kind in each.values() for item in kind["items"]):
        file = volume / version / item["path"]
        file.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(next(source.rglob(item["key"])), file)
        os.chown(file, 0, POD["securityContext"]["fsGroup"])
        file.chmod(projected["defaultMode"])
    data = volume / "..data"
    previous = data.resolve()
    (volume / "..new").symlink_to(version)
    (volume / "..new").replace(data)
    if previous != data:
        shutil.rmtree(previous)
    else:
        for entry in data.iterdir():
            (volume / entry.name).symlink_to(f"..data/{entry.name}")


def start_pod(host: Host, name: str, config: Path) -> None:
    context, data = POD["securityContext"], host.directory / "data"
    (data / "lost+found").mkdir(parents=True)
    os.chown(data, 0, context["fsGroup"])
    data.chmod(0o2775)
    targets = {mount["name"]: mount["mountPath"] for mount in CONTAINER["volumeMounts"]}
    command = [*CONTAINER["command"], *(argument.replace("$(POD_NAME)", name) for argument in CONTAINER["args"])]
    mounts = [(config, targets["config"], "ro"), (data, targets["data"], "rw")]
    script = confine(command, f"{context['runAsUser']}:{context['runAsGroup']}", mounts)
    # The peer is process 1 of its container. Changing the user would clear the signal that `--kill-child` sets.
    script = script.replace("setpriv", "setpriv --pdeathsig=keep")
    host.start(f"exec unshare --pid --mount-proc --kill-child sh -ec {shlex.quote(script)}")


def probe(host: Host, kind: str) -> str:
    """Return a command that probes like the kubelet: by IP address, without credentials or verification."""
    request: dict[str, Any] = CONTAINER[f"{kind}Probe"]["httpGet"]
    (port,) = [port["containerPort"] for port in CONTAINER["ports"] if port["name"] == request["port"]]
    return f"curl -fsSk {request['scheme']}://{host.address}:{port}{request['path']}"


@pytest.mark.slow
def test_pods_form_a_cluster_once_their_names_resolve(network: Network, tmp_path: Path) -> None:
    workstation, volume = network.workstation, tmp_path / "config"
    config = load(shutil.copy(DEPLOY / "kubernetes" / "cluster.yaml", workstation.directory))
    workstation.run("quorate certs create cluster.yaml; quorate tokens create cluster.yaml operator > operator.token")
    project_volume(volume, workstation.directory, "..first")
    pods = {name: network.add_host(name, f"10.0.1.{n}") for n, name in enumerate(POD_NAMES, 1)}
    for name, host in pods.items():
        start_pod(host, name, volume)
    for host in pods.values():
        workstation.wait_for(probe(host, "startup"))
        workstation.run(probe(host, "liveness"))
        assert "503" in workstation.call(probe(host, "readiness")).stderr

    names = {str(config.peer(name).raft).partition(":")[0]: host for name, host in pods.items()}
    for host in pods.values():
        host.resolve(names)
    for host in pods.values():
        workstation.wait_for(probe(host, "readiness"))
        assert "config_warning" not in host.log()

    workstation.resolve({"quorate.quorate.svc": pods[POD_NAMES[1]]})
    client = "--endpoints https://quorate.quorate.svc:8101 --ca certs/ca.pem --token $(cat operator.token)"
    assert "world" in workstation.run(f"quorate submit builtin.echo hello=world --wait {client}")

    workstation.run("quorate certs rotate cluster.yaml")
    project_volume(volume, workstation.directory, "..second")
    for name, host in pods.items():
        workstation.wait_for_certificate(host, f"certs/{name}.pem")

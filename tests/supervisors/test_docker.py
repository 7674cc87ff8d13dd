"""Run the Compose files and the pod of the manifests under Docker."""

import json
import re
import shlex
from collections.abc import Iterator

import pytest
import yaml

from tests.deploy.files import DEPLOY, DEPLOY_GUIDE, LONE_GUIDE, STATEFUL_SET, WORKER_GUIDE, find_block
from tests.supervisors.application import SCRATCH_GATE
from tests.supervisors.hosts import Host

POD = STATEFUL_SET["spec"]["template"]["spec"]
(CONTAINER,) = POD["containers"]


@pytest.fixture
def host(engine: Host) -> Iterator[Host]:
    yield engine
    engine.run("for id in $(docker ps --all --quiet); do docker logs --tail=40 $id; docker rm --force $id; done")


def test_lone_peer_and_web_server_share_the_socket_and_the_port_requires_a_token(host: Host) -> None:
    compose = "docker compose -f deploy/compose/one-machine.yaml"
    token = host.run("cd deploy/compose\n" + find_block(LONE_GUIDE, "Docker Compose")).split()[-1]
    assert host.run("curl -fsS http://127.0.0.1:8000") == "1.0"

    backup = "curl -fsS -o /dev/null http://127.0.0.1:8101/v1/snapshot"
    assert "401" in host.call(backup).stderr
    host.wait_for(f"{backup} --oauth2-bearer {token}")
    (warning,) = re.findall(r".*\[warning.*", host.run(f"{compose} logs peer"))
    assert "unencrypted" in warning

    host.run(f"{compose} up --detach --force-recreate peer")
    host.wait_for("curl -fsS http://127.0.0.1:8000")
    assert host.run(f"{compose} exec peer quorate task list").count("shop.version") >= 2
    host.run(f"{compose} stop peer")
    assert host.run("docker wait shop-peer-1") == "0\n"


def test_compose_services_form_a_cluster(host: Host) -> None:
    def run(script: str) -> str:
        return host.run(f"cd deploy/compose\n{script}")

    assert "world" in run(find_block(DEPLOY_GUIDE, "Compose", "docker compose up"))
    # Docker may give every container a proxy, which the health check must ignore.
    run("docker compose exec -e https_proxy=http://127.0.0.1:9 a " + shlex.join(read_health_check()))
    assert "config_warning" not in run("docker compose logs")
    for peer in "abc":
        assert run(f"docker compose exec {peer} find /etc/quorate -name '*.key' -printf %f") == f"{peer}.key"
    run(find_block(DEPLOY_GUIDE, "Compose", "docker compose run"))

    run("docker compose run --rm admin certs rotate /etc/quorate/cluster.yaml; docker compose run --rm setup")
    run("docker compose cp a:/etc/quorate/secrets/a.pem /root")
    host.wait_for_certificate("localhost", "a.pem")


def test_compose_workers_scale_and_finish_their_tasks_when_they_are_replaced(host: Host) -> None:
    def run(script: str) -> str:
        return host.run(f"cd deploy/compose\n{script}")

    def list_roles() -> list[str]:
        return sorted(member["role"] for member in json.loads(run(f"{admin} member list -o json")))

    admin = "docker compose run --rm -T admin"
    run(find_block(DEPLOY_GUIDE, "Compose", "docker compose up"))
    voters = run("docker compose ps --quiet a b c")
    commands = find_block(WORKER_GUIDE, "Docker Compose")
    run(commands)
    assert list_roles() == ["voter"] * 3 + ["worker"] * 2

    # The task outlasts the default shutdown time and Docker's default grace period.
    run(f"for id in $(docker compose ps --quiet worker); do docker exec $id touch {SCRATCH_GATE}; done")
    task = run(f"{admin} submit shop.sleep seconds=30").strip()
    host.wait_for(f"cd deploy/compose; {admin} task show {task} -o json | jq -e .started_at")
    scale = commands.splitlines()[-1]
    run(f"sed -i s/shop:1.0/shop:1.1/ compose.yaml; {scale}")
    finished = json.loads(run(f"{admin} task show {task} -o json"))
    assert (finished["result"], finished["attempt"]) == ("1.0", 1)
    assert "1.1" in run(f"{admin} submit shop.version --wait")

    run(scale.replace("worker=2", "worker=0"))
    assert list_roles() == ["voter"] * 3
    assert run("docker compose ps --quiet a b c") == voters


def read_health_check() -> list[str]:
    services = yaml.safe_load((DEPLOY / "compose/compose.yaml").read_text("utf-8"))["services"]
    return list(services["a"]["healthcheck"]["test"][1:])


def project_volume(host: Host, version: str) -> None:
    """Write the ConfigMap and the Secret as the kubelet does: into a new directory that a link then switches to."""
    (projected,) = [each["projected"] for each in POD["volumes"] if "projected" in each]
    install = f"install -D -g {POD['securityContext']['fsGroup']} -m {projected['defaultMode']:o}"
    for item in (item for each in projected["sources"] for kind in each.values() for item in kind["items"]):
        host.run(f"{install} $(find deploy/kubernetes -name {item['key']}) config/{version}/{item['path']}")
    host.run(f"cd config; ln -sfn {version} ..data; ln -sfn ..data/* .")
    host.run(f"find config -maxdepth 1 -type d -name '..*' ! -name {version} -exec rm -r {{}} +")


def start_pod(host: Host, name: str, address: str) -> None:
    """Run the pod's container with its arguments, user and volumes. The peer is process 1."""
    context = POD["securityContext"]
    host.run(f"install -d -g {context['fsGroup']} -m 2775 {name} {name}/lost+found")
    targets = {mount["name"]: mount["mountPath"] for mount in CONTAINER["volumeMounts"]}
    (program,) = CONTAINER["command"]
    command = ["docker", "run", "--detach", f"--name={name}", "--network=pods", f"--ip={address}", "--read-only"]
    command += ["--cap-drop=ALL", f"--user={context['runAsUser']}:{context['runAsGroup']}", f"--entrypoint={program}"]
    command += [f"--volume=/root/config:{targets['config']}:ro", f"--volume=/root/{name}:{targets['data']}"]
    command += [f"--tmpfs={targets['scratch']}", "--volume=/root/hosts:/etc/hosts:ro", CONTAINER["image"]]
    host.run(shlex.join([*command, *(argument.replace("$(POD_NAME)", name) for argument in CONTAINER["args"])]))


def probe(address: str, kind: str) -> str:
    """Return a command that probes like the kubelet: by IP address, without credentials or verification."""
    request = CONTAINER[f"{kind}Probe"]["httpGet"]
    (port,) = [port["containerPort"] for port in CONTAINER["ports"] if port["name"] == request["port"]]
    return f"curl -fsSk {request['scheme']}://{address}:{port}{request['path']}"


def test_pods_form_a_cluster_once_their_names_resolve(host: Host) -> None:
    peers = yaml.safe_load((DEPLOY / "kubernetes/cluster.yaml").read_text("utf-8"))["peers"]
    addresses = {peer["id"]: f"10.0.1.{number}" for number, peer in enumerate(peers, 10)}
    host.run("cd deploy/kubernetes\n" + find_block(DEPLOY_GUIDE, "Kubernetes").partition("kubectl")[0])
    project_volume(host, "..first")
    host.run("docker network create --subnet=10.0.1.0/24 pods; touch hosts")
    for name, address in addresses.items():
        start_pod(host, name, address)
    for address in addresses.values():
        host.wait_for(probe(address, "startup"))
        host.run(probe(address, "liveness"))
        assert "503" in host.call(probe(address, "readiness")).stderr

    for peer in peers:
        host.run(f"echo {addresses[peer['id']]} {peer['raft'].partition(':')[0]} >> hosts")
    for name, address in addresses.items():
        host.wait_for(probe(address, "readiness"))
        assert "config_warning" not in host.run(f"docker logs {name} 2>&1")

    host.run(f"echo {addresses['quorate-1']} quorate.quorate.svc >> /etc/hosts")
    client = "--endpoints https://quorate.quorate.svc:8101 --ca certs/ca.pem --token $(cat operator.token)"
    assert "world" in host.run(f"cd deploy/kubernetes; quorate submit builtin.echo hello=world --wait {client}")

    host.run("cd deploy/kubernetes; quorate certs rotate cluster.yaml")
    project_volume(host, "..second")
    for name, address in addresses.items():
        host.wait_for_certificate(address, f"deploy/kubernetes/certs/{name}.pem")

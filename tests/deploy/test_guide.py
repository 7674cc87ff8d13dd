"""Execute the three-host deployment guide, with stand-ins for `ssh` and `systemctl`."""

import json
import re
import shlex
import subprocess
from collections.abc import Iterable
from pathlib import Path

import pytest
import yaml

from tests.deploy.hosts import Host, Network, confine
from tests.live.processes import ROOT

PAGE = (ROOT / "docs" / "operations" / "deployment.md").read_text("utf-8")
HANDLERS = """
import os
import quorate

@quorate.task("shop.inspect")
def inspect():
    return {"is_root": os.getuid() == 0, "writable": [path for path in PATHS if os.access(path, os.W_OK)]}

PATHS = ["/etc/quorate/cluster.yaml", "/opt/quorate/bin", "/var/lib/quorate"]
"""


def block(heading: str, start: str = "# On ") -> str:
    """Return the first code block after a heading that begins with `start`."""
    blocks = re.findall(r"^```\w+\n(.*?)^```", PAGE.split(f"\n## {heading}\n")[1], re.DOTALL | re.MULTILINE)
    return str(next(text for text in blocks if text.startswith(start)))


def read_service(unit: Path) -> dict[str, str]:
    """Return the settings of a unit. The keys of its sections do not overlap."""
    return dict(re.findall(r"^(\w+)=(.*)", unit.read_text("utf-8"), re.MULTILINE))


def start_unit(host: Host) -> tuple["subprocess.Popen[bytes]", float]:
    """Start the unit as the guide has just requested. Return the process and the time that it may take to stop."""
    latest = (host.directory / "systemctl.log").read_text().splitlines()[-1]
    enabled = re.fullmatch(r"(?:enable --now|start) (\w+)@(\w+)", latest)
    assert enabled is not None
    service = read_service(host.path(f"/etc/systemd/system/{enabled[1]}@.service"))
    state = f"/var/lib/{service['StateDirectory']}"
    command = shlex.split(service["ExecStart"].replace("%i", enabled[2]))
    script = confine(command, f"{service['User']}:{service['Group']}", [(Path(state), state, "rw")])
    # Raising the hard limit needs a capability that root lacks in many containers.
    limits = f"ulimit -n {service['LimitNOFILE']} 2>/dev/null || true; umask {service['UMask']}"
    return host.start(f"{limits}; {script}"), float(service["TimeoutStopSec"])


def stop_units(services: Iterable[tuple["subprocess.Popen[bytes]", float]]) -> None:
    for process, timeout_s in services:
        process.terminate()
        assert process.wait(timeout_s) == 0


def prepare_hosts(network: Network, peers: list[dict[str, str]]) -> dict[str, Host]:
    hosts = {peer["id"]: network.add_host(peer["id"], peer["raft"].partition(":")[0]) for peer in peers}
    cases = "".join(f'root@host-{peer}) exec {shlex.join(host.enter)} sh -c "$2";;\n' for peer, host in hosts.items())
    network.workstation.write("/opt/quorate/bin/ssh", f"#!/bin/sh\ncase $1 in\n{cases}esac\nexit 255\n", 0o755)
    for host in hosts.values():
        host.directory.chmod(0o700)  # Like root's home directory, which the service user cannot enter.
        host.write("/opt/quorate/lib/shop/handlers.py", HANDLERS)
        host.write("/opt/quorate/bin/systemctl", f'#!/bin/sh\necho "$@" >> {host.directory}/systemctl.log\n', 0o755)
        host.run(block("Prepare the hosts"))
    return hosts


def wait_for_voters(workstation: Host, peers: str) -> None:
    for peer in peers:
        workstation.wait_for(f"quorate member list --cluster cluster.yaml | grep -E '^{peer} +voter'")


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_guide_produces_a_cluster_that_runs_as_the_service_user(network: Network) -> None:
    workstation = network.workstation
    cluster_file = block("Write the cluster file", "cluster:")
    new_entry = block("Replace a failed peer", "  - ")
    hosts = prepare_hosts(network, yaml.safe_load(cluster_file)["peers"] + yaml.safe_load(new_entry))
    new_host = hosts.pop("d")

    (workstation.directory / "cluster.yaml").write_text(cluster_file)
    workstation.run(block("Create certificates and tokens"))
    workstation.run(block("Copy the files to the hosts"))
    services = {}
    for peer, host in hosts.items():
        assert [key.name for key in host.path("/etc/quorate").rglob("*.key")] == [f"{peer}.key"]
        host.run(block("Start the peers"), PEER=peer)
        services[peer] = start_unit(host)
    for host in hosts.values():
        workstation.wait_for(f"curl -fsS --cacert certs/ca.pem https://{host.address}:8101/readyz")
    assert "world" in workstation.run(block("Start the peers", "# On the workstation"))
    task = json.loads(workstation.run(block("Connect your application") + "quorate submit shop.inspect --wait -o json"))
    assert task["result"] == {"is_root": False, "writable": ["/var/lib/quorate"]}
    workstation.run(block("Monitoring"), QUORATE_CLUSTER="cluster.yaml")

    workstation.run(block("Renew the certificates"))
    workstation.run(block("Copy the files to the hosts"))
    for peer, host in hosts.items():
        workstation.wait_for_certificate(host, f"certs/{peer}.pem")

    workstation.run(block("Retention and backups"), QUORATE_CLUSTER="cluster.yaml")
    stop_units(services.values())
    for host in hosts.values():
        assert "config_warning" not in host.log()
    workstation.run(block("Restore a backup"))
    services = {peer: start_unit(host) for peer, host in hosts.items()}
    wait_for_voters(workstation, "abc")

    stop_units([services.pop("c")])
    (workstation.directory / "cluster.yaml").write_text(re.sub(r"  - \{id: c,.*\n", new_entry, cluster_file))
    workstation.run(block("Replace a failed peer"), QUORATE_CLUSTER="cluster.yaml")
    services["d"] = start_unit(new_host)
    wait_for_voters(workstation, "abd")
    endpoint = f"https://{new_host.address}:8101"
    assert "succeeded" in workstation.run(
        block("Connect your application") + f"quorate task show {task['id']} --endpoints {endpoint}"
    )
    stop_units(services.values())

"""Execute the three-host deployment guide, with stand-ins for `ssh` and `systemctl`."""

import json
import re
import shlex
import subprocess
from pathlib import Path

import pytest
import yaml

from tests.deploy.hosts import DEPLOY, Host, Network, confine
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


def start_enabled_unit(host: Host) -> tuple["subprocess.Popen[bytes]", float]:
    """Start the unit that the guide enabled. Return the process and the time that it may take to stop."""
    enabled = re.fullmatch(r"enable --now (\w+)@(\w+)\n", (host.directory / "systemctl.log").read_text())
    assert enabled is not None
    service = read_service(host.path(f"/etc/systemd/system/{enabled[1]}@.service"))
    state = f"/var/lib/{service['StateDirectory']}"
    command = shlex.split(service["ExecStart"].replace("%i", enabled[2]))
    script = confine(command, f"{service['User']}:{service['Group']}", [(Path(state), state, "rw")])
    # Raising the hard limit needs a capability that root lacks in many containers.
    limits = f"ulimit -n {service['LimitNOFILE']} 2>/dev/null || true; umask {service['UMask']}"
    return host.start(f"{limits}; {script}"), float(service["TimeoutStopSec"])


@pytest.mark.slow
def test_guide_produces_a_cluster_that_runs_as_the_service_user(network: Network) -> None:
    workstation, cluster_file = network.workstation, block("Write the cluster file", "cluster:")
    hosts = {
        peer["id"]: network.add_host(peer["id"], peer["raft"].partition(":")[0])
        for peer in yaml.safe_load(cluster_file)["peers"]
    }
    cases = "".join(f'root@host-{peer}) exec {shlex.join(host.enter)} sh -c "$2";;\n' for peer, host in hosts.items())
    workstation.write("/opt/quorate/bin/ssh", f"#!/bin/sh\ncase $1 in\n{cases}esac\nexit 255\n", 0o755)
    for host in hosts.values():
        host.directory.chmod(0o700)  # Like root's home directory, which the service user cannot enter.
        (host.directory / "deploy").symlink_to(DEPLOY)
        host.write("/opt/quorate/lib/shop/handlers.py", HANDLERS)
        host.write("/opt/quorate/bin/systemctl", '#!/bin/sh\necho "$@" >> systemctl.log\n', 0o755)
        host.run(block("Prepare the hosts"))

    (workstation.directory / "cluster.yaml").write_text(cluster_file)
    workstation.run(block("Create certificates and tokens"))
    workstation.run(block("Copy the files to the hosts"))
    services = []
    for peer, host in hosts.items():
        assert [key.name for key in host.path("/etc/quorate").rglob("*.key")] == [f"{peer}.key"]
        host.run(block("Start the peers"), PEER=peer)
        services.append(start_enabled_unit(host))
    for host in hosts.values():
        workstation.wait_for(f"curl -fsS --cacert certs/ca.pem https://{host.address}:8101/readyz")
    assert "world" in workstation.run(block("Start the peers", "# On the workstation"))
    task = json.loads(workstation.run("quorate submit shop.inspect --wait --cluster cluster.yaml -o json"))
    assert task["result"] == {"is_root": False, "writable": ["/var/lib/quorate"]}

    workstation.run(block("Renew the certificates"))
    workstation.run(block("Copy the files to the hosts"))
    for peer, host in hosts.items():
        workstation.wait_for_certificate(host, f"certs/{peer}.pem")

    for process, timeout_s in services:
        process.terminate()
        assert process.wait(timeout_s) == 0
    for host in hosts.values():
        assert "config_warning" not in host.log()

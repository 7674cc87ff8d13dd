"""Follow docs/operations/deployment.md on hosts with systemd and SSH."""

import json
import re
from functools import partial

import yaml

from tests.deploy.files import CLUSTER_GUIDE, find_block
from tests.supervisors.conftest import Boot
from tests.supervisors.hosts import Host

block = partial(find_block, CLUSTER_GUIDE)
CLUSTER_FILE = block("Write the cluster file")
NEW_ENTRY = block("Replace a failed peer", "  - ")
ADDRESSES = {
    peer["id"]: peer["raft"].partition(":")[0]
    for peer in yaml.safe_load(CLUSTER_FILE)["peers"] + yaml.safe_load(NEW_ENTRY)
}


def boot_workstation(boot: Boot) -> Host:
    workstation = boot("workstation")
    workstation.run("ip link add lan up type bridge; ip address add 10.0.0.1/16 dev lan")
    workstation.run("ssh-keygen -t ed25519 -N '' -f .ssh/id_ed25519")
    workstation.write("/root/.ssh/config", "StrictHostKeyChecking accept-new\n")
    workstation.write("/etc/hosts", "".join(f"{address} host-{peer}\n" for peer, address in ADDRESSES.items()))
    workstation.write("/root/cluster.yaml", CLUSTER_FILE)
    return workstation


def prepare_host(boot: Boot, workstation: Host, peer: str) -> Host:
    host = boot(f"host-{peer}")
    host.connect(workstation, "lan", f"{ADDRESSES[peer]}/16")
    host.write("/root/.ssh/authorized_keys", workstation.run("cat .ssh/id_ed25519.pub"))
    host.run(block("Prepare the hosts", "# On each host"))
    return host


def test_guide_produces_a_cluster_that_can_be_deployed_restored_and_repaired(boot: Boot) -> None:
    workstation = boot_workstation(boot)
    hosts = {peer: prepare_host(boot, workstation, peer) for peer in "abc"}
    run = partial(workstation.run, QUORATE_CLUSTER="cluster.yaml")

    def wait_until_ready(peers: str) -> None:
        for peer in peers:
            workstation.wait_for(f"curl -fsS --cacert certs/ca.pem https://{ADDRESSES[peer]}:8101/readyz")
            workstation.wait_for(f"quorate member list --cluster cluster.yaml | grep -E '^{peer} +voter'")

    run(block("Create certificates and tokens"))
    run(block("Copy the files to the hosts"))
    for peer, host in hosts.items():
        assert [key.name for key in host.path("/etc/quorate").rglob("*.key")] == [f"{peer}.key"]
        host.run(block("Start the peers"), PEER=peer)  # The first peer has no quorum.
        run(f"curl -fsS --cacert certs/ca.pem https://{ADDRESSES[peer]}:8101/livez")
    wait_until_ready("abc")
    assert "world" in run(block("Start the peers", "# On the workstation"))
    task = json.loads(workstation.run(block("Connect your application") + "quorate submit shop.inspect --wait -o json"))
    writable = ["/var/tmp", "/tmp", "/var/lib/quorate"]
    assert task["result"] == {"is_root": False, "writable": writable, "can_unshare": False}
    run(block("Monitoring"))

    run(block("Deploy new code"))
    assert json.loads(run("quorate submit shop.version --wait -o json"))["result"] == "1.1"
    hosts["a"].run("systemctl reload quorate@a")
    run(block("When a deploy needs a restart"))

    run(block("Renew the certificates"))
    run(block("Copy the files to the hosts"))
    for peer, host in hosts.items():
        workstation.wait_for_certificate(ADDRESSES[peer], f"certs/{peer}.pem")
        assert "config_warning" not in host.run(f"journalctl -u quorate@{peer}")

    run(block("Retention and backups"))
    run(block("Restore a backup"))
    wait_until_ready("abc")

    hosts.pop("c").close()
    prepare_host(boot, workstation, "d")
    workstation.write("/root/cluster.yaml", re.sub(r"  - \{id: c,.*\n", NEW_ENTRY, CLUSTER_FILE))
    run(block("Replace a failed peer", "# On the workstation"))
    wait_until_ready("abd")
    assert "succeeded" in run(f"quorate task show {task['id']} --endpoints https://{ADDRESSES['d']}:8101")

"""Run a Kubernetes cluster of one node on a host. Executing this module only downloads the programs.

The node differs from a production cluster in these ways:
- Its control groups have no controllers, so no limit of a container applies.
- It has no host name label, so the anti-affinity of the voters lets them share it.
- All components use one administrator's token.
"""

import json
import secrets
import shlex
import shutil
from pathlib import Path

from tests.release.environments import ROOT, install_program, run
from tests.supervisors.hosts import Host

NODE_ADDRESS = "10.0.0.1"
POD_NETWORK = "10.1.0.0/24"
SERVICE_NETWORK = "10.2.0.0/24"
API = f"https://{NODE_ADDRESS}:6443"
KUBECONFIG = "/root/.kube/config"
SANDBOX_IMAGE = "sandbox:1"
PROGRAMS = {
    "coredns=": ["coredns"],
    "etcd=": ["etcd"],
    "kubernetes-client=": ["kubectl"],
    "kubernetes-server=": ["kube-apiserver", "kube-controller-manager", "kube-scheduler", "kube-proxy", "kubelet"],
}

CONTAINERD = f"""
version = 2
root = "/var/lib/docker/containerd"

[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{SANDBOX_IMAGE}"
disable_apparmor = true
disable_cgroup = true
restrict_oom_score_adj = true
cni.bin_dir = "/usr/lib/cni"
"""

POD_NETWORK_PLUGIN = {
    "cniVersion": "1.0.0",
    "name": "pods",
    "plugins": [
        {"type": "ptp", "ipam": {"type": "host-local", "subnet": POD_NETWORK, "routes": [{"dst": "0.0.0.0/0"}]}}
    ],
}

KUBELET = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
    "authorization": {"mode": "AlwaysAllow"},
    "clusterDNS": [NODE_ADDRESS],
    "clusterDomain": "cluster.local",
    "resolvConf": "",
    "cgroupsPerQOS": False,
    "enforceNodeAllocatable": [],
    "localStorageCapacityIsolation": False,
    "oomScoreAdj": 0,
    "protectKernelDefaults": True,
    "failSwapOn": False,
    # On a machine with a full disk, the kubelet would delete the images and evict the pods.
    "imageGCHighThresholdPercent": 100,
    "evictionHard": {"memory.available": "0%"},
}

# The kubelet insists on these values, which apply to the whole machine. It is shown private files instead.
KERNEL_SETTINGS = {"vm/overcommit_memory": 1, "kernel/panic": 10, "kernel/panic_on_oops": 1}

COREFILE = f"""
cluster.local {{
    bind {NODE_ADDRESS}
    kubernetes {{
        kubeconfig {KUBECONFIG} test
    }}
}}
"""

STORAGE_CLASS = """
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: local, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}
provisioner: kubernetes.io/no-provisioner
"""

VOLUME = """
apiVersion: v1
kind: PersistentVolume
metadata: {name: NAME}
spec:
  storageClassName: local
  capacity: {storage: 1Ti}
  accessModes: [ReadWriteOnce]
  local: {path: /srv/NAME}
  nodeAffinity: {required: {nodeSelectorTerms: [matchExpressions: [{key: kubernetes.io/os, operator: Exists}]]}}
"""


def install_programs() -> list[Path]:
    """Return the programs of Kubernetes and Prometheus, and download those that are missing."""
    programs = [install_program(name, package) for package, names in PROGRAMS.items() for name in names]
    return [*programs, Path(run(ROOT / ".ci/prometheus").strip(), "prometheus")]


def create_layer(directory: Path) -> Path:
    """Create a layer that adds the programs to a host."""
    target = directory / "usr/bin"
    target.mkdir(parents=True)
    run("cp", *install_programs(), target)
    return directory


def start_service(host: Host, command: str, *properties: str) -> None:
    options = [f"--unit=test-{command.split(maxsplit=1)[0]}", *(f"--property={each}" for each in properties)]
    host.run(f"systemd-run --same-dir --setenv=KUBECONFIG={KUBECONFIG} {shlex.join(options)} {command}")


def start_cluster(host: Host, engine: Host, images: list[str]) -> None:
    """Start the cluster on `host`, with images from the Docker of `engine`, and with three persistent volumes."""
    host.run(f"ip address add {NODE_ADDRESS} dev lo; ip route add {SERVICE_NETWORK} dev lo")
    host.run("echo 1 > /proc/sys/net/ipv4/ip_forward")
    _start_container_runtime(host, engine, images)
    _start_control_plane(host)
    _start_node(host)
    objects = [STORAGE_CLASS]
    for number in range(3):
        host.run(f"mkdir /srv/volume-{number}")
        objects.append(VOLUME.replace("NAME", f"volume-{number}"))
    host.write("/root/storage.yaml", "---".join(objects))
    host.run("kubectl apply -f storage.yaml")


def _start_container_runtime(host: Host, engine: Host, images: list[str]) -> None:
    host.write("/etc/containerd/config.toml", CONTAINERD)
    host.write("/etc/cni/net.d/pods.conflist", json.dumps(POD_NETWORK_PLUGIN))
    start_service(host, "containerd")
    engine.write("/root/sandbox/Dockerfile", f'FROM {images[0]}\nENTRYPOINT ["sleep", "infinity"]\n')
    engine.run(f"docker build --tag {SANDBOX_IMAGE} sandbox")
    engine.run(f"docker save --output images.tar {SANDBOX_IMAGE} {shlex.join(images)}")
    host.wait_for("ctr version")
    shutil.move(engine.path("/root/images.tar"), host.path("/root"))
    host.run("ctr --namespace k8s.io images import images.tar; rm images.tar")


def _start_control_plane(host: Host) -> None:
    token = secrets.token_hex()
    host.write("/root/tokens.csv", f"{token},admin,admin,system:masters\n")
    host.run(f"""
        openssl genrsa -out accounts.key
        kubectl config set-cluster test --server={API} --insecure-skip-tls-verify
        kubectl config set-credentials test --token={token}
        kubectl config set-context test --cluster=test --user=test
        kubectl config use-context test
    """)
    start_service(host, "etcd --data-dir=/run/etcd")
    start_service(
        host,
        f"kube-apiserver --etcd-servers=http://127.0.0.1:2379 --advertise-address={NODE_ADDRESS}"
        f" --service-cluster-ip-range={SERVICE_NETWORK} --token-auth-file=tokens.csv --service-account-issuer={API}"
        " --service-account-key-file=accounts.key --service-account-signing-key-file=accounts.key"
        " --kubelet-preferred-address-types=InternalIP",
    )
    host.wait_for("kubectl get --raw /readyz")
    for component in ("kube-controller-manager", "kube-scheduler"):
        start_service(host, f"{component} --kubeconfig={KUBECONFIG} --leader-elect=false --secure-port=0")
    host.write("/root/Corefile", COREFILE)
    start_service(host, "coredns")


def _start_node(host: Host) -> None:
    for name, value in KERNEL_SETTINGS.items():
        host.write(f"/run/kernel/{name}", f"{value}\n")
        host.run(f"mount --bind /run/kernel/{name} /proc/sys/{name}")
    host.run("touch /dev/kmsg")  # The kubelet reads the kernel's log, which systemd-nspawn withholds.
    host.write("/root/kubelet.json", json.dumps(KUBELET))
    start_service(host, f"kubelet --config=kubelet.json --kubeconfig={KUBECONFIG} --node-ip={NODE_ADDRESS}")
    host.wait_for("kubectl wait --for=condition=Ready node --all")
    host.run("kubectl label node --all kubernetes.io/hostname-")
    start_service(
        host,
        f"kube-proxy --kubeconfig={KUBECONFIG} --proxy-mode=nftables --oom-score-adj=0 --conntrack-max-per-core=0"
        " --conntrack-tcp-timeout-established=0 --conntrack-tcp-timeout-close-wait=0",
    )


if __name__ == "__main__":
    install_programs()

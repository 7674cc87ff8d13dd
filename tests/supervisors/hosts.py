"""Debian hosts that systemd-nspawn boots from the root directory that `.ci/debian-root` has built.

Invariants:
- A host has its own network and a copy-on-write view of that root, so it changes nothing outside the test's directory.
- A host runs in a new child of the tests' control group, and ends with the test process at the latest.
"""

import os
import re
import select
import shlex
import socket
import subprocess
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path

import psutil

from tests.polling import eventually
from tests.release.environments import BUILD, ROOT

DEBIAN = BUILD / "debian"
TIMEOUT_S = 120
ENVIRONMENT = {
    "PATH": "/opt/quorate/bin:/usr/sbin:/usr/bin:/sbin:/bin",
    "HOME": "/root",
    "LC_ALL": "C.UTF-8",
}

# This runs in a new mount namespace. It uses Debian's own systemd-nspawn, so that the machine needs none.
_BOOT = """
echo $$ > "$CGROUP/cgroup.procs"
mount -t overlay overlay -o "lowerdir=$LAYERS,upperdir=changes,workdir=scratch" root
mount -t tmpfs run /run
mount --bind "$CGROUP_ROOT" /sys/fs/cgroup
mount --bind -o ro "$DEBIAN/host/usr" /usr
exec systemd-nspawn --directory=root --boot --keep-unit --register=no --private-network --notify-ready=yes \\
    --console=read-only --resolv-conf=off --timezone=off --link-journal=no "$@" systemd.show_status=error
"""


class Host(ExitStack):
    """A host, which is switched off at the end of a `with` block."""

    def __init__(self, directory: Path) -> None:
        super().__init__()
        self.directory = directory
        self.pid = 0
        """The ID of the host's systemd, as the tests see it."""

    def boot(self, *, layers: Sequence[Path] = (), has_docker: bool = False, has_pods: bool = False) -> None:
        """Start the host, and wait for its services. The files in `layers` are added to its root directory."""
        for name in ("root", "changes", "scratch", "docker"):
            (self.directory / name).mkdir(parents=True)
        options = [f"--machine={self.directory.name}"]
        if has_docker or has_pods:
            # A container runtime cannot put its own overlays on an overlay.
            options += ["--system-call-filter=@keyring bpf", f"--bind={self.directory}/docker:/var/lib/docker"]
        if has_docker:
            options += [f"--bind-ro={ROOT}:/srv/checkout", f"--bind-ro={DEBIAN}/python.tar:/python.tar"]
        else:
            options += [f"systemd.mask={unit}" for unit in ("docker.service", "docker.socket", "containerd.service")]
        cgroup_root = next(each.mountpoint for each in psutil.disk_partitions(all=True) if each.fstype == "cgroup2")
        (own_cgroup,) = re.findall(r"^0::/(.*)", Path("/proc/self/cgroup").read_text(), re.MULTILINE)
        cgroup = Path(cgroup_root, own_cgroup, f"quorate-{os.getpid()}-{self.directory.name}")
        cgroup.mkdir()
        self.callback(_remove_cgroup, cgroup)

        notifications = self.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM))
        notifications.bind(f"\0{cgroup.name}")
        variables = {
            "LAYERS": ":".join(map(str, [*layers, DEBIAN / "host"])),
            "DEBIAN": str(DEBIAN),
            "CGROUP_ROOT": cgroup_root,
            "CGROUP": str(cgroup),
            "NOTIFY_SOCKET": f"@{cgroup.name}",
        }
        command = ["setpriv", "--pdeathsig=KILL", "unshare", "--mount", "sh", "-ec", _BOOT, "boot", *options]
        process = subprocess.Popen(command, cwd=self.directory, env=ENVIRONMENT | variables, stdin=subprocess.DEVNULL)
        self.enter_context(process)
        self.callback((cgroup / "cgroup.kill").write_text, "1")
        messages = ""
        while "READY=1" not in messages:
            assert process.poll() is None, "systemd-nspawn has exited; see its output"
            if select.select([notifications], [], [], 1)[0]:
                messages += f"{notifications.recv(4096).decode()}\n"
        self.pid = int(re.findall(r"X_NSPAWN_LEADER_PID=(\d+)", messages)[0])

    def connect(self, other: "Host", bridge: str, address: str) -> None:
        """Connect this host to a bridge of another one."""
        link = f"ip link add name to{self.pid} up master {bridge} type veth peer name eth0 netns /dev/stdin"
        with open(f"/proc/{self.pid}/ns/net", "rb") as network:
            subprocess.run(["nsenter", f"--target={other.pid}", "--all", *link.split()], stdin=network, check=True)
        self.run(f"ip address add {address} dev eth0; ip link set eth0 up")

    def path(self, path: str) -> Path:
        """Return the path under which the test process finds one of this host's files."""
        return Path(f"/proc/{self.pid}/root{path}")

    def write(self, path: str, text: str) -> None:
        self.run(f"printf %s {shlex.quote(text)} | install -D -m 644 /dev/stdin {path}")

    def call(self, script: str, **variables: str) -> "subprocess.CompletedProcess[str]":
        """Run a shell script as root in its home directory."""
        command = ["nsenter", f"--target={self.pid}", "--all", "bash", "-euo", "pipefail", "-c"]
        command.append(f"cd; umask 022\n{script}")
        env = ENVIRONMENT | variables
        return subprocess.run(command, env=env, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)

    def run(self, script: str, **variables: str) -> str:
        """Run a script that must succeed, and return its output."""
        result = self.call(script, **variables)
        assert result.returncode == 0, f"{script}\n{result.stdout}\n{result.stderr}"
        return result.stdout

    def wait_for(self, script: str, **variables: str) -> None:
        """Repeat a script until it succeeds."""
        eventually(lambda: self.run(script, **variables) is not None, TIMEOUT_S, script, every_s=1)

    def wait_for_certificate(self, address: str, file: str) -> None:
        """Wait until a peer's HTTPS port presents the certificate in one of this host's files."""
        fetch = f"import ssl; print(ssl.get_server_certificate(('{address}', 8101)), end='')"
        self.wait_for(f"python3 -c {shlex.quote(fetch)} | cmp - {file}")

    def print_journal(self) -> None:
        """Print the end of the journal, which pytest shows if the test has failed."""
        print(self.call("journalctl --lines=100 --no-pager").stdout)  # noqa: T201


def _remove_cgroup(cgroup: Path) -> None:
    eventually(lambda: "populated 0" in (cgroup / "cgroup.events").read_text(), TIMEOUT_S, "the host has stopped")
    for directory, _, _ in os.walk(cgroup, topdown=False):
        os.rmdir(directory)

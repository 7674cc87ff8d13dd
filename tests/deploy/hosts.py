"""Hosts that consist of a network namespace and a mount namespace, connected by a bridge.

Invariant: a host changes nothing outside its namespaces and the test's directory, and disappears with the test process.
"""

import os
import shlex
import shutil
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.live.processes import ROOT, START_TIMEOUT_S
from tests.polling import eventually

DEPLOY = ROOT / "deploy"
PRIVATE_DIRECTORIES = "/etc /opt /var/lib /var/log"
"""Each host has its own copy-on-write view of these directories."""
ENVIRONMENT = {"PATH": "/opt/quorate/bin:/usr/sbin:/usr/bin:/sbin:/bin", "LC_ALL": "C.UTF-8"}

# The arguments are further directories to overlay. The root of an overlay has the mode of its upper directory.
_BOOT = f"""
umask 022
mount -t tmpfs layers layers
for directory in {PRIVATE_DIRECTORIES} "$@"; do
    mkdir -p layers$directory/upper layers$directory/scratch
    mount -t overlay overlay -o lowerdir=$directory,upperdir=layers$directory/upper,workdir=layers$directory/scratch \\
        $directory
done
ip link set lo up
echo booted
exec cat
"""


def _closed_directories(test_directory: Path) -> list[str]:
    """Return the directories, such as root's home, that keep other users from the checkout or the interpreter."""
    paths = (Path(__file__), Path(sys.executable), Path(sys.executable).resolve())
    closed = {parent for path in paths for parent in path.parents if not parent.stat().st_mode & 0o001}
    return sorted(map(str, closed - set(test_directory.parents)))


class Host:
    def __init__(self, directory: Path, address: str, cleanups: ExitStack) -> None:
        self.directory = directory
        self.address = address
        self._cleanups = cleanups
        (directory / "layers").mkdir(parents=True)
        self._log = directory / "service.log"
        command = ["unshare", "--net", "--mount", "sh", "-ec", _BOOT, "boot", *_closed_directories(directory)]
        pipe = subprocess.PIPE
        holder = subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=subprocess.STDOUT, cwd=directory, text=True)
        cleanups.enter_context(holder)
        assert holder.stdout is not None
        if (line := holder.stdout.readline()) != "booted\n":
            pytest.skip(f"cannot create network and mount namespaces: {line.strip()}")
        self.pid = holder.pid
        self.enter = ["nsenter", f"--target={self.pid}", "--net", "--mount"]
        self.resolve({})
        launcher = f'#!/bin/sh\nPYTHONPATH={shlex.quote(str(ROOT))}:/opt/quorate/lib exec "{sys.executable}"'
        self.write("/opt/quorate/bin/quorate", f'{launcher} -P -m quorate.cli "$@"\n', 0o755)
        self.write("/opt/quorate/bin/python3", f'{launcher} "$@"\n', 0o755)

    def path(self, path: str) -> Path:
        """Return the path under which the test process finds one of this host's files."""
        return Path(f"/proc/{self.pid}/root{path}")

    def write(self, path: str, text: str, mode: int = 0o644) -> None:
        self.run(f"printf %s {shlex.quote(text)} | install -D -m {mode:o} /dev/stdin {path}")

    def resolve(self, names: Mapping[str, "Host"]) -> None:
        """Make these names, and no others, resolve."""
        self.write("/etc/nsswitch.conf", "passwd: files\ngroup: files\nhosts: files\n")
        lines = [f"{host.address} {name}\n" for name, host in names.items()]
        self.write("/etc/hosts", "".join(["127.0.0.1 localhost\n", *lines]))

    def call(self, script: str, **variables: str) -> "subprocess.CompletedProcess[str]":
        """Run a shell script as root in the host's directory."""
        command = [*self.enter, "bash", "-euo", "pipefail", "-c", f"cd '{self.directory}'; umask 022\n{script}"]
        env = ENVIRONMENT | variables
        return subprocess.run(
            command, env=env, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=120, check=False
        )

    def run(self, script: str, **variables: str) -> str:
        """Run a script that must succeed, and return its output."""
        result = self.call(script, **variables)
        assert result.returncode == 0, f"{script}\n{result.stdout}\n{result.stderr}\nservice log:\n{self.log()}"
        return result.stdout

    def wait_for(self, script: str) -> None:
        """Repeat a script until it succeeds."""
        eventually(lambda: self.run(script) is not None, START_TIMEOUT_S, script)

    def wait_for_certificate(self, server: "Host", file: str) -> None:
        """Wait until a peer's HTTPS port presents the certificate in one of this host's files."""
        fetch = f"import ssl; print(ssl.get_server_certificate(('{server.address}', 8101)), end='')"
        self.wait_for(f"python3 -c {shlex.quote(fetch)} | cmp - {file}")

    def start(self, script: str) -> "subprocess.Popen[bytes]":
        """Run the host's service in the background."""
        with self._log.open("ab") as log:
            command = [*self.enter, "sh", "-ec", script]
            process = subprocess.Popen(command, env=ENVIRONMENT, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        self._cleanups.enter_context(process)
        self._cleanups.callback(process.kill)
        return process

    def log(self) -> str:
        return self._log.read_text("utf-8") if self._log.exists() else ""


class Network(ExitStack):
    """The subnet 10.0.0.0/16, whose bridge is on the workstation."""

    def __init__(self, directory: Path) -> None:
        super().__init__()
        self._directory = directory

    def create_workstation(self) -> None:
        """Create the first host, or skip the test if this machine cannot run hosts."""
        if os.geteuid() != 0:
            pytest.skip("only root can create namespaces that have several users")
        for program in ("ip", "unshare", "nsenter", "setpriv", "runuser", "useradd", "curl"):
            if shutil.which(program, path=ENVIRONMENT["PATH"]) is None:
                pytest.skip(f"{program} is not installed")
        self.workstation = Host(self._directory / "workstation", "10.0.0.1", self)
        for requirement, script in {
            "cannot create a network": "ip link add bridge0 type bridge; ip link add probe type veth peer name probe2",
            "other users cannot run this checkout": f"runuser -u nobody -- python3 -c \"open('{__file__}')\"",
        }.items():
            if (result := self.workstation.call(script)).returncode:
                pytest.skip(f"{requirement}: {result.stderr.strip()}")
        self.workstation.run("ip address add 10.0.0.1/16 dev bridge0; ip link set bridge0 up")

    def add_host(self, name: str, address: str) -> Host:
        host = Host(self._directory / name, address, self)
        link = f"to{host.pid}"
        self.workstation.run(f"ip link add {link} type veth peer name eth0 netns {host.pid}")
        self.workstation.run(f"ip link set {link} master bridge0 up")
        host.run(f"ip address add {address}/16 dev eth0; ip link set eth0 up")
        return host


def confine(command: Sequence[str], user: str, mounts: Sequence[tuple[Path, str, str]]) -> str:
    """Return a script that runs a command without capabilities and with a read-only root file system.

    Args:
        command: The program and its arguments.
        user: `USER:GROUP`.
        mounts: The source, the target, and `ro` or `rw` for each bind mount.
    """
    lines = []
    for source, target, access in mounts:
        lines.append(f"mkdir -p {Path(target).parent}; touch {target}" if source.is_file() else f"mkdir -p {target}")
        lines.append(f"mount --bind -o {access} '{source}' {target}")
    uid, gid = user.split(":")
    privileges = [f"--reuid={uid}", f"--regid={gid}", "--clear-groups", "--no-new-privs", "--bounding-set=-all"]
    lines += [
        f"for directory in / {PRIVATE_DIRECTORIES}; do mount -o remount,bind,ro $directory; done",
        "cd /",
        "exec " + shlex.join(["setpriv", *privileges, *command]),
    ]
    return "exec " + shlex.join(["unshare", "--mount", "sh", "-ec", "\n".join(lines)])

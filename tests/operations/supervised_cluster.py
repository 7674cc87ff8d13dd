"""A local cluster with stand-ins for `ssh`, `sudo` and `systemctl`, so that runbooks work unchanged.

As under systemd, a peer that exits is restarted unless it was stopped explicitly.
"""

import os
import signal
import subprocess
from collections.abc import Mapping
from pathlib import Path

from tests.live.processes import ROOT, LiveCluster
from tests.polling import eventually

_SUPERVISE = """#!/bin/sh
# Restart a peer whenever it exits, until its .stopped file exists.
file=cluster.yaml
[ ! -e "$1/cluster.yaml" ] || file="$1/cluster.yaml"  # A peer that joined has its own file.
while [ ! -e "$1.stopped" ]; do
    quorate peer "$file" "$1" >>"$1.log" 2>&1 &
    echo $! >"$1.pid"
    wait $!
    rm -f "$1.pid"
done
"""
_SYSTEMCTL = """#!/bin/sh
for unit; do :; done  # The unit is the last argument.
peer="${unit#quorate@}"
cd "$QUORATE_MACHINES" || exit 1
stop() { pid=$(cat "$peer.pid" 2>/dev/null) && kill "$pid" && while kill -0 "$pid" 2>/dev/null; do sleep 0.1; done; }
case "$1" in
    restart) stop ;;
    kill) kill -9 "$(cat "$peer.pid")" ;;
    stop) touch "$peer.stopped"; stop ;;
    start) rm -f "$peer.stopped"; setsid supervise "$peer" >/dev/null 2>&1 </dev/null & ;;
esac
"""
_SHIMS = {
    "supervise": _SUPERVISE,
    "systemctl": _SYSTEMCTL,
    "ssh": '#!/bin/sh\nshift\nexec "$@"\n',
    "sudo": '#!/bin/sh\nexec "$@"\n',
}


class SupervisedCluster(LiveCluster):
    """A `LiveCluster` in which each peer runs under a supervisor script."""

    def __init__(self, directory: Path, peers: str = "abc", more: str = "", name: str = "live") -> None:
        super().__init__(directory, peers, more, name)
        self._bin = directory / "bin"
        self._bin.mkdir()
        for shim, text in _SHIMS.items():
            path = self._bin / shim
            path.write_text(text)
            path.chmod(0o755)

    def environment(self, more: Mapping[str, str]) -> dict[str, str]:
        path = f"{self._bin}:{ROOT / '.venv' / 'bin'}:{os.environ['PATH']}"
        return {**super().environment(more), "PATH": path, "QUORATE_MACHINES": str(self.directory)}

    def systemctl(self, verb: str, *peers: str) -> None:
        for peer in peers:
            command = [str(self._bin / "systemctl"), verb, f"quorate@{peer}"]
            subprocess.run(command, env=self.environment({}), check=False, timeout=60)

    def boot(self) -> None:
        """Start all peers and wait until they are ready."""
        self.systemctl("start", *self.ids)
        for peer in self.ids:
            eventually(lambda peer=peer: self.is_ready(peer), 90.0, f"peer {peer} is ready")  # type: ignore[misc]  # mypy cannot infer a lambda with a default.

    def shut_down(self) -> None:
        """Kill all peers, including those that joined later, and wait for their supervisors to exit."""
        for peer in {*self.ids, *(file.stem for file in self.directory.glob("*.pid"))}:
            (self.directory / f"{peer}.stopped").touch()
        for file in self.directory.glob("*.pid"):
            try:
                os.kill(int(file.read_text()), signal.SIGKILL)
            except (ValueError, OSError):
                continue
        eventually(lambda: not list(self.directory.glob("*.pid")), 30.0, "every supervisor has ended")

"""A local cluster with stand-ins for `ssh`, `sudo` and `systemctl`, so that runbooks work unchanged.

As under systemd, a peer that exits is restarted unless it was stopped explicitly. A worker is not restarted, so that
a test notices when one exits.
"""

import os
import signal
import subprocess
from collections.abc import Mapping
from pathlib import Path

from tests.live.processes import ROOT, LiveCluster
from tests.polling import eventually

_SUPERVISE = """#!/bin/sh
# Restart a peer whenever it exits, until its .stopped file exists. A .failed file keeps the code of an error.
file=cluster.yaml
[ ! -e "$1/cluster.yaml" ] || file="$1/cluster.yaml"  # A peer that joined has its own file.
[ ! -e peers.env ] || . ./peers.env
arguments=$(cat "$1.arguments" 2>/dev/null || echo "$file $1")
while [ ! -e "$1.stopped" ]; do
    $(cat "$1.program" 2>/dev/null || echo quorate) peer $arguments >>"$1.log" 2>&1 &
    echo $! >"$1.pid"
    [ ! -e "$1.stopped" ] || kill -9 $!  # The service was stopped before it had a .pid file.
    wait $!
    code=$?
    [ $code = 0 ] || [ $code = 137 ] || echo $code >"$1.failed"
    rm -f "$1.pid"
done
"""
_SUPERVISE_WORKER = """#!/bin/sh
[ ! -e peers.env ] || . ./peers.env
unset QUORATE_CLUSTER QUORATE_DATA
quorate worker $(cat "$1.arguments") >>"$1.log" 2>&1 &
echo $! >"$1.pid"
[ ! -e "$1.stopped" ] || kill -9 $!
wait $!
code=$?
[ -e "$1.stopped" -a $code = 0 ] || echo $code >"$1.failed"
rm -f "$1.pid"
"""
_SYSTEMCTL = """#!/bin/sh
for unit; do :; done  # The unit is the last argument.
peer="${unit#quorate@}"
cd "$QUORATE_MACHINES" || exit 1
[ "$peer" = worker ] && supervisor=supervise-worker || supervisor=supervise
stop() {
    pid=$(cat "$peer.pid" 2>/dev/null) || return 0
    kill "-$1" "$pid"
    while [ "$(cat "$peer.pid" 2>/dev/null)" = "$pid" ]; do sleep 0.1; done
}
case "$1" in
    restart) stop TERM ;;
    kill) stop KILL ;;
    stop) touch "$peer.stopped"; stop TERM ;;
    crash) touch "$peer.stopped"; stop KILL ;;
    start) rm -f "$peer.stopped"; setsid $supervisor "$peer" >/dev/null 2>&1 </dev/null & ;;
esac
"""
_SHIMS = {
    "supervise": _SUPERVISE,
    "supervise-worker": _SUPERVISE_WORKER,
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
            self.write_shim(shim, text)

    def write_shim(self, name: str, text: str) -> None:
        """Create or replace a command. A shell that is running the old script keeps its own file."""
        draft = self._bin / "draft"
        draft.write_text(text)
        draft.chmod(0o755)
        draft.replace(self._bin / name)

    def environment(self, more: Mapping[str, str]) -> dict[str, str]:
        path = f"{self._bin}:{ROOT / '.venv' / 'bin'}:{os.environ['PATH']}"
        return {**super().environment(more), "PATH": path, "QUORATE_MACHINES": str(self.directory)}

    def systemctl(self, verb: str, *peers: str) -> None:
        """Apply a verb to the peers at the same time. The additional verb `crash` kills a peer for good."""
        commands = [f"systemctl {verb} quorate@{peer} &" for peer in peers]
        subprocess.run(["sh", "-c", " ".join([*commands, "wait"])], env=self.environment({}), check=True, timeout=120)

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

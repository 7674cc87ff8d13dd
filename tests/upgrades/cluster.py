"""Three real peers and their clients, each of which runs from an installed wheel."""

import hashlib
import json
import shutil
import signal
import subprocess
from pathlib import Path
from typing import Any

import quorate
from tests.live.processes import LiveCluster
from tests.polling import eventually
from tests.upgrades import bank
from tests.upgrades.wheels import Release, clean_environment

TIMEOUT_S = 120.0
SESSION_TTL_S = 15
"""Upgraded peers wait for an older voter for half this time, which must outlast the pauses of a busy machine."""


class BankCluster(LiveCluster):
    """A cluster that runs the application in `bank.py`."""

    start_timeout_s = 300.0
    """An upgraded peer runs its self-test and replays its log twice. A slower machine also has a longer log by then."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, more=f"modules: [bank]\ntimeouts: {{session_ttl_s: {SESSION_TTL_S}}}\n")
        self.customers: list[str] = []
        self._log_starts: dict[str, int] = {}
        shutil.copy(bank.__file__, directory)
        (directory / bank.LEDGER).touch()

    # --- Peers ---

    def launch(self, peer: str, release: Release) -> None:
        self._log_starts[peer] = len(self.log(peer))
        command = release.command("peer", str(self.file), peer)
        self.processes.start(peer, command, cwd=self.directory, env=clean_environment())

    def shut_down(self, peer: str) -> None:
        """Stop a peer gracefully, unless it has already exited."""
        self.signal(peer, signal.SIGTERM)
        self.wait_for_exit(peer, TIMEOUT_S)

    def take_snapshots(self, peers: str) -> None:
        """Make peers take a snapshot, by downloading a backup from each and discarding it."""
        for peer in peers:
            with quorate.Client(self.url(peer), timeout=TIMEOUT_S) as client:
                client.operations.backup(len)

    def restart(self, peer: str, release: Release) -> None:
        self.shut_down(peer)
        self.launch(peer, release)
        self.wait_until_ready(peer)

    def roll(self, peers: str, release: Release) -> None:
        """Restart peers with a release one at a time, and wait after each until all clients have made progress."""
        for peer in peers:
            self.restart(peer, release)
            self.wait_for_progress()

    def latest_log(self, peer: str) -> str:
        """Return what a peer has logged since it was last started."""
        return self.log(peer)[self._log_starts[peer] :]

    def hash_files(self, peer: str) -> dict[str, str]:
        data = self.directory / "data" / peer
        files = [path for path in data.rglob("*") if path.is_file()]
        assert files
        return {str(path.relative_to(data)): hashlib.sha256(path.read_bytes()).hexdigest() for path in files}

    # --- Clients ---

    def run_cli(self, release: Release, *arguments: str) -> "subprocess.CompletedProcess[str]":
        return subprocess.run(
            release.command("--timeout", str(TIMEOUT_S), *arguments),
            cwd=self.directory,
            env=clean_environment() | {"QUORATE_CLUSTER": str(self.file)},
            capture_output=True,
            text=True,
            check=False,
        )

    def open_bank(self, release: Release) -> None:
        """Start the peers, the sleeping workflows and one client."""
        for peer in self.ids:
            self.launch(peer, release)
        self.wait_until_ready()
        self._start_client("founder", release)
        assert self.wait_for_exit("founder", TIMEOUT_S) == 0, self.log("founder")
        self.add_customer("old-client", release)

    def add_customer(self, name: str, release: Release) -> None:
        self._start_client(name, release)
        self.customers.append(name)
        self.wait_for_progress()

    def _start_client(self, role: str, release: Release) -> None:
        # Each client prefers another peer, and the first one prefers the peer that is upgraded first.
        first = len(self.customers)
        urls = [self.url(peer) for peer in self.ids[first:] + self.ids[:first]]
        command = [str(release.python), "-c", "import bank; bank.main()", role, *urls]
        self.processes.start(role, command, cwd=self.directory, env=clean_environment(), stdin=subprocess.PIPE)

    def wait_for_progress(self) -> None:
        """Wait until each client has begun and finished another round."""
        targets = {name: self._count_rounds(name) + 2 for name in self.customers}
        eventually(
            lambda: all(self._count_rounds(name) >= target for name, target in targets.items()),
            TIMEOUT_S,
            f"the clients reach the rounds {targets}",
        )

    def _count_rounds(self, name: str) -> int:
        if self.processes.exit_code(name) is not None:
            raise RuntimeError(f"{name} has failed:\n{self.log(name)}")
        return (self.directory / bank.LEDGER).read_text().count(f'"published", "subject": "{name}"')

    def dismiss_customers(self) -> None:
        for name in self.customers:
            if self.processes.exit_code(name) is None:
                self.processes[name].communicate(timeout=TIMEOUT_S)
            assert self.processes.exit_code(name) == 0, self.log(name)

    def read_ledger(self, *kinds: str, subject: str | None = None) -> list[dict[str, Any]]:
        *lines, _unfinished = (self.directory / bank.LEDGER).read_text().split("\n")
        notes = json.loads(f"[{','.join(lines)}]")
        return [note for note in notes if note["kind"] in kinds and subject in (None, note["subject"])]

    def find_workflow(self, name: str) -> str:
        (started,) = self.read_ledger("started", subject=name)
        return str(started["task"])

    def stop(self) -> None:
        super().stop()
        for process in self.processes.values():
            if process.stdin is not None:
                process.stdin.close()


class LoneBank(BankCluster):
    """The same application on a lone peer, whose command is the same for every release."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.data = directory / "data" / "a"

    def command_of(self, release: Release) -> list[str]:
        return release.command("peer", "--data", str(self.data), "--module", "bank")

    def launch(self, peer: str, release: Release) -> None:
        self._log_starts[peer] = len(self.log(peer))
        self.processes.start(peer, self.command_of(release), cwd=self.directory, env=clean_environment())

    def is_ready(self, peer: str) -> bool:
        return " serving " in self.latest_log(peer)

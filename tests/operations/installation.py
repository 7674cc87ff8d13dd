"""The hosts of the application in `shop`: a lone peer that later becomes a cluster, web processes and a client."""

import json
import re
import shutil
import ssl
import subprocess
import sys
import threading
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Any, Self

import httpx

import quorate
from quorate.connections.unix import connect, find_socket_path, locate_peer
from quorate.netsim.live.network.ports import free_ports
from quorate.node.config import load
from tests.live.processes import ROOT
from tests.operations.shop import tasks
from tests.operations.supervised_cluster import SupervisedCluster
from tests.polling import eventually
from tests.upgrades.wheels import Release

TIMEOUT_S = 120.0
POLL_S = 0.1
LONE_UNIT = "quorate"
WORKER_UNIT = "worker"
MODULES = ("shop.tasks", "shop.worker", "quorate.contrib.django")
SHUTDOWN_S = 1
"""A task is always running, so each graceful stop takes this long."""
SETTINGS = f"""\
timeouts: {{shutdown_s: {SHUTDOWN_S}}}
principals:
  unix/socket: {{}}
  client/admin: {{}}
  ci: {{}}
  web: {{permissions: [submit, read, operate]}}
"""


@quorate.submit_middleware
def add_label(request: dict[str, Any]) -> Iterator[None]:
    request.setdefault("labels", {})["origin"] = "shop"
    yield


class Installation(SupervisedCluster):
    """A supervised installation of the application.

    Attributes:
        members: The IDs of the peers, which a procedure must keep up to date. It is empty for a lone peer.
        highest_fence: The highest fencing token that was issued before the current procedure ended.
        release: The installed release, or None for the checkout.
        releases: The releases that have been built, by version.
        has_worker: Whether `quorate worker` runs the application, which the other peers then lack.
        worker_http: The address of the worker's metrics.
        worker_token: The worker's join token, as the command has printed it.
        worker_release: The release that the worker runs.
    """

    client: quorate.Client

    def __init__(self, directory: Path, *more_modules: str, has_worker: bool = False) -> None:
        super().__init__(directory)
        self.members: list[str] = []
        self.highest_fence = 0
        self.release: Release | None = None
        self.releases: dict[str, Release] = {}
        self.has_worker = has_worker
        self.worker_http = f"127.0.0.1:{free_ports(1)[0]}"
        self.worker_token: dict[str, str] | None = None
        self.worker_release: Release | None = None
        self.data = directory / "data" / "a"
        self._connections = ExitStack()
        self._web_lock = threading.Lock()
        shutil.copytree(Path(tasks.__file__).parent, directory / "shop")
        (directory / tasks.FLAGS).mkdir()
        (directory / tasks.LEDGER).touch()
        modules = () if has_worker else (*MODULES, *more_modules)
        options = [*(f"--module {module}" for module in modules), f"--set timeouts.shutdown_s={SHUTDOWN_S}"]
        (directory / f"{LONE_UNIT}.arguments").write_text(" ".join(options))
        self._write_cluster_file()

    def _write_cluster_file(self) -> None:
        """Write the file of the guide to growing, with local addresses and directories."""
        text = re.findall(r"```yaml\n(.*?)```", (ROOT / "docs/operations/growing.md").read_text("utf-8"), re.DOTALL)[0]
        for number, peer in enumerate(self.ids, start=1):
            text = text.replace(f"10.0.{number}.10:7101", f"127.0.0.1:{self.raft_port[peer]}")
            text = text.replace(f"10.0.{number}.10:8101", f"127.0.0.1:{self.http_port[peer]}")
        text = text.replace("/var/lib/quorate", "data").replace(
            "shop.tasks", "" if self.has_worker else ", ".join(MODULES)
        )
        self.file.write_text(text + SETTINGS)

    def environment(self, more: Mapping[str, str]) -> dict[str, str]:
        application = {
            "PYTHONPATH": str(self.directory),
            "SHOP_DIRECTORY": str(self.directory),
            "DJANGO_SETTINGS_MODULE": "shop.settings",
        }
        target = {"QUORATE_CLUSTER": self.file.name} if self.members else {"QUORATE_DATA": str(self.data)}
        return super().environment({**application, **target, **more})

    # --- Peers ---

    @property
    def units(self) -> list[str]:
        return self.members or [LONE_UNIT]

    def file_of(self, peer: str) -> Path:
        joined = self.directory / peer / "cluster.yaml"
        return joined if joined.exists() else self.file

    def url(self, peer: str) -> str:
        if peer == LONE_UNIT:
            return locate_peer(self.data)
        return f"https://{load(self.file_of(peer)).peer(peer).http}"

    def install(self, release: Release | None, unit: str = "") -> None:
        """Select a release, or the checkout, for one service or else for everything. It applies from the next start."""
        program = f"{sys.executable} -m quorate.cli" if release is None else " ".join(release.command())
        if unit:
            (self.directory / f"{unit}.program").write_text(program)
            return
        self.release = release
        self.write_shim("quorate", f'#!/bin/sh\nexec {program} "$@"\n')
        for path in self.directory.glob("*.program"):
            path.unlink()

    def presents_current_certificate(self, peer: str) -> bool:
        presented = ssl.get_server_certificate(("127.0.0.1", self.http_port[peer]))
        return presented.split() == (self.directory / "certs" / f"{peer}.pem").read_text().split()

    def start_peers(self) -> None:
        self.systemctl("start", *self.units)
        self.wait_until_healthy()

    def stop_peers(self) -> None:
        self.systemctl("stop", *self.units)

    def wait_until_healthy(self) -> None:
        """Wait until every peer is ready, and sees exactly the members and the worker, all of them serving."""
        for unit in self.units:
            with self.open_http(unit) as http:
                eventually(partial(self._is_healthy, http), TIMEOUT_S, f"{unit} is healthy", every_s=POLL_S)

    def _is_healthy(self, http: httpx.Client) -> bool:
        self.check_exits()
        try:
            if not self.members:
                connect(find_socket_path(self.url(LONE_UNIT))).close()  # httpx leaks a socket that it cannot connect.
            readiness = http.get("/readyz?verbose")
            assert readiness.status_code == 200, readiness.text
            peers = http.get("/v1/cluster").json()["peers"]
        except (OSError, httpx.TransportError) as error:
            raise AssertionError(repr(error)) from error
        workers = [(peer["connected"], peer["state"]) for peer in peers if peer["role"] == "worker"]
        assert workers == [(True, "serving")] * bool(self.worker_token), peers
        states = {peer["id"]: (peer["role"], peer["state"]) for peer in peers if peer["role"] != "worker"}
        assert states == dict.fromkeys(self.members or ["a"], ("voter", "serving")), states
        return True

    def check_exits(self) -> None:
        """Raise RuntimeError if a peer has exited with an error, which its supervisor would otherwise conceal."""
        for path in self.directory.glob("*.failed"):
            log = path.with_suffix(".log").read_text("utf-8")
            raise RuntimeError(f"{path.stem} exited with code {path.read_text()}; its log:\n{log[-3000:]}")

    def list_executors(self) -> list[str]:
        """Return the IDs of the peers that have the application."""
        return [peer.id for peer in self.client.cluster().peers if (peer.role == "worker") == self.has_worker]

    def replace_worker(self) -> None:
        """Start the worker anew, if there is one, with the current addresses, release and token."""
        if self.worker_token is None:
            return
        self.systemctl("stop", WORKER_UNIT)
        connection = f"--endpoints {','.join(map(self.url, self.units))} --token {self.worker_token['token']}"
        options = f"{connection} --dir data/scratch --http {self.worker_http}"
        (self.directory / f"{WORKER_UNIT}.arguments").write_text(f"{' '.join(MODULES)} {options}")
        self.systemctl("start", WORKER_UNIT)
        self.worker_release = self.release
        self.wait_until_healthy()

    def rotate_worker_token(self) -> None:
        """Replace the worker, if there should be one, by one with a new token. Then revoke the previous token."""
        if not self.has_worker:
            return
        previous = self.worker_token
        self.worker_token = json.loads(self._administer("member", "join-token", "create", "--worker", "-o", "json"))
        self.replace_worker()
        if previous is not None:
            self._administer("member", "join-token", "revoke", previous["id"])

    def _administer(self, *arguments: str) -> str:
        command = ["quorate", "--timeout", str(TIMEOUT_S), *arguments]
        environment = self.environment({})
        return subprocess.check_output(command, cwd=self.directory, env=environment, text=True, timeout=2 * TIMEOUT_S)

    def wait_for_worker_failure(self) -> str:
        """Wait until the worker has exited with an error, and return the end of its log."""
        failed = self.directory / f"{WORKER_UNIT}.failed"
        eventually(lambda: failed.exists() and failed.read_text(), TIMEOUT_S, "the worker exits", every_s=POLL_S)
        assert failed.read_text() != "0\n"
        failed.unlink()
        return failed.with_suffix(".log").read_text("utf-8")[-1000:]

    # --- The application ---

    @property
    def principal(self) -> str:
        return "web" if self.members else "unix/socket"

    @property
    def credentials(self) -> dict[str, Any]:
        if not self.members:
            return {}
        return {"token": (self.directory / "web.token").read_text().strip(), "ca": str(self.directory / "certs/ca.pem")}

    def open_client(self) -> quorate.Client:
        timeouts: dict[str, Any] = {"timeout": TIMEOUT_S, "connect_timeout": TIMEOUT_S}
        endpoints = [self.url(unit) for unit in self.units]
        return quorate.Client(endpoints, middleware=[add_label], **timeouts, **self.credentials)

    def open_http(self, unit: str = "") -> httpx.Client:
        """Return an HTTP client for one peer, with the application's credentials."""
        if not self.members:
            transport = httpx.HTTPTransport(uds=find_socket_path(self.url(LONE_UNIT)))
            return httpx.Client(base_url="http://localhost", transport=transport, timeout=TIMEOUT_S)
        return httpx.Client(
            base_url=self.url(unit or self.members[0]),
            headers={"Authorization": f"Bearer {self.credentials['token']}"},
            verify=ssl.create_default_context(cafile=self.credentials["ca"]),
            timeout=TIMEOUT_S,
        )

    def start_application(self) -> None:
        """Start the client and the web processes, or restart them with the current addresses."""
        self._connections.close()
        self.client = self._connections.enter_context(self.open_client())
        variables = {f"QUORATE_{name.upper()}": value for name, value in self.credentials.items()}
        environment = self.environment({"QUORATE_ENDPOINTS": ",".join(map(self.url, self.units)), **variables})
        environment.pop("QUORATE_CLUSTER", None)
        self._web = self._start_web("import django; django.setup(); import shop.web; shop.web.serve()", environment)
        del environment["DJANGO_SETTINGS_MODULE"]
        self._storefront = self._start_web("import shop.storefront; shop.storefront.serve()", environment)

    def _start_web(self, code: str, environment: Mapping[str, str]) -> subprocess.Popen[str]:
        command = [sys.executable, "-c", code]
        log = self._connections.enter_context((self.directory / "web.log").open("ab"))
        pipe = subprocess.PIPE
        process = subprocess.Popen(command, env=environment, stdin=pipe, stdout=pipe, stderr=log, text=True)
        self._connections.enter_context(process)
        self._connections.callback(process.kill)
        return process

    def submit_in_transactions(self, subject: str) -> list[str]:
        return self._ask_web(self._web, subject)

    def submit_from_views(self, subject: str) -> list[str]:
        return self._ask_web(self._storefront, subject)

    def _ask_web(self, process: subprocess.Popen[str], subject: str) -> list[str]:
        assert process.stdin is not None
        assert process.stdout is not None
        with self._web_lock:
            print(subject, file=process.stdin, flush=True)
            ids = process.stdout.readline().split()
        assert ids, (self.directory / "web.log").read_text("utf-8")
        return ids

    def set_flag(self, name: str) -> None:
        (self.directory / tasks.FLAGS / name).touch()

    def read_ledger(self, subject: str = "") -> list[dict[str, str]]:
        *lines, _unfinished = (self.directory / tasks.LEDGER).read_text().split("\n")
        return [json.loads(line) for line in lines if not subject or f'"{subject}"' in line]

    def list_effects(self, subject: str) -> list[str]:
        """Return the actions that a service has performed if it ignores a repeated `call_id`."""
        return list({entry["call_id"]: entry["action"] for entry in self.read_ledger(subject)}.values())

    def note_highest_fence(self) -> None:
        with self.client.lock("highest") as grant:
            assert grant.fence > self.highest_fence
        self.highest_fence = grant.fence

    @contextmanager
    def serving(self) -> Iterator[Self]:
        """Run the lone peer and the application until the block ends."""
        try:
            self.start_peers()
            self.rotate_worker_token()
            self.start_application()
            yield self
        finally:
            try:
                self._connections.close()
            finally:
                self.shut_down()

"""The diagnostics of `quorate doctor`."""

import resource
import shutil
import socket
import ssl
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from email.utils import formatdate
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from importlib.metadata import EntryPoint
from pathlib import Path
from typing import Any

import pytest
from msgspec import structs

from quorate.consensus.raft.core import pysyncobj_adapter
from quorate.node import doctor
from quorate.node.admin import reachability
from quorate.node.config import Address, ClusterConfig
from quorate.node.config.model import FailuresConfig, PlacementConfig, RecoveryConfig
from quorate.node.doctor import Diagnostic, FlushLatency, measure_flush_latency
from quorate.node.handlers.import_probe import probe_imports
from quorate.node.security import certs
from quorate.node.security.tls import ReloadableTls
from quorate.node.settings import file_budget
from quorate.node.system import plugins
from quorate.node.system.fork_safety import FORK_PROBLEM, GEVENT_PATCHES
from quorate.node.system.host import WorkersConfig
from tests.node.security.certificates import cluster

EXAMPLE = Path(__file__).resolve().parents[2] / "cluster.example.yaml"


def plaintext_config(directory: Path) -> ClusterConfig:
    return structs.replace(cluster(directory), tls=None)


def found(findings: list[Diagnostic], subject: str) -> Diagnostic:
    (finding,) = [item for item in findings if item.subject.startswith(subject)]
    assert finding.detail
    assert bool(finding.fix) == (finding.level != "ok"), "exactly the failed checks must suggest a fix"
    return finding


def with_address(config: ClusterConfig, number: int, **addresses: Address) -> ClusterConfig:
    peers = list(config.peers)
    peers[number] = structs.replace(peers[number], **addresses)
    return structs.replace(config, peers=tuple(peers))


@pytest.mark.parametrize(
    ("peer", "more", "level"),
    [
        ("", "", "ok"),
        (", http: '127.0.0.1:1'", "", "warning"),
        (", http: '127.0.0.1:1', socket: a.sock", "", "warning"),
        (", http: '127.0.0.1:1', raft: '127.0.0.1:2'", "", "warning"),
        (", http: '127.0.0.1:1'", "tokens: {file: tokens.yaml}", "ok"),
    ],
)
def test_port_without_authentication_is_reported_as_open(tmp_path: Path, peer: str, more: str, level: str) -> None:
    (tmp_path / "cluster.yaml").write_text(f"cluster: web\npeers: [{{id: a, data: data{peer}}}]\n{more}")
    assert found(doctor.diagnose(tmp_path / "cluster.yaml", "a"), "access to the API").level == level


@contextmanager
def stub_http_server(
    status: int = 200,
    peer: str = "b",
    body: bytes = b"ok",
    ahead_s: float | None = 0,
    context: ssl.SSLContext | None = None,
) -> Iterator[Address]:
    """Answer every request like the given peer. With `ahead_s=None`, the response has no Date header."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response_only(status)
            if ahead_s is not None:
                self.send_header("Date", formatdate(time.time() + ahead_s, usegmt=True))
            if peer:
                self.send_header("Quorate-Peer", peer)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    if context is not None:
        server.socket = context.wrap_socket(server.socket, server_side=True)
    thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01})
    thread.start()
    try:
        yield Address("127.0.0.1", server.server_address[1])
    finally:
        server.shutdown()
        thread.join()
        server.server_close()


def test_example_config_has_no_problems(tmp_path: Path) -> None:
    path = tmp_path / "cluster.yaml"
    path.write_text(EXAMPLE.read_text())
    findings = doctor.diagnose(path)
    assert [finding for finding in findings if finding.level == "failed"] == []
    for subject in ("cluster file", "pysyncobj", "open-file limit", "files of peer b", "flush latency of"):
        assert any(finding.subject.startswith(subject) for finding in findings), subject
    assert sorted(item.name for item in tmp_path.iterdir()) == ["cluster.yaml"], (
        "the checks must not leave files behind"
    )


def test_plugins_are_listed_and_validated(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    points = {plugins.STRATEGIES.group: [EntryPoint("mine", f"{__name__}:found", plugins.STRATEGIES.group)]}
    monkeypatch.setattr(plugins, "_find_installed", lambda _path: points[plugins.STRATEGIES.group])
    diagnostic = found(doctor.check(plaintext_config(tmp_path)), "plugins")
    assert (diagnostic.level, "cannot be called with 3 arguments" in diagnostic.detail) == ("failed", True)
    points[plugins.STRATEGIES.group] = [
        EntryPoint("mine", "quorate.scheduling.placement.strategies:load", plugins.STRATEGIES.group)
    ]
    assert found(doctor.check(plaintext_config(tmp_path)), "plugins quorate.strategies").detail == "mine"


@pytest.mark.parametrize(
    ("key", "named"),
    [
        ("placement.strategy", {"placement": PlacementConfig("nowhere")}),
        ("priority_policy", {"priority_policy": "nowhere"}),
        ("storage", {"storage": "nowhere"}),
        ("failures.recovery.peer_lost", {"failures": FailuresConfig(recovery=RecoveryConfig(peer_lost="nowhere"))}),
    ],
)
def test_doctor_reports_configured_plugin_that_is_not_installed(
    tmp_path: Path, key: str, named: dict[str, object]
) -> None:
    findings = doctor.check(structs.replace(plaintext_config(tmp_path), **named))
    (finding,) = [finding for finding in findings if key in finding.subject]
    assert (finding.level, "'nowhere'" in finding.detail) == ("failed", True)


def test_config_errors_become_diagnostics(tmp_path: Path) -> None:
    path = tmp_path / "cluster.yaml"
    path.write_text("cluster: shop\npeeers: []\n")
    findings = doctor.diagnose(path)
    assert [finding.level for finding in findings] == ["failed", "failed", "skipped"]
    assert findings[1].subject == f"{path}:2 peeers"
    assert "did you mean `peers`?" in findings[1].fix


def test_config_warnings_become_diagnostics(tmp_path: Path) -> None:
    path = tmp_path / "cluster.yaml"
    path.write_text(EXAMPLE.read_text() + "insecure: true\n")
    assert found(doctor.diagnose(path), f"{path}:").level == "warning"


def test_doctor_reports_unknown_peer_id(tmp_path: Path) -> None:
    findings = doctor.check(plaintext_config(tmp_path), "z")
    assert "peer 'z' is not in the list" in found(findings, "configuration").detail


def test_doctor_reports_missing_certificates(tmp_path: Path) -> None:
    findings = doctor.check(cluster(tmp_path), "a")
    problems = [finding for finding in findings if finding.level == "failed"]
    assert [finding.subject for finding in problems] == [
        "configuration tls.ca",
        "configuration tls.cert",
        "configuration tls.key",
    ]


def test_handler_modules_are_imported_in_another_process(tmp_path: Path) -> None:
    handler = "import quorate\n@quorate.task('shop.charge')\ndef charge() -> None: ...\n"
    sources = {"good": handler, "broken": "import no_such_library", "fatal": "import os; os._exit(3)", "last": handler}
    for name, source in sources.items():
        (tmp_path / f"shop_{name}.py").write_text(source)
    modules = ("json.no_such_submodule", *(f"shop_{name}" for name in sources))
    config = structs.replace(plaintext_config(tmp_path), modules=modules)
    config = structs.replace(config, source=structs.replace(config.source, file=str(tmp_path / "cluster.yaml")))
    findings = doctor.check(config, "a")
    levels = [found(findings, f"module {name}").level for name in modules]
    assert levels == ["failed", "ok", "failed", "failed", "skipped"]
    assert "no_such_library" in found(findings, "module shop_broken").detail


def test_module_with_tasks_that_nothing_imports_is_a_warning(tmp_path: Path) -> None:
    handler = "import quorate\n@quorate.task\ndef charge() -> None: ...\n"
    sources = {"__init__": "", "tasks": "import shopx.jobs", "jobs": handler, "reports": handler, "test_jobs": handler}
    (tmp_path / "shopx").mkdir()
    for name, source in sources.items():
        (tmp_path / "shopx" / f"{name}.py").write_text(source)
    config = structs.replace(plaintext_config(tmp_path), modules=("shopx.tasks",))
    config = structs.replace(config, source=structs.replace(config.source, file=str(tmp_path / "cluster.yaml")))
    levels = {each.subject: each.level for each in doctor.check(config, "a") if each.subject.startswith("module")}
    assert levels == {"module shopx.tasks": "ok", "module shopx.reports": "warning"}


@pytest.mark.parametrize(("start_method", "warns"), [("fork", True), ("spawn", False)])
def test_each_obstacle_to_forks_is_a_warning_with_its_module(tmp_path: Path, start_method: Any, warns: bool) -> None:
    (tmp_path / "depot").mkdir()
    sources = {
        "depot/tasks": "import quorate, depot.status, depot.stock, polling\n@quorate.task\ndef charge(): ...",
        "depot/status": "import http.server\nserver = http.server.HTTPServer(('127.0.0.1', {port}), None)",
        "depot/stock": "import sqlite3\ndatabase = sqlite3.connect(__file__ + '.db')\nimport depot.units",
        "depot/units": "import socket\nstatsd = socket.socket(type=socket.SOCK_DGRAM)",
        "polling": "import os, threading\npipe = os.pipe()\nthreading.Timer(600, print).start()",
    }
    config = structs.replace(plaintext_config(tmp_path), modules=("depot.tasks",))
    config = structs.replace(config, workers=WorkersConfig(start_method=start_method))
    config = structs.replace(config, source=structs.replace(config.source, file=str(tmp_path / "cluster.yaml")))
    with socket.create_server(("127.0.0.1", 0), reuse_port=True) as running_worker:
        port = running_worker.getsockname()[1]
        for name, source in sources.items():
            (tmp_path / f"{name}.py").write_text(source.format(port=port))
        findings = [each for each in doctor.check(config, "a") if each.subject == "forked workers"]
    causes = [
        "the thread 'Thread-1' and an open pipe (in polling, imported by depot.tasks)",
        f"a connection to the SQLite database {tmp_path}/depot/stock.py.db (in depot.stock)",
        f"a server on port {port} (in depot.status)",
    ]
    expected = [("warning", FORK_PROBLEM.format(cause)) for cause in causes]
    assert [(each.level, each.detail) for each in findings] == (expected if warns else [])


@pytest.mark.slow
def test_patches_of_gevent_are_reported_with_their_module(tmp_path: Path) -> None:
    (tmp_path / "green.py").write_text(
        "import gevent.monkey, quorate\ngevent.monkey.patch_all()\n@quorate.task\ndef charge(): ..."
    )
    assert probe_imports(["green"], tmp_path).fork_obstacles == {"green": [GEVENT_PATCHES]}


@pytest.mark.parametrize(("kind", "subject"), [("voters_missing", "voters"), ("no_suitable_peer", "queued tasks")])
def test_warning_of_a_ready_peer_is_passed_on(tmp_path: Path, kind: str, subject: str) -> None:
    with stub_http_server(body=f"[!]{kind}: A title\nok".encode()) as address:
        findings = doctor.check(with_address(plaintext_config(tmp_path), 1, http=address), "a")
    assert (found(findings, f"peer b, {subject}").level, found(findings, "peer b, retention").level) == (
        "warning",
        "ok",
    )


def test_files_of_peer_on_another_host_are_skipped(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reachability, "TIMEOUT_S", 0.05)
    findings = doctor.check(with_address(plaintext_config(tmp_path), 1, raft=Address("192.0.2.1", 1)))
    assert found(findings, "files of peer a").level == "ok"
    assert "--peer b" in found(findings, "files and disk of peer b").fix
    assert found(findings, "files and disk of peer b").level == "skipped"


def test_peer_on_this_host_is_detected_without_a_loopback_name(tmp_path: Path) -> None:
    findings = doctor.check(with_address(cluster(tmp_path), 0, raft=Address("127.1", 1)))
    assert any("a.key" in finding.detail for finding in findings if finding.level == "failed")


def test_doctor_reports_modified_pysyncobj_library(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pysyncobj_adapter, "AUDITED_SHA256", "0" * 64)
    pysyncobj_adapter.audited_code.cache_clear()
    finding = found(doctor.check(plaintext_config(tmp_path), "a"), "pysyncobj")
    assert finding.level == "failed"
    assert "reinstall pysyncobj==0.3.17" in finding.fix


def test_low_open_file_limit_is_a_warning(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(resource, "getrlimit", lambda _: (1_024, 4_096))
    finding = found(doctor.check(plaintext_config(tmp_path), "a"), "open-file limit")
    assert finding.level == "warning"
    needed = file_budget(plaintext_config(tmp_path), "a").required(2_000)
    assert f"ulimit -n {needed} (up to 4,096 allowed here)" in finding.fix


@pytest.mark.parametrize(("free", "level"), [(1 << 40, "ok"), (100 << 20, "warning"), (1 << 20, "failed")])
def test_low_disk_space_is_reported(tmp_path: Path, free: int, level: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shutil, "disk_usage", lambda _: shutil._ntuple_diskusage(1 << 41, 0, free))
    assert found(doctor.check(plaintext_config(tmp_path), "a"), "free space").level == level


def test_slow_disk_is_a_warning(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(doctor, "measure_flush_latency", lambda _: FlushLatency(9.0, 40.0, 200))
    finding = found(doctor.check(plaintext_config(tmp_path), "a"), "flush latency")
    assert finding.level == "warning"
    assert "p50 9.00 ms, p99 40.00 ms over 200 flushes" in finding.detail


def test_disk_flush_latency_check_leaves_no_files(tmp_path: Path) -> None:
    latency = measure_flush_latency(tmp_path)
    assert 0 < latency.p50_ms <= latency.p99_ms
    assert doctor.MIN_FLUSHES <= latency.flushes <= doctor.MAX_FLUSHES
    assert list(tmp_path.iterdir()) == []


def test_world_writable_data_directory_is_a_warning(tmp_path: Path) -> None:
    config = plaintext_config(tmp_path)
    directory = config.peers[0].data
    directory.mkdir(parents=True)
    directory.chmod(0o777)
    finding = found(doctor.check(config, "a"), "data directory")
    assert finding.level == "warning"
    assert finding.fix == f"chmod 700 {directory}"


def test_checks_of_unreachable_peers_are_skipped(tmp_path: Path) -> None:
    findings = doctor.check(plaintext_config(tmp_path), "a")
    assert [item.level for item in findings if item.subject.startswith("peer ")] == ["skipped"] * 8
    assert "Connection refused" in found(findings, "peer b, Raft").detail


def test_checks_of_reachable_peer_are_skipped_without_a_certificate(tmp_path: Path) -> None:
    with stub_http_server() as address:
        findings = doctor.check(with_address(cluster(tmp_path), 1, raft=address, http=address), "a")
    assert [item.level for item in findings if item.subject.startswith("peer b")] == ["skipped"] * 4


@pytest.mark.parametrize(
    ("status", "peer", "body", "level"),
    [
        (200, "b", b"ok", "ok"),
        (401, "b", b"", "skipped"),
        (403, "", b"", "skipped"),
        (200, "", b"a web server", "failed"),
        (200, "c", b"ok", "failed"),
        (500, "b", b"\xff", "warning"),
        (503, "b", b"[-]quorum failed: leader unknown", "warning"),
        (503, "b", b"[-]member failed: this cluster was superseded", "failed"),
    ],
)
def test_http_check_passes_only_if_the_expected_peer_is_ready(
    tmp_path: Path, status: int, peer: str, body: bytes, level: str
) -> None:
    with stub_http_server(status, peer, body) as address:
        findings = doctor.check(with_address(plaintext_config(tmp_path), 1, http=address), "a")
    assert found(findings, "peer b, HTTP").level == level
    assert peer == "b" or found(findings, "peer b, clock").level == "skipped"


@pytest.mark.parametrize(
    ("body", "level"), [(b"ok", "ok"), (b"[!]retention_at_risk: The history is almost full\nok", "warning")]
)
def test_full_history_is_a_warning_although_the_peer_is_ready(tmp_path: Path, body: bytes, level: str) -> None:
    with stub_http_server(body=body) as address:
        findings = doctor.check(with_address(plaintext_config(tmp_path), 1, http=address), "a")
    assert (found(findings, "peer b, HTTP").level, found(findings, "peer b, retention").level) == ("ok", level)


@pytest.mark.parametrize(
    ("ahead_s", "max_skew_s", "level"),
    [
        (0, 60, "ok"),
        (45, 60, "warning"),
        (-45, 60, "warning"),
        (99, 60, "failed"),
        (None, 60, "skipped"),
        (0, 0.4, "skipped"),
    ],
)
def test_clock_skew_is_reported(tmp_path: Path, ahead_s: float | None, max_skew_s: float, level: str) -> None:
    config = plaintext_config(tmp_path)
    config = structs.replace(config, timeouts=structs.replace(config.timeouts, max_skew_s=max_skew_s))
    with stub_http_server(ahead_s=ahead_s) as address:
        findings = doctor.check(with_address(config, 1, http=address), "a")
    assert found(findings, "peer b, clock").level == level


@contextmanager
def raft_port(context: ssl.SSLContext) -> Iterator[Address]:
    """Accept one TLS connection."""
    with socket.create_server(("127.0.0.1", 0)) as listening:
        listening.settimeout(10)

        def accept() -> None:
            connection, _ = listening.accept()
            with connection:
                connection.settimeout(5)
                try:
                    with context.wrap_socket(connection, server_side=True) as secured:
                        secured.recv(1)
                except OSError:
                    return  # The probe disconnects after the handshake.

        thread = threading.Thread(target=accept)
        thread.start()
        yield Address("127.0.0.1", listening.getsockname()[1])
        thread.join()


def test_tls_probe_accepts_expected_peer(tmp_path: Path) -> None:
    config = cluster(tmp_path)
    certs.create(config, tmp_path)
    tls = ReloadableTls(config, "b")
    with raft_port(tls.raft_server) as raft, stub_http_server(context=tls.http_server) as http:
        findings = doctor.check(with_address(config, 1, raft=raft, http=http), "a")
    assert found(findings, "peer b, Raft").detail == "reachable; certificate verified"
    assert found(findings, "peer b, HTTP").level == "ok"


def test_tls_probe_detects_wrong_peer(tmp_path: Path) -> None:
    config = cluster(tmp_path)
    certs.create(config, tmp_path)
    with raft_port(ReloadableTls(config, "c").raft_server) as raft:
        findings = doctor.check(with_address(config, 1, raft=raft), "a")
    assert "identifies as peer 'c', expected peer 'b'" in found(findings, "peer b, Raft").detail


def test_tls_probe_detects_untrusted_certificate(tmp_path: Path) -> None:
    config, other = cluster(tmp_path / "ours"), cluster(tmp_path / "theirs")
    certs.create(config, tmp_path / "ours")
    certs.create(other, tmp_path / "theirs")
    with raft_port(ReloadableTls(other, "b").raft_server) as raft:
        findings = doctor.check(with_address(config, 1, raft=raft), "a")
    assert "the TLS handshake failed" in found(findings, "peer b, Raft").detail

"""The checks behind `quorate doctor`: configuration, host, disk and connectivity.

A condition that prevents startup is a problem. One that may cause trouble later is a warning. Each diagnostic gives the
measured value, the threshold and a fix. The checks leave no files behind.
"""

import importlib.util
import os
import resource
import shutil
import sys
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Literal

import msgspec

from quorate.consensus.raft.core import pysyncobj_adapter
from quorate.node import reachability
from quorate.node.config import ClusterConfig, ConfigError, ConfigProblem, PeerConfig, files, load
from quorate.node.disk.backend import resolve_storage
from quorate.node.disk.probe import measure_flush_latency
from quorate.node.settings import file_budget, resolve_placement, resolve_policy, resolve_recoveries
from quorate.node.system import plugins

SLOW_FLUSH_MS = 5.0
"""Warning threshold for median fsync latency. Every write waits for an fsync, and a good disk is ten times faster."""
MIN_PYTHON = (3, 11)

Severity = Literal["ok", "warning", "problem"]


class Diagnostic(msgspec.Struct, frozen=True):
    level: Severity
    subject: str
    """The subject of the check, such as `flush latency of data/a`."""
    detail: str
    fix: str = ""
    """The suggested action. Empty if the check passed."""


def diagnose(path: Path | str, peer_id: str | None = None) -> list[Diagnostic]:
    """Load a cluster file and run all checks. Errors in the file are returned as diagnostics."""
    try:
        config = load(path)
    except ConfigError as error:
        return [_from_problem("problem", problem) for problem in error.problems]
    summary = f"{len(config.peers)} peers, cluster {config.cluster!r}"
    return [Diagnostic("ok", "cluster file", summary), *check(config, peer_id)]


def check(config: ClusterConfig, peer_id: str | None = None) -> list[Diagnostic]:
    """Run all checks for one peer or, by default, for all peers with loopback addresses."""
    diagnostics = [_from_problem("warning", warning) for warning in config.warnings]
    diagnostics += [_check_python(), _check_pysyncobj(), _check_open_files(config)]
    diagnostics += [_check_module(config, name) for name in config.modules]
    diagnostics += _check_plugins(config)
    if peer_id is not None and peer_id not in {peer.id for peer in config.peers}:
        problems, _ = files.check_files(config, peer_id)
        return [*diagnostics, *(_from_problem("problem", problem) for problem in problems)]
    for peer in _local_peers(config, peer_id):
        diagnostics += _check_files(config, peer)
        diagnostics += _check_disk(config, peer)
    diagnostics += _check_other_peers(config, peer_id)
    return diagnostics


def _local_peers(config: ClusterConfig, peer_id: str | None) -> list[PeerConfig]:
    if peer_id is not None:
        return [config.peer(peer_id)]
    return [peer for peer in config.peers if peer.raft.is_loopback]


def _from_problem(level: Severity, problem: ConfigProblem) -> Diagnostic:
    location = f"{problem.file}:{problem.line}" if problem.line else problem.file
    return Diagnostic(level, f"{location} {problem.key}".rstrip(), problem.message, problem.fix)


def _check_python() -> Diagnostic:
    version = ".".join(str(part) for part in sys.version_info[:3])
    if sys.version_info < MIN_PYTHON:
        return Diagnostic("problem", "Python", f"{version}, expected 3.11 or newer", "install a newer Python")
    return Diagnostic("ok", "Python", version)


def _check_pysyncobj() -> Diagnostic:
    try:
        pysyncobj_adapter.audited_code()
    except pysyncobj_adapter.UnauditedEngineError as error:
        detail, _, fix = str(error).partition("; ")
        return Diagnostic("problem", "pysyncobj", detail, fix)
    return Diagnostic("ok", "pysyncobj", "0.3.17, checksum matches the audited release")


def _check_open_files(config: ClusterConfig) -> Diagnostic:
    limit, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    needed = max(file_budget(config, peer.id).required(config.limits.connections) for peer in config.peers)
    detail = f"the limit is {limit:,}; {config.limits.connections:,} connections and the peer's files need {needed:,}"
    if limit != resource.RLIM_INFINITY and limit < needed:
        ceiling = "any number" if hard_limit == resource.RLIM_INFINITY else f"up to {hard_limit:,}"
        fix = f"ulimit -n {needed} ({ceiling} allowed here), or lower `limits.connections`"
        return Diagnostic("warning", "open-file limit", detail, fix)
    return Diagnostic("ok", "open-file limit", detail)


def _check_module(config: ClusterConfig, name: str) -> Diagnostic:
    """Check that a handler module's top-level package exists.

    Submodules are not checked, because locating one imports its package and so runs user code.
    """
    directory = str(Path(config.source.file).parent)
    package = name.partition(".")[0]
    sys.path.insert(0, directory)
    try:
        found = importlib.util.find_spec(package) is not None
    except (ImportError, ValueError):
        found = False
    finally:
        sys.path.remove(directory)
    if found:
        return Diagnostic("ok", f"module {name}", f"found {package}")
    fix = f"install it, or put it into {directory}"
    return Diagnostic("problem", f"module {name}", f"cannot find module {package!r}", fix)


def _check_plugins(config: ClusterConfig) -> Iterator[Diagnostic]:
    """Load and resolve the plugins in the same way as a starting peer."""
    try:
        found = {kind.group: plugins.load(kind) for kind in plugins.KINDS}
    except plugins.PluginError as error:
        yield Diagnostic("problem", "plugins", str(error), "fix or uninstall the plugin, which prevents startup")
        return
    for group, installed in found.items():
        if installed:
            yield Diagnostic("ok", f"plugins {group}", ", ".join(installed))
    resolvers: tuple[tuple[plugins.PluginKind, Callable[[ClusterConfig, Mapping[str, Any]], object]], ...] = (
        (plugins.STRATEGIES, resolve_placement),
        (plugins.POLICIES, resolve_policy),
        (plugins.RECOVERIES, resolve_recoveries),
        (plugins.STORAGES, resolve_storage),
    )
    for kind, resolve in resolvers:
        try:
            resolve(config, found[kind.group])
        except ConfigError as error:
            yield from (_from_problem("problem", problem) for problem in error.problems)


def _check_files(config: ClusterConfig, peer: PeerConfig) -> Iterator[Diagnostic]:
    problems, warnings = files.check_files(config, peer.id)
    yield from (_from_problem("problem", problem) for problem in problems)
    yield from (_from_problem("warning", warning) for warning in warnings)
    if not problems:
        detail = "certificate, key, tokens and data directory" if config.tls else "data directory"
        yield Diagnostic("ok", f"files of peer {peer.id}", f"{detail} can be used")
    mode = peer.data.stat().st_mode & 0o777 if os.path.isdir(peer.data) else 0
    if mode & 0o022:
        fix = f"chmod 700 {peer.data}"
        yield Diagnostic("warning", f"data directory {peer.data}", f"writable by other users (mode {mode:04o})", fix)


def _check_disk(config: ClusterConfig, peer: PeerConfig) -> Iterator[Diagnostic]:
    directory = _nearest_existing(peer.data)
    free = shutil.disk_usage(directory).free
    minimum = config.limits.free_disk_bytes
    subject = f"free space for {peer.data}"
    detail = f"{_format_size(free)} free; new tasks are rejected below {_format_size(minimum)}"
    if free < minimum:
        yield Diagnostic("problem", subject, detail, "free up disk space, or lower `limits.free_disk_bytes`")
    elif free < 10 * minimum:
        yield Diagnostic("warning", subject, detail, "free up disk space")
    else:
        yield Diagnostic("ok", subject, detail)
    yield _check_flush_latency(peer, directory)


def _check_flush_latency(peer: PeerConfig, directory: Path) -> Diagnostic:
    subject = f"flush latency of {peer.data}"
    try:
        latency = measure_flush_latency(directory)
    except OSError as failure:
        return Diagnostic(
            "problem",
            subject,
            f"cannot write in {directory}: {failure.strerror}",
            "make the directory writable for this user",
        )
    detail = f"p50 {latency.p50_ms:.2f} ms, p99 {latency.p99_ms:.2f} ms over {latency.flushes} flushes"
    if latency.p50_ms > SLOW_FLUSH_MS:
        fix = "use a local SSD, because every write waits for a flush"
        return Diagnostic("warning", subject, f"{detail}; expected a p50 under {SLOW_FLUSH_MS:g} ms", fix)
    return Diagnostic("ok", subject, detail)


def _check_other_peers(config: ClusterConfig, peer_id: str | None) -> Iterator[Diagnostic]:
    others = [peer for peer in config.peers if peer.id != peer_id]
    credentials = reachability.load_credentials(config, peer_id)
    probes = [(probe, peer) for peer in others for probe in (_check_raft_port, _check_http_port)]
    if not probes:
        return
    with ThreadPoolExecutor(max_workers=8) as pool:
        yield from pool.map(lambda job: job[0](config, job[1], credentials), probes)


def _check_raft_port(config: ClusterConfig, peer: PeerConfig, credentials: reachability.ProbeCredentials) -> Diagnostic:
    subject = f"peer {peer.id}, Raft at {peer.raft}"
    try:
        detail = reachability.probe_raft(config, peer, credentials)
    except reachability.ProbeError as failure:
        return Diagnostic("warning", subject, str(failure), failure.fix)
    return Diagnostic("ok", subject, detail)


def _check_http_port(config: ClusterConfig, peer: PeerConfig, credentials: reachability.ProbeCredentials) -> Diagnostic:
    subject = f"peer {peer.id}, HTTP at {peer.http}"
    try:
        clock = reachability.probe_clock(config, peer, credentials)
    except reachability.ProbeError as failure:
        return Diagnostic("warning", subject, str(failure), failure.fix)
    if clock is None:
        return Diagnostic(
            "warning",
            subject,
            "the peer's clock cannot be checked, because the response has no timestamp",
            "check that the address belongs to a peer of this cluster",
        )
    max_skew_ms = config.timeouts.max_skew_s * 1000
    min_skew_ms = max(0.0, abs(clock.ahead_ms) - clock.uncertainty_ms)
    detail = f"reachable; clock offset {clock.ahead_ms:+.0f} ms (+/- {clock.uncertainty_ms:.0f} ms)"
    if min_skew_ms > max_skew_ms:
        fix = "synchronize both clocks with NTP"
        return Diagnostic("problem", subject, f"{detail}; expected at most {max_skew_ms:g} ms", fix)
    if min_skew_ms > max_skew_ms / 2:
        return Diagnostic(
            "warning",
            subject,
            f"{detail}; a peer cannot be the leader if its clock is off by more than {max_skew_ms:g} ms",
            "synchronize both clocks with NTP",
        )
    return Diagnostic("ok", subject, detail)


def _nearest_existing(directory: Path) -> Path:
    """Return the directory or its nearest existing ancestor."""
    return next(path for path in (directory, *directory.parents) if os.path.exists(path))


def _format_size(count: int) -> str:
    for unit, size in (("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)):
        if count >= size:
            return f"{count / size:.1f} {unit}"
    return f"{count} bytes"

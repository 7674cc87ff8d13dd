"""Is this machine, and what can be seen of the cluster from it, fit to run a peer?

Law: looks, and leaves nothing behind; every finding says what was measured, against what, and what to do. What
forbids a start is a problem, what will hurt later a warning. Nothing here is needed for running.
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
from quorate.node.settings import resolve_placement, resolve_policy, resolve_recoveries
from quorate.node.system import plugins

SLOW_FLUSH_MS = 5.0
"""Every acknowledged write waits for at least one flush; a good disk takes a tenth of this."""
MIN_PYTHON = (3, 11)
SPARE_FILES = 256
"""Open files of a peer besides its connections: log segments, history, modules."""

Severity = Literal["ok", "warning", "problem"]


class Diagnostic(msgspec.Struct, frozen=True):
    level: Severity
    what: str
    """The thing looked at, e.g. `flush latency of data/a`."""
    detail: str
    fix: str = ""
    """Empty when there is nothing to do."""


def diagnose(path: Path | str, peer_id: str | None = None) -> list[Diagnostic]:
    """A cluster file and everything behind it; a file that cannot be used gives its problems as findings."""
    try:
        config = load(path)
    except ConfigError as bad:
        return [_from_problem("problem", problem) for problem in bad.problems]
    shape = f"{len(config.peers)} peers, cluster {config.cluster!r}"
    return [Diagnostic("ok", "cluster file", shape), *check(config, peer_id)]


def check(config: ClusterConfig, peer_id: str | None = None) -> list[Diagnostic]:
    """Findings for one peer of this machine, or for all peers whose addresses are of this machine alone."""
    findings = [_from_problem("warning", warning) for warning in config.warnings]
    findings += [_check_python(), _check_pysyncobj(), _check_open_files(config)]
    findings += [_check_module(config, name) for name in config.modules]
    findings += _check_plugins(config)
    if peer_id is not None and peer_id not in {peer.id for peer in config.peers}:
        problems, _ = files.check_files(config, peer_id)
        return [*findings, *(_from_problem("problem", problem) for problem in problems)]
    for peer in _local_peers(config, peer_id):
        findings += _check_files(config, peer)
        findings += _check_disk(config, peer)
    findings += _check_other_peers(config, peer_id)
    return findings


def _local_peers(config: ClusterConfig, peer_id: str | None) -> list[PeerConfig]:
    if peer_id is not None:
        return [config.peer(peer_id)]
    return [peer for peer in config.peers if peer.raft.is_loopback]


def _from_problem(level: Severity, problem: ConfigProblem) -> Diagnostic:
    place = f"{problem.file}:{problem.line}" if problem.line else problem.file
    return Diagnostic(level, f"{place} {problem.key}".rstrip(), problem.message, problem.fix)


def _check_python() -> Diagnostic:
    version = ".".join(str(part) for part in sys.version_info[:3])
    if sys.version_info < MIN_PYTHON:
        return Diagnostic("problem", "Python", f"{version}, expected 3.11 or newer", "install a newer Python")
    return Diagnostic("ok", "Python", version)


def _check_pysyncobj() -> Diagnostic:
    try:
        pysyncobj_adapter.audited_code()
    except pysyncobj_adapter.UnauditedEngineError as unaudited:
        what, _, fix = str(unaudited).partition("; ")
        return Diagnostic("problem", "pysyncobj", what, fix)
    return Diagnostic("ok", "pysyncobj", "0.3.17, byte for byte the one that was audited")


def _check_open_files(config: ClusterConfig) -> Diagnostic:
    limit, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    needed = 2 * config.limits.connections + SPARE_FILES
    detail = f"{limit:,}; two ports of {config.limits.connections:,} connections need {needed:,}"
    if limit != resource.RLIM_INFINITY and limit < needed:
        most_told = "any number" if most == resource.RLIM_INFINITY else f"up to {most:,}"
        fix = f"ulimit -n {needed} ({most_told} allowed here), or lower `limits.connections`"
        return Diagnostic("warning", "open-file limit", detail, fix)
    return Diagnostic("ok", "open-file limit", detail)


def _check_module(config: ClusterConfig, name: str) -> Diagnostic:
    """Only the outermost package is looked for: finding more would run its code."""
    folder = str(Path(config.source.file).parent)
    outermost = name.partition(".")[0]
    sys.path.insert(0, folder)
    try:
        found = importlib.util.find_spec(outermost) is not None
    except (ImportError, ValueError):
        found = False
    finally:
        sys.path.remove(folder)
    if found:
        return Diagnostic("ok", f"module {name}", f"{outermost} is there")
    fix = f"install it, or put it into {folder}"
    return Diagnostic("problem", f"module {name}", f"no module {outermost!r} on this machine", fix)


def _check_plugins(config: ClusterConfig) -> Iterator[Diagnostic]:
    """Loaded, as a starting peer would load them: finding out costs no less."""
    try:
        found = {kind.group: plugins.load(kind) for kind in plugins.KINDS}
    except plugins.PluginError as bad:
        yield Diagnostic("problem", "plug-ins", str(bad), "mend or uninstall it; no peer starts here with it")
        return
    for group, own in found.items():
        if own:
            yield Diagnostic("ok", f"plug-ins {group}", ", ".join(own))
    named: tuple[tuple[plugins.PluginKind, Callable[[ClusterConfig, Mapping[str, Any]], object]], ...] = (
        (plugins.STRATEGIES, resolve_placement),
        (plugins.POLICIES, resolve_policy),
        (plugins.RECOVERIES, resolve_recoveries),
        (plugins.STORAGES, resolve_storage),
    )
    for kind, look_up in named:
        try:
            look_up(config, found[kind.group])
        except ConfigError as unknown:
            yield from (_from_problem("problem", problem) for problem in unknown.problems)


def _check_files(config: ClusterConfig, peer: PeerConfig) -> Iterator[Diagnostic]:
    problems, warnings = files.check_files(config, peer.id)
    yield from (_from_problem("problem", problem) for problem in problems)
    yield from (_from_problem("warning", warning) for warning in warnings)
    if not problems:
        told = "certificate, key, tokens and data folder" if config.tls else "data folder"
        yield Diagnostic("ok", f"files of peer {peer.id}", f"{told} can be used")
    mode = peer.data.stat().st_mode & 0o777 if os.path.isdir(peer.data) else 0
    if mode & 0o022:
        fix = f"chmod 700 {peer.data}"
        yield Diagnostic("warning", f"data folder {peer.data}", f"mode {mode:04o}: others may change the log", fix)


def _check_disk(config: ClusterConfig, peer: PeerConfig) -> Iterator[Diagnostic]:
    folder = _nearest_existing(peer.data)
    free = shutil.disk_usage(folder).free
    floor = config.limits.free_disk_bytes
    what = f"free space for {peer.data}"
    detail = f"{_format_size(free)}; below {_format_size(floor)} new tasks are refused"
    if free < floor:
        yield Diagnostic("problem", what, detail, "free some, or lower `limits.free_disk_bytes`")
    elif free < 10 * floor:
        yield Diagnostic("warning", what, detail, "free some")
    else:
        yield Diagnostic("ok", what, detail)
    yield _check_flush_latency(peer, folder)


def _check_flush_latency(peer: PeerConfig, folder: Path) -> Diagnostic:
    what = f"flush latency of {peer.data}"
    try:
        latency = measure_flush_latency(folder)
    except OSError as failure:
        return Diagnostic("problem", what, f"cannot write in {folder}: {failure.strerror}", "give this user the folder")
    detail = f"p50 {latency.p50_ms:.2f} ms, p99 {latency.p99_ms:.2f} ms over {latency.flushes} flushes"
    if latency.p50_ms > SLOW_FLUSH_MS:
        fix = "every acknowledged write waits for this: use a local SSD"
        return Diagnostic("warning", what, f"{detail}; expected a p50 under {SLOW_FLUSH_MS:g} ms", fix)
    return Diagnostic("ok", what, detail)


def _check_other_peers(config: ClusterConfig, peer_id: str | None) -> Iterator[Diagnostic]:
    others = [peer for peer in config.peers if peer.id != peer_id]
    trust = reachability.load_credentials(config, peer_id)
    looks = [(look, peer) for peer in others for look in (_check_raft_port, _check_http_port)]
    if not looks:
        return
    with ThreadPoolExecutor(max_workers=8) as pool:
        yield from pool.map(lambda each: each[0](config, each[1], trust), looks)


def _check_raft_port(config: ClusterConfig, peer: PeerConfig, trust: reachability.ProbeCredentials) -> Diagnostic:
    what = f"peer {peer.id}, Raft at {peer.raft}"
    try:
        told = reachability.probe_raft(config, peer, trust)
    except reachability.ProbeError as failure:
        return Diagnostic("warning", what, str(failure), failure.fix)
    return Diagnostic("ok", what, told)


def _check_http_port(config: ClusterConfig, peer: PeerConfig, trust: reachability.ProbeCredentials) -> Diagnostic:
    what = f"peer {peer.id}, HTTP at {peer.http}"
    try:
        clock = reachability.probe_clock(config, peer, trust)
    except reachability.ProbeError as failure:
        return Diagnostic("warning", what, str(failure), failure.fix)
    if clock is None:
        return Diagnostic(
            "warning", what, "answers, but does not tell its time", "check that it is a peer of this cluster"
        )
    most_ms = config.timeouts.max_skew_s * 1000
    least_skew_ms = max(0.0, abs(clock.ahead_ms) - clock.uncertainty_ms)
    detail = f"reachable; its clock is {clock.ahead_ms:+.0f} ms from ours, give or take {clock.uncertainty_ms:.0f} ms"
    if least_skew_ms > most_ms:
        fix = "set both clocks by NTP (e.g. chrony)"
        return Diagnostic("problem", what, f"{detail}; expected at most {most_ms:g} ms", fix)
    if least_skew_ms > most_ms / 2:
        return Diagnostic(
            "warning", what, f"{detail}; at {most_ms:g} ms it may no longer lead", "set both clocks by NTP"
        )
    return Diagnostic("ok", what, detail)


def _nearest_existing(folder: Path) -> Path:
    """The folder, or the nearest one above it that is there: it will be made on the same disk."""
    return next(path for path in (folder, *folder.parents) if os.path.exists(path))


def _format_size(count: int) -> str:
    for unit, size in (("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)):
        if count >= size:
            return f"{count / size:.1f} {unit}"
    return f"{count} bytes"

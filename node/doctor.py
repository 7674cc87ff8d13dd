"""The checks behind `quorate doctor`: configuration, host, disk, connectivity and shards.

A check fails if its condition prevents startup or correct operation, and warns if it may cause trouble later. Each
diagnostic gives the measured value, the threshold and a fix. The checks leave no files behind.

The disk probe makes the same system calls as the WAL (append, then fdatasync) and is bounded in count and time.

Invariant: a check that could not be run is reported as skipped, with the reason. It is never omitted or reported as ok.
"""

import os
import shutil
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Literal

import msgspec

from quorate.api import cluster as cluster_api
from quorate.api import shards as shards_api
from quorate.consensus.raft.core import pysyncobj_adapter
from quorate.node import reachability
from quorate.node.config import ClusterConfig, ConfigError, ConfigProblem, PeerConfig, files, load
from quorate.node.config.files import is_superseded
from quorate.node.disk.backend import resolve_storage
from quorate.node.handlers.import_probe import probe_imports
from quorate.node.settings import file_budget, resolve_placement, resolve_policy, resolve_recoveries
from quorate.node.system import plugins
from quorate.platforms import flush_file

WRITE_BYTES = 4096
MAX_FLUSHES = 200
MAX_DURATION_S = 2.0
MIN_FLUSHES = 5


class FlushLatency(msgspec.Struct, frozen=True):
    p50_ms: float
    p99_ms: float
    flushes: int


def measure_flush_latency(directory: Path) -> FlushLatency:
    """Measure fsync latency with a temporary file. Raises OSError if the directory is not writable."""
    block = os.urandom(WRITE_BYTES)
    samples_ms: list[float] = []
    started = time.perf_counter()
    with tempfile.TemporaryFile(dir=directory, buffering=0) as stream:
        # Preallocate like the WAL does, so that a flush does not have to update the file size.
        stream.write(bytes(WRITE_BYTES * MAX_FLUSHES))
        stream.seek(0)
        flush_file(stream.fileno())
        while len(samples_ms) < MAX_FLUSHES:
            start = time.perf_counter()
            if start - started > MAX_DURATION_S and len(samples_ms) >= MIN_FLUSHES:
                break
            stream.write(block)
            flush_file(stream.fileno(), data_only=True)
            samples_ms.append((time.perf_counter() - start) * 1000)
    samples_ms.sort()
    return FlushLatency(
        p50_ms=samples_ms[len(samples_ms) // 2],
        p99_ms=samples_ms[min(len(samples_ms) - 1, len(samples_ms) * 99 // 100)],
        flushes=len(samples_ms),
    )


SLOW_FLUSH_MS = 5.0
"""Warning threshold for median fsync latency. Every write waits for an fsync, and a good disk is ten times faster."""
MAX_PROBES = 32
MAX_CONFLICTS = 5

Severity = Literal["ok", "warning", "failed", "skipped"]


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
        skipped = Diagnostic("skipped", "all other checks", "the cluster file is invalid", "fix the cluster file")
        return [*(_from_problem("failed", problem) for problem in error.problems), skipped]
    summary = f"{len(config.peers)} peers, cluster {config.cluster!r}"
    summary += f", {len(config.shards)} shards" if config.shards else ""
    return [Diagnostic("ok", "cluster file", summary), *check(config, peer_id)]


def check(config: ClusterConfig, peer_id: str | None = None) -> list[Diagnostic]:
    """Run all checks for one peer or, by default, for all peers whose address belongs to this host."""
    diagnostics = [_from_problem("warning", warning) for warning in config.warnings]
    diagnostics += [_check_pysyncobj(), _check_open_files(config)]
    diagnostics += _check_modules(config)
    diagnostics += _check_plugins(config)
    if peer_id is not None and peer_id not in {peer.id for peer in config.peers}:
        problems, _ = files.check_files(config, peer_id)
        skipped = Diagnostic("skipped", "files, disk and other peers", "the peer is unknown", "correct --peer")
        return [*diagnostics, *(_from_problem("failed", problem) for problem in problems), skipped]
    for peer in config.peers if peer_id is None else [config.peer(peer_id)]:
        if peer_id is None and not reachability.is_local(peer.raft):
            reason = f"{peer.raft.host} is not an address of this host"
            fix = f"run this command with `--peer {peer.id}` on the host of that peer"
            diagnostics.append(Diagnostic("skipped", f"files and disk of peer {peer.id}", reason, fix))
        else:
            diagnostics += _check_files(config, peer)
            diagnostics += _check_disk(config, peer)
    diagnostics += _check_other_peers(config, peer_id)
    return diagnostics


def _from_problem(level: Severity, problem: ConfigProblem) -> Diagnostic:
    location = f"{problem.file}:{problem.line}" if problem.line else problem.file
    return Diagnostic(level, f"{location} {problem.key}".rstrip(), problem.message, problem.fix)


def _check_pysyncobj() -> Diagnostic:
    try:
        pysyncobj_adapter.audited_code()
    except pysyncobj_adapter.UnauditedEngineError as error:
        detail, _, fix = str(error).partition("; ")
        return Diagnostic("failed", "pysyncobj", detail, fix)
    return Diagnostic("ok", "pysyncobj", "0.3.17, checksum matches the audited release")


def _check_open_files(config: ClusterConfig) -> Diagnostic:
    import resource

    limit, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    needed = max(file_budget(config, peer.id).required(config.limits.connections) for peer in config.peers)
    detail = f"the limit is {limit:,}; {config.limits.connections:,} connections and the peer's files need {needed:,}"
    if limit != resource.RLIM_INFINITY and limit < needed:
        ceiling = "any number" if hard_limit == resource.RLIM_INFINITY else f"up to {hard_limit:,}"
        fix = f"ulimit -n {needed} ({ceiling} allowed here), or lower `limits.connections`"
        return Diagnostic("warning", "open-file limit", detail, fix)
    return Diagnostic("ok", "open-file limit", detail)


def _check_modules(config: ClusterConfig) -> Iterator[Diagnostic]:
    if not config.modules:
        return
    directory = Path(config.source.file).parent
    errors, exit_code = probe_imports(config.modules, directory)
    for position, name in enumerate(config.modules):
        subject = f"module {name}"
        if position > len(errors):
            earlier = config.modules[len(errors)]
            yield Diagnostic("skipped", subject, f"the import of {earlier} did not finish", f"fix {earlier} first")
        elif position == len(errors):
            outcome = "timed out" if exit_code is None else f"ended the process with exit code {exit_code}"
            yield Diagnostic("failed", subject, f"the import {outcome}", "check the code that runs on import")
        elif errors[position]:
            yield Diagnostic(
                "failed", subject, errors[position], f"fix the module, install it or put it in {directory}"
            )
        else:
            yield Diagnostic("ok", subject, "imported")


def _check_plugins(config: ClusterConfig) -> Iterator[Diagnostic]:
    """Load and resolve the plugins in the same way as a starting peer."""
    try:
        found = {kind.group: plugins.load(kind) for kind in plugins.KINDS}
    except plugins.PluginError as error:
        yield Diagnostic("failed", "plugins", str(error), "fix or uninstall the plugin, which prevents startup")
        yield Diagnostic("skipped", "configured plugins", "a plugin cannot be loaded", "fix that plugin first")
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
            yield from (_from_problem("failed", problem) for problem in error.problems)


def _check_files(config: ClusterConfig, peer: PeerConfig) -> Iterator[Diagnostic]:
    problems, warnings = files.check_files(config, peer.id)
    yield from (_from_problem("failed", problem) for problem in problems)
    yield from (_from_problem("warning", warning) for warning in warnings)
    if not problems:
        checked = {"data directory": True, "certificate and key": config.tls, "token file": config.tokens}
        detail = ", ".join(name for name, configured in checked.items() if configured)
        yield Diagnostic("ok", f"files of peer {peer.id}", f"usable: {detail}")
        if is_superseded(peer.data, config.group_name(peer.id), peer.id):
            fix = "move the directory aside, so that the peer joins the new cluster; see docs/operations/recovery.md"
            yield Diagnostic("failed", f"cluster of peer {peer.id}", "superseded by a recovery or a restore", fix)
    mode = peer.data.stat().st_mode & 0o777 if os.path.isdir(peer.data) else 0
    if mode & 0o022:
        fix = f"chmod 700 {peer.data}"
        yield Diagnostic("warning", f"data directory {peer.data}", f"writable by other users (mode {mode:04o})", fix)


def _check_disk(config: ClusterConfig, peer: PeerConfig) -> Iterator[Diagnostic]:
    directory = _nearest_existing(peer.data)
    yield _check_free_space(config, peer, directory)
    yield _check_flush_latency(peer, directory)


def _check_free_space(config: ClusterConfig, peer: PeerConfig, directory: Path) -> Diagnostic:
    minimum = config.limits.free_disk_bytes
    subject = f"free space for {peer.data}"
    try:
        free = shutil.disk_usage(directory).free
    except OSError as failure:
        return Diagnostic(
            "skipped", subject, f"cannot examine {directory}: {failure.strerror}", "check its permissions"
        )
    detail = f"{_format_size(free)} free; new tasks are rejected below {_format_size(minimum)}"
    if free < minimum:
        return Diagnostic("failed", subject, detail, "free up disk space, or lower `limits.free_disk_bytes`")
    if free < 10 * minimum:
        return Diagnostic("warning", subject, detail, "free up disk space")
    return Diagnostic("ok", subject, detail)


def _check_flush_latency(peer: PeerConfig, directory: Path) -> Diagnostic:
    subject = f"flush latency of {peer.data}"
    try:
        latency = measure_flush_latency(directory)
    except OSError as failure:
        return Diagnostic(
            "failed",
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

    # Shards use only each other's HTTP ports, so a firewall may block the Raft ports of other shards.
    own = [peer_id] if peer_id is not None else [peer.id for peer in config.peers if reachability.is_local(peer.raft)]
    own_shards = {config.shard_of(peer) for peer in own or [peer.id for peer in config.peers]}
    readiness: dict[str, Severity] = {}

    def check_peer(peer: PeerConfig) -> list[Diagnostic]:
        raft = [_check_raft_port(config, peer, credentials)] if config.shard_of(peer.id) in own_shards else []
        ready, clock = _check_http_port(config, peer, credentials)
        readiness[peer.id] = ready.level
        responds = ready.level in ("ok", "warning")
        return [*raft, ready, clock, *(_check_shards(config, peer, credentials, responds) if config.shards else ())]

    with ThreadPoolExecutor(max_workers=MAX_PROBES) as pool:
        for diagnostics in pool.map(check_peer, others):
            yield from diagnostics
    for shard in config.shards:
        if levels := [readiness[peer.id] for peer in config.peers_in(shard) if peer.id != peer_id]:
            yield _check_group(shard, levels)


def _check_group(shard: str, readiness: Sequence[Severity]) -> Diagnostic:
    """Check a shard's quorum, given the readiness of its peers. A peer is ready only while its shard has a quorum."""
    subject, detail = f"shard {shard}", f"{readiness.count('ok')} of the {len(readiness)} checked peers are ready"
    if "ok" in readiness:
        return Diagnostic("ok", subject, f"has a quorum; {detail}")
    return Diagnostic("skipped" if "skipped" in readiness else "failed", subject, detail, "see the checks of its peers")


def _check_shards(
    config: ClusterConfig, peer: PeerConfig, credentials: reachability.ProbeCredentials, responds: bool
) -> Iterator[Diagnostic]:
    """Check a running peer's shard map, and its connections to the other shards."""
    for subject, run in (("shard map", _compare_map), ("links to other shards", _find_unreachable_shards)):
        label = f"peer {peer.id}, {subject}"
        if not responds:
            yield Diagnostic("skipped", label, "the peer did not respond", "fix the peer's HTTP check first")
            continue
        try:
            yield Diagnostic("ok", label, run(config, peer, credentials))
        except reachability.ProbeError as error:
            yield _from_probe_error(label, error)


def _compare_map(config: ClusterConfig, peer: PeerConfig, credentials: reachability.ProbeCredentials) -> str:
    # The map hides conflicts from a caller with restricted access. Such a caller cannot read the ownership records.
    reachability.fetch(config, peer, credentials, shards_api.OWNERSHIP)
    info = reachability.fetch(config, peer, credentials, shards_api.MAP)
    expected, actual = config.shard_map, info.to_map()
    fix = "use the same cluster file on all peers, and restart them; see docs/operations/sharding.md"
    if expected is None or actual is None:
        raise reachability.ProbeError("the peer runs without shards", fix)
    namespaces = sorted({*expected.namespaces, *actual.namespaces})
    compared = [
        ("the peer's shard is", info.shard, config.shard_of(peer.id)),
        ("the default shard is", actual.default, expected.default),
        ("the shards are", sorted(actual.names), sorted(expected.names)),
        *[(f"namespace {name!r} is in shard", actual.shard_of(name), expected.shard_of(name)) for name in namespaces],
    ]
    conflicts = [
        f"{what} {found!r}, but this file says {wanted!r}" for what, found, wanted in compared if found != wanted
    ]
    if info.problems:
        fix = "resolve the problem that the peer reports; see docs/operations/sharding.md"
    if conflicts := [*info.problems, *conflicts]:
        raise reachability.ProbeError("; ".join(conflicts[:MAX_CONFLICTS]), fix)
    return "matches this file and the recorded owners"


def _find_unreachable_shards(
    config: ClusterConfig, peer: PeerConfig, credentials: reachability.ProbeCredentials
) -> str:
    reachability.fetch(config, peer, credentials, shards_api.OWNERSHIP)  # A restricted caller sees only some shards.
    status = reachability.fetch(config, peer, credentials, cluster_api.STATUS)
    reached = {shard.name for shard in status.shards if shard.state != "unreachable"}
    if missing := [shard for shard in config.shards if shard not in reached]:
        fix = "start the peers of those shards, or check the firewall and the cluster file of this peer"
        raise reachability.ProbeError(f"the peer cannot reach {', '.join(missing)}", fix)
    return "the peer reaches every shard"


def _from_probe_error(subject: str, error: reachability.ProbeError) -> Diagnostic:
    level: Severity = "skipped" if isinstance(error, reachability.ProbeSkippedError) else "failed"
    return Diagnostic(level, subject, str(error), error.fix)


def _check_raft_port(config: ClusterConfig, peer: PeerConfig, credentials: reachability.ProbeCredentials) -> Diagnostic:
    subject = f"peer {peer.id}, Raft at {peer.raft}"
    try:
        return Diagnostic("ok", subject, reachability.probe_raft(config, peer, credentials))
    except reachability.ProbeError as error:
        return _from_probe_error(subject, error)


def _check_http_port(
    config: ClusterConfig, peer: PeerConfig, credentials: reachability.ProbeCredentials
) -> tuple[Diagnostic, Diagnostic]:
    """Check the peer's readiness and its clock."""
    subject, clock_subject = f"peer {peer.id}, HTTP at {peer.http}", f"peer {peer.id}, clock"
    no_clock = Diagnostic("skipped", clock_subject, "the peer did not respond", "fix the peer's HTTP check first")
    try:
        response = reachability.probe_http(config, peer, credentials)
    except reachability.ProbeError as error:
        return _from_probe_error(subject, error), no_clock
    clock = _check_clock(config, clock_subject, response.clock) if response.peer == peer.id else no_clock
    return _check_readiness(peer, subject, response), clock


def _check_readiness(peer: PeerConfig, subject: str, response: reachability.HttpProbe) -> Diagnostic:
    if response.status in (401, 403, 429):
        detail = f"the server refused to answer /readyz (status {response.status})"
        return Diagnostic("skipped", subject, detail, "allow this host to request /readyz, or retry later")
    if response.peer != peer.id:
        server = f"peer {response.peer!r}" if response.peer else "not a Quorate peer"
        return Diagnostic("failed", subject, f"the server at this address is {server}", "correct the `http` address")
    if response.status == 200:
        return Diagnostic("ok", subject, "ready")
    reasons = "; ".join(response.failed_checks) or f"status {response.status}"
    level: Severity = "failed" if response.is_superseded else "warning"
    return Diagnostic(level, subject, f"not ready: {reasons}", "see that peer's log")


def _check_clock(config: ClusterConfig, subject: str, clock: reachability.ClockOffset | None) -> Diagnostic:
    if clock is None:
        return Diagnostic("skipped", subject, "the response has no Date header", "compare the clocks by other means")
    max_skew_ms = config.timeouts.max_skew_s * 1000
    min_skew_ms = max(0.0, abs(clock.ahead_ms) - clock.uncertainty_ms)
    detail = f"clock offset {clock.ahead_ms:+.0f} ms (+/- {clock.uncertainty_ms:.0f} ms)"
    if min_skew_ms > max_skew_ms:
        fix = "synchronize both clocks with NTP"
        return Diagnostic("failed", subject, f"{detail}; expected at most {max_skew_ms:g} ms", fix)
    if min_skew_ms > max_skew_ms / 2:
        return Diagnostic(
            "warning",
            subject,
            f"{detail}; a peer cannot be the leader if its clock is off by more than {max_skew_ms:g} ms",
            "synchronize both clocks with NTP",
        )
    if abs(clock.ahead_ms) + clock.uncertainty_ms > max_skew_ms:
        detail = f"{detail}; the measurement is too imprecise to confirm the limit of {max_skew_ms:g} ms"
        return Diagnostic("skipped", subject, detail, "compare the clocks by other means")
    return Diagnostic("ok", subject, detail)


def _nearest_existing(directory: Path) -> Path:
    """Return the directory or its nearest existing ancestor."""
    return next(path for path in (directory, *directory.parents) if os.path.exists(path))


def _format_size(count: int) -> str:
    for unit, size in (("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)):
        if count >= size:
            return f"{count / size:.1f} {unit}"
    return f"{count} bytes"

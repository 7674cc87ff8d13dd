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
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import chain
from pathlib import Path
from typing import ParamSpec

import msgspec

from quorate.api import cluster as cluster_api
from quorate.api import shards as shards_api
from quorate.consensus.raft.core import pysyncobj_adapter
from quorate.node.admin.reachability import HttpProbe, ProbeError, Prober, Severity, is_local
from quorate.node.config import ClusterConfig, ConfigError, PeerConfig, files
from quorate.node.config.lone_peer import load_file_or_directory
from quorate.node.config.source import ConfigProblem
from quorate.node.handlers.import_probe import probe_imports
from quorate.node.settings import file_budget, load_plugins
from quorate.node.system.fork_safety import FORK_ADVICE, FORK_PROBLEM
from quorate.node.system.plugins import PluginError
from quorate.platforms import flush_file

P = ParamSpec("P")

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
    return FlushLatency(samples_ms[len(samples_ms) // 2], samples_ms[len(samples_ms) * 99 // 100], len(samples_ms))


SLOW_FLUSH_MS = 5.0
"""Warning threshold for median fsync latency. Every write waits for an fsync, and a good disk is ten times faster."""
MAX_PROBES = 32
MAX_CONFLICTS = 5


class Diagnostic(msgspec.Struct, frozen=True):
    level: Severity
    subject: str
    """The subject of the check, such as `flush latency of data/a`."""
    detail: str
    fix: str = ""
    """The suggested action. Empty if the check passed."""


CLUSTER_WARNINGS = {
    "voters_missing": Diagnostic(
        "warning",
        "voters",
        "the cluster tolerates no failure, because peers in the cluster file are not voters",
        "add them with `quorate member add`; see `quorate docs operations/growing`",
    ),
    "no_suitable_peer": Diagnostic(
        "warning",
        "queued tasks",
        "no live peer can run some tasks, for example because their handler was renamed",
        "run `quorate task list --state ready --state-reason no_suitable_peer`, and then `quorate task why ID`; "
        "see `quorate docs operations/stalled-tasks`",
    ),
}
"""The diagnostics for the warnings of `/readyz`, by kind. Its other warnings concern retention."""


def diagnose(path: Path | str, peer_id: str | None = None) -> list[Diagnostic]:
    """Run all checks for a cluster file or the data directory of a lone peer. Errors are returned as diagnostics."""
    try:
        config = load_file_or_directory(Path(path))
    except ConfigError as error:
        skipped = Diagnostic("skipped", "all other checks", "the cluster file is invalid", "fix the cluster file")
        return [*_report("failed", error.problems), skipped]
    summary = "a lone peer" if config.is_lone else f"{len(config.peers)} peers"
    summary += f", cluster {config.cluster!r}"
    summary += f", {len(config.shards)} shards" if config.shards else ""
    return [Diagnostic("ok", "cluster file", summary), *check(config, peer_id)]


def check(config: ClusterConfig, peer_id: str | None = None) -> list[Diagnostic]:
    """Run all checks for one peer or, by default, for all peers whose address belongs to this host."""
    diagnostics = [*_report("warning", config.warnings), _check_pysyncobj()]
    diagnostics.append(_run("open-file limit", _check_open_files, config))
    diagnostics.append(_run("access to the API", _check_access, config))
    diagnostics += [*_check_modules(config), *_check_plugins(config)]
    if peer_id is not None and peer_id not in {peer.id for peer in config.peers}:
        skipped = Diagnostic("skipped", "files, disk and other peers", "the peer is unknown", "correct --peer")
        return [*diagnostics, *_report("failed", files.check_files(config, peer_id)[0]), skipped]
    local = [config.peer(peer_id)] if peer_id else [peer for peer in config.peers if is_local(peer.raft)]
    for peer in config.peers:
        if peer in local:
            diagnostics += _check_files(config, peer)
        elif peer_id is None and peer.raft is not None:
            reason = f"{peer.raft.host} is not an address of this host"
            fix = f"run this command with `--peer {peer.id}` on the host of that peer"
            diagnostics.append(Diagnostic("skipped", f"files and disk of peer {peer.id}", reason, fix))
    return [*diagnostics, *_check_other_peers(config, peer_id, local)]


def _run(subject: str, run_check: Callable[P, str], *args: P.args, **kwargs: P.kwargs) -> Diagnostic:
    """Run a check, which returns a description if it passes and otherwise raises ProbeError."""
    try:
        return Diagnostic("ok", subject, run_check(*args, **kwargs))
    except ProbeError as error:
        return Diagnostic(error.level, subject, str(error), error.fix)


def _report(level: Severity, problems: Iterable[ConfigProblem]) -> list[Diagnostic]:
    return [Diagnostic(level, f"{each.location} {each.key}".rstrip(), each.message, each.fix) for each in problems]


def _check_pysyncobj() -> Diagnostic:
    try:
        pysyncobj_adapter.audited_code()
    except pysyncobj_adapter.UnauditedEngineError as error:
        return Diagnostic("failed", "pysyncobj", *str(error).split("; ", 1))
    return Diagnostic("ok", "pysyncobj", "0.3.17, checksum matches the audited release")


def _check_open_files(config: ClusterConfig) -> str:
    import resource

    limit, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    needed = max(file_budget(config, peer.id).required(config.limits.connections) for peer in config.peers)
    detail = f"the limit is {limit:,}; {config.limits.connections:,} connections and the peer's files need {needed:,}"
    if limit != resource.RLIM_INFINITY and limit < needed:
        ceiling = "any number" if hard_limit == resource.RLIM_INFINITY else f"up to {hard_limit:,}"
        fix = f"ulimit -n {needed} ({ceiling} allowed here), or lower `limits.connections`"
        raise ProbeError(detail, fix, "warning")
    return detail


def _check_access(config: ClusterConfig) -> str:
    ports = ", ".join(str(peer.bind_address(peer.http)) for peer in config.peers if peer.http)
    if not ports:
        return "there is no TCP port, and file permissions protect the socket"
    if not config.http_requires_auth:
        raise ProbeError(
            f"the API at {ports} is open: any local user, and any URL that an application fetches for its users, can "
            "read all tasks and the backup",
            "add a `tokens` or `tls` section" + (", or remove `http` to use only a socket" if config.is_lone else ""),
            "warning",
        )
    return "a TCP port requires a token or a client certificate"


def _check_modules(config: ClusterConfig) -> Iterator[Diagnostic]:
    if not config.modules:
        return
    directory = Path(config.source.file).absolute().parent
    errors, exit_code, unloaded, fork_obstacles = probe_imports(config.modules, directory)
    for position, name in enumerate(config.modules):
        subject = f"module {name}"
        if position > len(errors):
            earlier = config.modules[len(errors)]
            yield Diagnostic("skipped", subject, f"the import of {earlier} did not finish", f"fix {earlier} first")
        elif position == len(errors):
            outcome = "timed out" if exit_code is None else f"ended the process with exit code {exit_code}"
            yield Diagnostic("failed", subject, f"the import {outcome}", "check the code that runs on import")
        elif errors[position]:
            fix = f"fix the module, install it or put it in {directory}"
            yield Diagnostic("failed", subject, errors[position], fix)
        else:
            yield Diagnostic("ok", subject, "imported")
    for name in unloaded:
        detail = "declares tasks that no peer serves, because no listed module imports it"
        yield Diagnostic("warning", f"module {name}", detail, "import it from a listed module, or add it to `modules`")
    if any(config.workers_of(peer.id).start_method == "fork" for peer in config.peers):
        for origin, obstacles in fork_obstacles.items():
            cause = " and ".join(obstacles) + (f" (in {origin})" if origin else "")
            yield Diagnostic("warning", "forked workers", FORK_PROBLEM.format(cause), FORK_ADVICE)


def _check_plugins(config: ClusterConfig) -> list[Diagnostic]:
    try:
        installed = load_plugins(config)
    except PluginError as error:
        failed = Diagnostic("failed", "plugins", str(error), "fix or uninstall the plugin, which prevents startup")
        return [failed, Diagnostic("skipped", "configured plugins", "a plugin cannot be loaded", "fix it first")]
    except ConfigError as error:
        return _report("failed", error.problems)
    return [Diagnostic("ok", f"plugins {kind.group}", ", ".join(names)) for kind, names in installed.items() if names]


def _check_files(config: ClusterConfig, peer: PeerConfig) -> Iterator[Diagnostic]:
    problems, warnings = files.check_files(config, peer.id)
    yield from _report("failed", problems) + _report("warning", warnings)
    if not problems:
        checked = {"data directory": True, "certificate and key": config.tls, "token file": config.tokens}
        detail = ", ".join(name for name, configured in checked.items() if configured)
        yield Diagnostic("ok", f"files of peer {peer.id}", f"usable: {detail}")
        if (identity := files.read_disk_identity(config, peer.id)) and identity.lineage.superseded_by is not None:
            fix = "move the directory aside, so that the peer joins the new cluster; "
            fix += "see `quorate docs operations/recovery`"
            yield Diagnostic("failed", f"cluster of peer {peer.id}", "superseded by a recovery or a restore", fix)
    mode = peer.data.stat().st_mode & 0o777 if os.path.isdir(peer.data) else 0
    if mode & 0o022:
        fix = f"chmod 700 {peer.data}"
        yield Diagnostic("warning", f"data directory {peer.data}", f"writable by other users (mode {mode:04o})", fix)
    directory = files.find_existing_ancestor(peer.data)
    yield _run(f"free space for {peer.data}", _check_free_space, directory, config.limits.free_disk_bytes)
    yield _run(f"flush latency of {peer.data}", _check_flush_latency, directory)


def _check_free_space(directory: Path, minimum: int) -> str:
    try:
        free = shutil.disk_usage(directory).free
    except OSError as error:
        raise ProbeError(f"cannot examine {directory}: {error.strerror}", "check its permissions", "skipped") from error
    detail = f"{_format_size(free)} free; new tasks are rejected below {_format_size(minimum)}"
    if free < minimum:
        raise ProbeError(detail, "free up disk space, or lower `limits.free_disk_bytes`")
    if free < 10 * minimum:
        raise ProbeError(detail, "free up disk space", "warning")
    return detail


def _check_flush_latency(directory: Path) -> str:
    try:
        latency = measure_flush_latency(directory)
    except OSError as error:
        raise ProbeError(f"cannot write in {directory}: {error.strerror}", "make it writable for this user") from error
    detail = f"p50 {latency.p50_ms:.2f} ms, p99 {latency.p99_ms:.2f} ms over {latency.flushes} flushes"
    if latency.p50_ms > SLOW_FLUSH_MS:
        fix = "use a local SSD, because every write waits for a flush"
        raise ProbeError(f"{detail}; expected a p50 under {SLOW_FLUSH_MS:g} ms", fix, "warning")
    return detail


def _check_other_peers(config: ClusterConfig, peer_id: str | None, local: list[PeerConfig]) -> Iterator[Diagnostic]:
    prober = Prober(config, peer_id)
    # Shards use only each other's HTTP ports, so a firewall may block the Raft ports of other shards.
    own_shards = {config.shard_of(peer.id) for peer in local or config.peers}
    readiness: dict[str, list[Severity]] = {shard: [] for shard in config.shards}

    def check_peer(peer: PeerConfig) -> list[Diagnostic]:
        shard = config.shard_of(peer.id)
        name = f"peer {peer.id}"
        responses = list[HttpProbe]()
        has_raft_port = peer.raft is not None and shard in own_shards
        raft = [_run(f"{name}, Raft at {peer.raft}", prober.probe_raft, peer)] if has_raft_port else []
        ready = _run(f"{name}, HTTP at {peer.api_address}", _check_readiness, prober, peer, responses.append)
        follow_ups = {
            "clock": lambda: _check_clock(responses[0], config.timeouts.max_skew_s * 1000),
            "retention": lambda: _check_retention(responses[0]),
        }
        if config.is_lone:
            del follow_ups["clock"]  # There is no other clock to agree with.
        if shard:
            readiness[shard].append(ready.level)
            follow_ups["shard map"] = partial(_compare_map, prober, peer)
            follow_ups["links to other shards"] = partial(_find_unreachable_shards, prober, peer)
        checked = [_run(f"{name}, {what}", run if responses else _skip) for what, run in follow_ups.items()]
        return [*raft, ready, *checked, *chain.from_iterable(_report_warnings(name, each) for each in responses)]

    with ThreadPoolExecutor(max_workers=MAX_PROBES) as pool:
        yield from chain.from_iterable(pool.map(check_peer, [peer for peer in config.peers if peer.id != peer_id]))
    yield from (_run(f"shard {shard}", _check_quorum, levels) for shard, levels in readiness.items() if levels)


def _skip() -> str:
    raise ProbeError("the peer did not respond", "fix the peer's HTTP check first", "skipped")


def _check_quorum(readiness: list[Severity]) -> str:
    """Check a shard's quorum, given the readiness of its peers. A peer is ready only while its shard has a quorum."""
    detail = f"{readiness.count('ok')} of the {len(readiness)} checked peers are ready"
    if "ok" not in readiness:
        raise ProbeError(detail, "see the checks of its peers", "skipped" if "skipped" in readiness else "failed")
    return f"has a quorum; {detail}"


def _compare_map(prober: Prober, peer: PeerConfig) -> str:
    # The map hides conflicts from a caller with restricted access. Such a caller cannot read the ownership records.
    prober.fetch(peer, shards_api.OWNERSHIP)
    info = prober.fetch(peer, shards_api.MAP)
    expected = prober.config.shard_map
    actual = info.to_map()
    fix = "use the same cluster file on all peers, and restart them; see `quorate docs operations/sharding`"
    if expected is None or actual is None:
        raise ProbeError("the peer runs without shards", fix)
    namespaces = sorted({*expected.namespaces, *actual.namespaces})
    compared = [
        ("the peer's shard is", info.shard, prober.config.shard_of(peer.id)),
        ("the default shard is", actual.default, expected.default),
        ("the shards are", sorted(actual.names), sorted(expected.names)),
        *[(f"namespace {name!r} is in shard", actual.shard_of(name), expected.shard_of(name)) for name in namespaces],
    ]
    differences = [f"{what} {got!r}, but this file says {wanted!r}" for what, got, wanted in compared if got != wanted]
    if info.problems:
        fix = "resolve the problem that the peer reports; see `quorate docs operations/sharding`"
    if conflicts := [*info.problems, *differences]:
        raise ProbeError("; ".join(conflicts[:MAX_CONFLICTS]), fix)
    return "matches this file and the recorded owners"


def _find_unreachable_shards(prober: Prober, peer: PeerConfig) -> str:
    prober.fetch(peer, shards_api.OWNERSHIP)  # A restricted caller sees only some shards.
    reached = {shard.name for shard in prober.fetch(peer, cluster_api.STATUS).shards if shard.state != "unreachable"}
    if missing := [shard for shard in prober.config.shards if shard not in reached]:
        fix = "start the peers of those shards, or check the firewall and the cluster file of this peer"
        raise ProbeError(f"the peer cannot reach {', '.join(missing)}", fix)
    return "the peer reaches every shard"


def _check_readiness(prober: Prober, peer: PeerConfig, on_response: Callable[[HttpProbe], None]) -> str:
    """Check that a peer is ready. `on_response` receives the response if it comes from that peer."""
    response = prober.probe_http(peer)
    if response.peer == peer.id:
        on_response(response)
    if response.status in (401, 403, 429):
        detail = f"the server refused to answer /readyz (status {response.status})"
        raise ProbeError(detail, "allow this host to request /readyz, or retry later", "skipped")
    if response.peer != peer.id:
        server = f"peer {response.peer!r}" if response.peer else "not a Quorate peer"
        raise ProbeError(f"the server at this address is {server}", "correct the `http` address")
    if response.status != 200:
        detail = "not ready: " + ("; ".join(response.failed_checks) or f"status {response.status}")
        raise ProbeError(detail, "see that peer's log", "failed" if response.is_superseded else "warning")
    return "ready"


def _check_retention(response: HttpProbe) -> str:
    if titles := [title for kind, title in response.warnings if kind not in CLUSTER_WARNINGS]:
        fix = "run `quorate status` to see the namespaces and limits; see `quorate docs operations/monitoring`"
        raise ProbeError("; ".join(titles).lower(), fix, "warning")
    return "the history has room, and has lost nothing recently"


def _report_warnings(name: str, response: HttpProbe) -> Iterator[Diagnostic]:
    for kind, _ in response.warnings:
        if warning := CLUSTER_WARNINGS.get(kind):
            yield msgspec.structs.replace(warning, subject=f"{name}, {warning.subject}")


def _check_clock(response: HttpProbe, max_skew_ms: float) -> str:
    if response.ahead_ms is None:
        raise ProbeError("the response has no Date header", "compare the clocks by other means", "skipped")
    min_skew_ms = abs(response.ahead_ms) - response.uncertainty_ms
    limit = f"{max_skew_ms:g} ms"
    detail = f"clock offset {response.ahead_ms:+.0f} ms (+/- {response.uncertainty_ms:.0f} ms)"
    if min_skew_ms > max_skew_ms:
        raise ProbeError(f"{detail}; expected at most {limit}", "synchronize both clocks with NTP")
    if min_skew_ms > max_skew_ms / 2:
        detail += f"; a peer cannot be the leader if its clock is off by more than {limit}"
        raise ProbeError(detail, "synchronize both clocks with NTP", "warning")
    if abs(response.ahead_ms) + response.uncertainty_ms > max_skew_ms:
        detail += f"; the measurement is too imprecise to confirm the limit of {limit}"
        raise ProbeError(detail, "compare the clocks by other means", "skipped")
    return detail


def _format_size(count: int) -> str:
    for unit, size in (("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)):
        if count >= size:
            return f"{count / size:.1f} {unit}"
    return f"{count} bytes"

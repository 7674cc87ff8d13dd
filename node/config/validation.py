"""Cross-field validation of a cluster file.

The checks are pure functions of the configuration. An error prevents startup. A warning is logged at every start.
"""

import os
import re
from collections.abc import Callable, Iterator
from pathlib import Path

from quorate.consensus.protocol.commands.cluster import MAX_LABELS
from quorate.consensus.protocol.members import MAX_VOTERS
from quorate.node.config.model import Address, ClusterConfig
from quorate.node.config.source import ConfigProblem
from quorate.scheduling.model.islands import InvalidPartitionRuleError, check_queue_rule
from quorate.scheduling.model.shards import MAX_ASSIGNED_NAMESPACES, MAX_SHARDS, derive_tag
from quorate.scheduling.placement.resources import MAX_RESOURCES, InvalidAmountError, parse_amount

ConfigCheck = Callable[[ClusterConfig], Iterator[ConfigProblem]]


def check_config(config: ClusterConfig) -> tuple[list[ConfigProblem], list[ConfigProblem]]:
    """Return the errors and the warnings for a configuration."""
    problems = [problem for check in _ERROR_CHECKS for problem in check(config)]
    warnings = [warning for check in _WARNING_CHECKS for warning in check(config)]
    return problems, warnings


def _check_peer_count(config: ClusterConfig) -> Iterator[ConfigProblem]:
    for key, count in _group_sizes(config):
        if not 1 <= count <= MAX_VOTERS:
            fix = "list three or five peers" + (" with this name in their `shard` key" if key != "peers" else "")
            yield config.source.problem(key, f"got {count} peers, expected 1 to {MAX_VOTERS}", fix)


def _check_shard_names(config: ClusterConfig) -> Iterator[ConfigProblem]:
    problem, known = config.source.problem, ", ".join(config.shards) or "none"
    if config.shards and config.default_shard is None:
        yield problem("shards", "`default_shard` is missing", f"add `default_shard` with one of: {known}")
    references = [("default_shard", config.default_shard)]
    references += [(f"peers[{index}].shard", peer.shard) for index, peer in enumerate(config.peers)]
    for key, name in references:
        if name is not None and name not in config.shards:
            yield problem(key, f"unknown shard {name!r} (listed shards: {known})", "add it under `shards`")
    if len(config.shards) > MAX_SHARDS:
        yield problem("shards", f"got {len(config.shards)} shards, expected at most {MAX_SHARDS}", "use fewer shards")
    tags: dict[str, str] = {}
    for name in config.shards:
        if (other := tags.setdefault(derive_tag(name), name)) != name:
            message = f"the shards {other!r} and {name!r} would have the same tag in their task IDs"
            yield problem(f"shards.{name}", message, "choose another name for the new shard")


def _check_shard_namespaces(config: ClusterConfig) -> Iterator[ConfigProblem]:
    seen: dict[str, str] = {}
    for name, shard in config.shards.items():
        for index, namespace in enumerate(shard.namespaces):
            key = f"shards.{name}.namespaces[{index}]"
            yield from _check_duplicate(config, seen, namespace, key, "namespace", "assign it to one shard only")
    if len(seen) > MAX_ASSIGNED_NAMESPACES:
        message = f"got {len(seen):,} namespaces, expected at most {MAX_ASSIGNED_NAMESPACES:,}"
        yield config.source.problem("shards", message, "leave some namespaces to the default shard")


def _check_unique_ids(config: ClusterConfig) -> Iterator[ConfigProblem]:
    seen: dict[str, str] = {}
    for index, peer in enumerate(config.peers):
        key = f"peers[{index}].id"
        yield from _check_duplicate(config, seen, peer.id, key, "id", "give each peer a unique ID")


def _check_unique_addresses(config: ClusterConfig) -> Iterator[ConfigProblem]:
    seen: dict[str, str] = {}
    for key, address in _addresses(config):
        location = f"{'loopback' if address.is_loopback else address.host.lower()}:{address.port}"
        yield from _check_duplicate(
            config, seen, location, key, "address and port", "use a unique port for each raft and http address"
        )


def _check_unique_directories(config: ClusterConfig) -> Iterator[ConfigProblem]:
    """Check that peers on the same host use different data directories."""
    seen: dict[str, str] = {}
    for index, peer in enumerate(config.peers):
        host = "loopback" if peer.raft.is_loopback else peer.raft.host.lower()
        location = f"{host} {_canonical_path(peer.data)}"
        key = f"peers[{index}].data"
        yield from _check_duplicate(config, seen, location, key, "data directory", "give each peer its own directory")


def _check_duplicate(
    config: ClusterConfig, seen: dict[str, str], value: str, key: str, label: str, fix: str
) -> Iterator[ConfigProblem]:
    first = seen.setdefault(value, key)
    if first != key:
        line = config.source.line_of(first)
        location = f"line {line}" if line else first
        shown = re.sub("^loopback[ :]", "", value)
        yield config.source.problem(key, f"{label} {shown} is already used in {location}", fix)


def _check_routable_addresses(config: ClusterConfig) -> Iterator[ConfigProblem]:
    for key, address in _addresses(config):
        if address.host in ("0.0.0.0", "::"):
            message = f"other peers cannot connect to the wildcard address {address}"
            yield config.source.problem(
                key, message, "use the host's name or IP address here, and set `bind` to listen on all interfaces"
            )


def _check_worker_bounds(config: ClusterConfig) -> Iterator[ConfigProblem]:
    pools = [("workers", config.workers)]
    pools += [(f"peers[{n}].workers", peer.workers) for n, peer in enumerate(config.peers) if peer.workers is not None]
    for key, pool in pools:
        if pool.max is not None and pool.min > pool.max:
            message = f"min ({pool.min}) is greater than max ({pool.max})"
            yield config.source.problem(f"{key}.max", message, f"raise `max` to at least {pool.min} or lower `min`")


def _check_resources_and_labels(config: ClusterConfig) -> Iterator[ConfigProblem]:
    for index, peer in enumerate(config.peers):
        key = f"peers[{index}].resources"
        if len(peer.resources) > MAX_RESOURCES - 2:
            message = f"got {len(peer.resources)} resources, expected at most {MAX_RESOURCES - 2}"
            yield config.source.problem(key, message, "remove unused resources")
        for name, amount in peer.resources.items():
            try:
                parse_amount(name, amount)
            except InvalidAmountError as error:
                yield config.source.problem(
                    f"{key}.{name}", str(error), "write a number such as 4 or 1.5, or a memory size such as 16GiB"
                )
        if len(peer.labels) > MAX_LABELS:
            message = f"got {len(peer.labels)} labels, expected at most {MAX_LABELS}"
            yield config.source.problem(f"peers[{index}].labels", message, "remove unused labels")


def _check_weights(config: ClusterConfig) -> Iterator[ConfigProblem]:
    weights = config.placement.weights
    if not (weights.capability or weights.performance or weights.availability):
        yield config.source.problem(
            "placement.weights",
            "all placement weights are 0, so peers cannot be ranked",
            "set a positive weight or remove the section",
        )


def _check_limits(config: ClusterConfig) -> Iterator[ConfigProblem]:
    limits = config.limits
    if limits.request_tasks > limits.live_tasks:
        message = (
            f"one request could exceed the limit on unfinished tasks: got {limits.request_tasks:,}, expected "
            f"at most live_tasks ({limits.live_tasks:,})"
        )
        yield config.source.problem("limits.request_tasks", message, "raise `live_tasks` or lower this limit")
    if limits.connections_per_address > limits.connections:
        message = (
            "the per-address connection limit exceeds the total limit: got "
            f"{limits.connections_per_address:,}, expected at most connections ({limits.connections:,})"
        )
        yield config.source.problem(
            "limits.connections_per_address", message, "raise `connections` or lower this limit"
        )


def _check_timeouts(config: ClusterConfig) -> Iterator[ConfigProblem]:
    timeouts = config.timeouts
    if timeouts.election_min_ms <= 3 * timeouts.heartbeat_ms:
        message = (
            f"the minimum election timeout is too short: got {timeouts.election_min_ms}, expected more than "
            f"three heartbeats ({3 * timeouts.heartbeat_ms})"
        )
        fix = "raise it or lower `heartbeat_ms`; otherwise one late heartbeat starts an election"
        yield config.source.problem("timeouts.election_min_ms", message, fix)
    if timeouts.election_max_ms <= timeouts.election_min_ms:
        message = (
            f"the maximum election timeout is too short: got {timeouts.election_max_ms}, expected more than "
            f"election_min_ms ({timeouts.election_min_ms})"
        )
        fix = f"raise it to {2 * timeouts.election_min_ms} to avoid split votes"
        yield config.source.problem("timeouts.election_max_ms", message, fix)
    if timeouts.session_ttl_s <= 2 * timeouts.session_renew_s:
        message = (
            f"the session TTL is too short: got {timeouts.session_ttl_s:g}, expected more than twice "
            f"session_renew_s ({2 * timeouts.session_renew_s:g})"
        )
        fix = "raise it or lower `session_renew_s`; otherwise one lost renewal ends the session"
        yield config.source.problem("timeouts.session_ttl_s", message, fix)


def _check_tls_required(config: ClusterConfig) -> Iterator[ConfigProblem]:
    """Require TLS for non-loopback addresses. TLS in turn enables HTTP authentication."""
    if config.insecure or config.tls is not None:
        return
    binds = [(f"peers[{n}].bind", peer.bind_address(peer.raft)) for n, peer in enumerate(config.peers) if peer.bind]
    for key, address in (*_addresses(config), *binds):
        if not address.is_loopback:
            fix = (
                "add a `tls` section as in cluster.example.yaml and run `quorate certs create FILE`, or "
                "set `insecure: true` on a fully trusted network"
            )
            yield config.source.problem(key, f"cannot use the non-loopback address {address} without `tls`", fix)


def _check_queue_policies(config: ClusterConfig) -> Iterator[ConfigProblem]:
    for queue, rule in config.queues.items():
        try:
            check_queue_rule(rule)
        except InvalidPartitionRuleError as error:
            yield config.source.problem(f"queues.{queue}.{error.field}", str(error), "see docs/guide/islands.md")


def _warn_even_voters(config: ClusterConfig) -> Iterator[ConfigProblem]:
    for key, count in _group_sizes(config):
        if count and count % 2 == 0:
            message = f"{count} peers tolerate no more failures than {count - 1}"
            yield config.source.problem(key, message, f"list {count - 1} or {count + 1} peers")


def _warn_single_peer(config: ClusterConfig) -> Iterator[ConfigProblem]:
    for key, count in _group_sizes(config):
        if count == 1:
            yield config.source.problem(key, "a single peer provides no fault tolerance", "list three peers")


def _warn_short_session_ttl(config: ClusterConfig) -> Iterator[ConfigProblem]:
    timeouts = config.timeouts
    minimum_s = timeouts.session_renew_s + 2 * timeouts.election_max_ms / 1000
    if timeouts.session_ttl_s <= minimum_s:
        message = f"with a TTL of {timeouts.session_ttl_s:g} s, a peer's session may expire during a leader election"
        fix = f"raise it above {minimum_s:g} s (one renewal and two elections) so that healthy peers keep their tasks"
        yield config.source.problem("timeouts.session_ttl_s", message, fix)


def _warn_narrow_election_range(config: ClusterConfig) -> Iterator[ConfigProblem]:
    timeouts = config.timeouts
    if timeouts.election_min_ms < timeouts.election_max_ms < 1.5 * timeouts.election_min_ms:
        message = f"{timeouts.election_max_ms} is too close to election_min_ms ({timeouts.election_min_ms})"
        fix = f"raise it to {2 * timeouts.election_min_ms} to avoid split votes"
        yield config.source.problem("timeouts.election_max_ms", message, fix)


def _warn_insecure(config: ClusterConfig) -> Iterator[ConfigProblem]:
    if config.insecure:
        message = "any host that can reach a peer has full access and can run handlers"
        yield config.source.problem("insecure", message, "set up `tls` and remove the line")


def _warn_shell_enabled(config: ClusterConfig) -> Iterator[ConfigProblem]:
    if config.builtin_shell:
        message = "any principal that can submit tasks may run any command as the peer's user"
        yield config.source.problem("builtin_shell", message, "remove the line unless this is intended")


def _warn_drills_enabled(config: ClusterConfig) -> Iterator[ConfigProblem]:
    if config.drills.allowed:
        message = "`quorate netsim live --cluster` may freeze peers of this cluster"
        yield config.source.problem(
            "drills.allowed", message, "remove the line when you have finished fault-injection testing"
        )


def _check_leader_regions(config: ClusterConfig) -> Iterator[ConfigProblem]:
    known = sorted({peer.region for peer in config.peers if peer.region})
    for region in config.leader.regions:
        if region not in known:
            message = f"no peer is in region {region!r} (known regions: {', '.join(known) or 'none'})"
            yield config.source.problem("leader.regions", message, "use the `region` of a listed peer")


_ERROR_CHECKS: tuple[ConfigCheck, ...] = (
    _check_queue_policies,
    _check_peer_count,
    _check_shard_names,
    _check_shard_namespaces,
    _check_unique_ids,
    _check_unique_addresses,
    _check_unique_directories,
    _check_routable_addresses,
    _check_worker_bounds,
    _check_resources_and_labels,
    _check_weights,
    _check_leader_regions,
    _check_limits,
    _check_timeouts,
    _check_tls_required,
)
_WARNING_CHECKS: tuple[ConfigCheck, ...] = (
    _warn_even_voters,
    _warn_single_peer,
    _warn_short_session_ttl,
    _warn_narrow_election_range,
    _warn_insecure,
    _warn_shell_enabled,
    _warn_drills_enabled,
)


def _group_sizes(config: ClusterConfig) -> list[tuple[str, int]]:
    """Return the key that defines each Raft group, and the number of its peers."""
    if not config.shards:
        return [("peers", len(config.peers))]
    if config.default_shard not in config.shards:
        return []  # The shard of some peers is unknown, which another check reports.
    return [(f"shards.{name}", len(config.peers_in(name))) for name in config.shards]


def _addresses(config: ClusterConfig) -> Iterator[tuple[str, Address]]:
    for index, peer in enumerate(config.peers):
        yield f"peers[{index}].raft", peer.raft
        yield f"peers[{index}].http", peer.http


def _canonical_path(path: Path) -> str:
    """Resolve `..` and symlinks so that equivalent paths compare equal."""
    return os.path.realpath(path)

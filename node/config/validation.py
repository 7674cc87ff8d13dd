"""Cross-field validation of a cluster file.

The checks are pure functions of the configuration. An error prevents startup. A warning is logged at every start.
"""

import os
import re
from collections.abc import Iterator, Mapping, Sized
from itertools import chain

from msgspec.structs import asdict, astuple

from quorate.consensus.protocol.commands.cluster import MAX_LABELS
from quorate.consensus.protocol.members import MAX_VOTERS
from quorate.node.config.model import Address, ClusterConfig
from quorate.node.config.source import ConfigProblem, Finding
from quorate.scheduling.model.islands import check_partition_rule
from quorate.scheduling.model.options import InvalidOptionError
from quorate.scheduling.model.shards import MAX_ASSIGNED_NAMESPACES, MAX_SHARDS, derive_tag
from quorate.scheduling.placement.resources import MAX_RESOURCES, parse_amount

ELECTION_MIN_FIX = "raise it or lower `heartbeat_ms`; otherwise one late heartbeat starts an election"
SESSION_TTL_FIX = "raise it or lower `session_renew_s`; otherwise one lost renewal ends the session"
TLS_REQUIRED_FIX = (
    "add a `tls` section as in `quorate docs operations/deployment` and run `quorate certs create FILE`, or "
    "set `insecure: true` on a fully trusted network"
)
LONE_TLS_REQUIRED_FIX = (
    "listen on 127.0.0.1 behind a reverse proxy with TLS, or set `insecure: true` (`--set insecure=true`) on a fully "
    "trusted network, such as that of a container"
)


def check_config(config: ClusterConfig) -> tuple[list[ConfigProblem], list[ConfigProblem]]:
    """Return the errors and the warnings for a configuration."""
    errors = chain(_check_peers(config), _check_shards(config), _check_addresses(config), _check_scheduling(config))
    return config.source.locate([*errors, *_check_limits(config)]), config.source.locate(_find_risks(config))


def _check_peers(config: ClusterConfig) -> Iterator[Finding]:
    for key, count in _group_sizes(config):
        if not 1 <= count <= MAX_VOTERS:
            fix = "list three or five peers" + (" with this name in their `shard` key" if key != "peers" else "")
            yield key, f"got {count} peers, expected 1 to {MAX_VOTERS}", fix
    peers = {f"peers[{index}]": peer for index, peer in enumerate(config.peers)}
    ids = {f"{key}.id": peer.id for key, peer in peers.items()}
    yield from _check_unique(config, ids, "id", "give each peer a unique ID")
    # Only peers on the same host need different directories. `realpath` makes equivalent paths compare equal.
    directories = {f"{key}.data": f"{_host_of(peer.raft)} {os.path.realpath(peer.data)}" for key, peer in peers.items()}
    yield from _check_unique(config, directories, "data directory", "give each peer its own directory")
    sockets = {f"{key}.socket": f"{_host_of(peer.raft)} {peer.socket}" for key, peer in peers.items() if peer.socket}
    yield from _check_unique(config, sockets, "socket", "give each peer its own socket")
    for key, peer in peers.items():
        yield from _check_count(f"{key}.resources", peer.resources, MAX_RESOURCES - 2, "resources")
        yield from _check_count(f"{key}.labels", peer.labels, MAX_LABELS, "labels")
        for name, amount in peer.resources.items():
            try:
                parse_amount(name, amount)
            except InvalidOptionError as error:
                fix = "write a number such as 4 or 1.5, or a memory size such as 16GiB"
                yield f"{key}.resources.{name}", str(error), fix
    for key, pool in {"workers": config.workers, **{f"{key}.workers": peers[key].workers for key in peers}}.items():
        if pool is not None and pool.max is not None and pool.min > pool.max:
            message = f"min ({pool.min}) is greater than max ({pool.max})"
            yield f"{key}.max", message, f"raise `max` to at least {pool.min} or lower `min`"


def _check_shards(config: ClusterConfig) -> Iterator[Finding]:
    known = ", ".join(config.shards) or "none"
    if config.shards and config.default_shard is None:
        yield "shards", "`default_shard` is missing", f"add `default_shard` with one of: {known}"
    references = [(f"peers[{index}].shard", peer.shard) for index, peer in enumerate(config.peers)]
    for key, name in [("default_shard", config.default_shard), *references]:
        if name is not None and name not in config.shards:
            yield key, f"unknown shard {name!r} (listed shards: {known})", "add it under `shards`"
    yield from _check_count("shards", config.shards, MAX_SHARDS, "shards")
    tags: dict[str, str] = {}
    namespaces: dict[str, str] = {}
    for name, shard in config.shards.items():
        if (other := tags.setdefault(derive_tag(name), name)) != name:
            message = f"the shards {other!r} and {name!r} would have the same tag in their task IDs"
            yield f"shards.{name}", message, "choose another name for the new shard"
        namespaces |= {f"shards.{name}.namespaces[{index}]": each for index, each in enumerate(shard.namespaces)}
    yield from _check_unique(config, namespaces, "namespace", "assign it to one shard only")
    fix = "leave some namespaces to the default shard"
    yield from _check_count("shards", set(namespaces.values()), MAX_ASSIGNED_NAMESPACES, "namespaces", fix)


def _check_addresses(config: ClusterConfig) -> Iterator[Finding]:
    addresses: dict[str, Address] = {}
    binds: dict[str, Address] = {}
    for index, peer in enumerate(config.peers):
        for name, address in (("raft", peer.raft), ("http", peer.http)):
            if address is not None:
                addresses[f"peers[{index}].{name}"] = address
            elif config.shards or not config.is_lone:
                fix = f"add `{name}: HOST:PORT`; only a lone peer needs no address"
                yield f"peers[{index}].{name}", "required key is missing", fix
        if peer.bind and (bound := peer.raft or peer.http):
            binds[f"peers[{index}].bind"] = peer.bind_address(bound)
    ports = {key: f"{_host_of(address)}:{address.port}" for key, address in addresses.items()}
    yield from _check_unique(config, ports, "address and port", "use a unique port for each raft and http address")
    for key, address in addresses.items():
        if address.host in ("0.0.0.0", "::"):
            fix = "use the host's name or IP address here, and set `bind` to listen on all interfaces"
            yield key, f"other peers cannot connect to the wildcard address {address}", fix
    # Other hosts can reach a non-loopback address, so it needs TLS, which in turn enables HTTP authentication.
    for key, address in (addresses | binds).items():
        if not address.is_loopback and config.tls is None and not config.insecure:
            fix = LONE_TLS_REQUIRED_FIX if config.is_lone else TLS_REQUIRED_FIX
            yield key, f"cannot use the non-loopback address {address} without `tls`", fix


def _check_scheduling(config: ClusterConfig) -> Iterator[Finding]:
    for queue, rule in config.queues.items():
        try:
            check_partition_rule(rule)
        except InvalidOptionError as error:
            yield f"queues.{queue}.{error.field}", str(error), "see `quorate docs guide/islands`"
    if not any(astuple(config.placement.weights)):
        message = "all placement weights are 0, so peers cannot be ranked"
        yield "placement.weights", message, "set a positive weight or remove the section"
    known = sorted({peer.region for peer in config.peers if peer.region})
    for region in config.leader.regions:
        if region not in known:
            message = f"no peer is in region {region!r} (known regions: {', '.join(known) or 'none'})"
            yield "leader.regions", message, "use the `region` of a listed peer"


def _check_limits(config: ClusterConfig) -> Iterator[Finding]:
    limits = asdict(config.limits)
    timeouts = config.effective_timeouts
    for part, total, harm in (
        ("request_tasks", "live_tasks", "one request could exceed the limit on unfinished tasks"),
        ("connections_per_address", "connections", "the per-address connection limit exceeds the total limit"),
    ):
        if limits[part] > limits[total]:
            message = f"{harm}: got {limits[part]:,}, expected at most {total} ({limits[total]:,})"
            yield f"limits.{part}", message, f"raise `{total}` or lower this limit"
    widen = f"raise it to {2 * timeouts.election_min_ms} to avoid split votes"
    for name, minimum, meaning, fix in (
        ("election_min_ms", 3 * timeouts.heartbeat_ms, "three heartbeats", ELECTION_MIN_FIX),
        ("election_max_ms", timeouts.election_min_ms, "election_min_ms", widen),
        ("session_ttl_s", 2 * timeouts.session_renew_s, "twice session_renew_s", SESSION_TTL_FIX),
    ):
        if (value := getattr(timeouts, name)) <= minimum:
            message = f"the timeout is too short: got {value:g}, expected more than {meaning} ({minimum:g})"
            yield f"timeouts.{name}", message, fix


def _find_risks(config: ClusterConfig) -> Iterator[Finding]:
    for key, count in _group_sizes(config):
        if count == 1 and not config.is_lone:
            alternative = "" if config.shards else ", or remove `raft` to run a lone peer"
            yield key, "a single peer provides no fault tolerance", f"list three peers{alternative}"
        elif count and count % 2 == 0:
            message = f"{count} peers tolerate no more failures than {count - 1}"
            yield key, message, f"list {count - 1} or {count + 1} peers"
    timeouts = config.effective_timeouts
    if timeouts.session_ttl_s <= (minimum_s := timeouts.session_renew_s + 2 * timeouts.election_max_ms / 1000):
        message = f"with a TTL of {timeouts.session_ttl_s:g} s, a peer's session may expire during a leader election"
        fix = f"raise it above {minimum_s:g} s (one renewal and two elections) so that healthy peers keep their tasks"
        yield "timeouts.session_ttl_s", message, fix
    if timeouts.election_min_ms < timeouts.election_max_ms < 1.5 * timeouts.election_min_ms:
        message = f"{timeouts.election_max_ms} is too close to election_min_ms ({timeouts.election_min_ms})"
        yield "timeouts.election_max_ms", message, f"raise it to {2 * timeouts.election_min_ms} to avoid split votes"
    if config.insecure and config.is_lone and config.tokens is not None and config.tls is None:
        message = "the port requires a token, but tokens and tasks cross the network unencrypted"
        yield "insecure", message, "let only this machine or a reverse proxy with TLS reach the port"
    elif config.insecure:
        message = "any host that can reach a peer has full access and can run handlers"
        yield "insecure", message, "set up `tls` and remove the line"
    if config.builtin_shell:
        message = "any principal that can submit tasks may run any command as the peer's user"
        yield "builtin_shell", message, "remove the line unless this is intended"
    if config.drills.allowed:
        message = "`quorate netsim live --cluster` may freeze peers of this cluster"
        yield "drills.allowed", message, "remove the line when you have finished fault-injection testing"


def _check_count(key: str, items: Sized, maximum: int, noun: str, fix: str = "") -> Iterator[Finding]:
    if len(items) > maximum:
        yield key, f"got {len(items):,} {noun}, expected at most {maximum:,}", fix or f"use fewer {noun}"


def _check_unique(config: ClusterConfig, values: Mapping[str, str], label: str, fix: str) -> Iterator[Finding]:
    """Report each key whose value an earlier key already has."""
    seen: dict[str, str] = {}
    for key, value in values.items():
        if (first := seen.setdefault(value, key)) != key:
            location = f"line {line}" if (line := config.source.line_of(first)) else first
            yield key, f"{label} {re.sub('^loopback[ :]', '', value)} is already used in {location}", fix


def _group_sizes(config: ClusterConfig) -> list[tuple[str, int]]:
    """Return the key that defines each Raft group, and the number of its peers."""
    if not config.shards:
        return [("peers", len(config.peers))]
    if config.default_shard not in config.shards:
        return []  # The shard of some peers is unknown, which another check reports.
    return [(f"shards.{name}", len(config.peers_in(name))) for name in config.shards]


def _host_of(address: Address | None) -> str:
    return "loopback" if address is None or address.is_loopback else address.host.lower()

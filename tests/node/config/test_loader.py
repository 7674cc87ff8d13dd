"""The loader reports every error in a cluster file with its line, key and a suggested fix."""

from pathlib import Path

import pytest

from quorate.node.config import ClusterConfig, ConfigError, load
from quorate.node.config.source import MAX_FILE_BYTES, ConfigProblem

VALID = """\
cluster: shop
peers:
  - id: a
    raft: 127.0.0.1:7101
    http: 127.0.0.1:8101
    data: data/a
  - id: b
    raft: 127.0.0.1:7102
    http: 127.0.0.1:8102
    data: data/b
  - id: c
    raft: 127.0.0.1:7103
    http: 127.0.0.1:8103
    data: data/c
"""


def write_config(directory: Path, text: str | bytes) -> Path:
    path = directory / "cluster.yaml"
    path.write_bytes(text.encode() if isinstance(text, str) else text)
    return path


def problems_of(directory: Path, text: str | bytes, peer_id: str | None = None) -> list[ConfigProblem]:
    path = write_config(directory, text)
    before = sorted(directory.rglob("*"))
    with pytest.raises(ConfigError) as raised:
        load(path, peer_id)
    assert sorted(directory.rglob("*")) == before, "validation must not create files"
    for problem in raised.value.problems:
        assert problem.file == str(path)
        assert problem.message
        assert problem.fix
        assert str(problem) in str(raised.value)
    return raised.value.problems


def test_minimal_file_uses_documented_defaults(tmp_path: Path) -> None:
    config = load(write_config(tmp_path, VALID), "b")
    assert config.warnings == ()
    assert config.limits.args_bytes == config.limits.result_bytes == 64 * 1024 * 1024
    assert config.limits.request_bytes == 4 * 1024 * 1024
    assert config.limits.request_tasks == 10_000
    assert config.limits.poison_limit == 5
    assert (config.limits.history_days, config.limits.history_rows) == (7, 1_000_000)
    assert config.timeouts.heartbeat_ms == 100
    assert (config.timeouts.election_min_ms, config.timeouts.election_max_ms) == (600, 1_200)
    assert (config.timeouts.session_ttl_s, config.timeouts.session_renew_s) == (5, 1)
    assert config.timeouts.clock_rate_percent == 5
    assert config.timeouts.attempt_s == 300
    assert config.timeouts.request_s == 10


def test_default_limits_match_state_machine_defaults(tmp_path: Path) -> None:
    from quorate.consensus.protocol.commands import Limits

    assert load(write_config(tmp_path, VALID)).replicated_limits == Limits()


def test_paths_are_relative_to_cluster_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path = write_config(tmp_path, VALID)
    elsewhere = tmp_path / "elsewhere"
    elsewhere.mkdir()
    monkeypatch.chdir(elsewhere)
    assert load(path).peer("a").data == tmp_path / "data/a"
    assert load("../cluster.yaml").peer("a").data.resolve() == tmp_path / "data/a"


def test_peer_can_override_worker_settings(tmp_path: Path) -> None:
    text = VALID + "    workers: {min: 1, max: 3}\nworkers: {max: 7}\n"
    config = load(write_config(tmp_path, text))
    assert config.workers_of("c").max == 3
    assert config.workers_of("a").max == 7
    assert config.workers_of("a").min == 1


def test_words_that_yaml_1_1_treats_as_booleans_are_parsed_as_strings(tmp_path: Path) -> None:
    config = load(write_config(tmp_path, VALID + "    region: no\n"))
    assert config.peer("c").region == "no"


def test_bracketed_ipv6_address_is_accepted(tmp_path: Path) -> None:
    config = load(write_config(tmp_path, VALID.replace("127.0.0.1:7101", "'[::1]:7101'")))
    address = config.peer("a").raft
    assert address is not None
    assert (address.host, str(address), address.is_loopback) == ("::1", "[::1]:7101", True)


@pytest.mark.exhaustive(fast=6)
@pytest.mark.parametrize(
    ("old", "new", "line", "key", "got", "fix"),
    [
        # --- keys and types
        ("cluster: shop", "cluster: shop\nlimts: {}", 2, "limts", "unknown key `limts`", "did you mean `limits`?"),
        ("cluster: shop", "cluster: shop\nxyzzy: 1", 2, "xyzzy", "unknown key `xyzzy`", "valid keys: cluster, peers"),
        ("    data: data/b", "    data: data/b\n    regoin: x", 11, "peers[1].regoin", "unknown key", "`region`"),
        ("cluster: shop", "cluster: shop\nlimits: {args_byte: 9}", 2, "limits.args_byte", "unknown", "`args_bytes`"),
        ("cluster: shop", "cluster: shop\nsource: x", 2, "source", "unknown key `source`", "remove the line"),
        (
            "cluster: shop",
            "cluster: shop\ncluster: mall",
            2,
            "cluster",
            "duplicate key, first defined on line 1",
            "keep",
        ),
        ("cluster: shop\n", "", 1, "cluster", "is missing", "add `cluster: ...`"),
        ("    data: data/b\n", "", 7, "peers[1].data", "is missing", "add `data: ...`"),
        ("cluster: shop", "cluster: Shop", 1, "cluster", "got 'Shop', expected 1 to 31 lowercase", "write 1 to 31"),
        ("cluster: shop", 'cluster: "shop\\n"', 1, "cluster", "got 'shop\\n', expected 1 to 31", "write"),
        ("cluster: shop", "cluster:", 1, "cluster", "got nothing, expected", "write"),
        ("cluster: shop", "cluster: shop\nlimits: 5", 2, "limits", "got 5, expected `key: value`", "`args_bytes`"),
        (
            "cluster: shop",
            "cluster: shop\nlimits: {args_bytes: 1.5e9}",
            2,
            "limits.args_bytes",
            "1500000000.0",
            "bytes",
        ),
        ("cluster: shop", "cluster: shop\nlimits: {poison_limit: 0}", 2, "limits.poison_limit", "got 0", "from 1 to"),
        ("cluster: shop", "cluster: shop\nlimits: {poison_limit: yes}", 2, "limits.poison_limit", "got 'yes'", "whole"),
        ("cluster: shop", "cluster: shop\nlimits: {poison_limit: true}", 2, "limits.poison_limit", "got true", "whole"),
        (
            "cluster: shop",
            "cluster: shop\ntimeouts: {shutdown_s: .nan}",
            2,
            "timeouts.shutdown_s",
            "got '.nan'",
            "seconds",
        ),
        (
            "cluster: shop",
            "cluster: shop\ntimeouts: {shutdown_s: 1.0e999}",
            2,
            "timeouts.shutdown_s",
            "got inf",
            "seconds",
        ),
        (
            "cluster: shop",
            "cluster: shop\ntimeouts: {shutdown_s: -1}",
            2,
            "timeouts.shutdown_s",
            "got -1",
            "more than 0",
        ),
        ("cluster: shop", "cluster: shop\ninsecure: 1", 2, "insecure", "got 1, expected true or false", "true or"),
        ("cluster: shop", "cluster: shop\nmodules: x", 2, "modules", "got 'x', expected a list", "`- item` per line"),
        ("cluster: shop", "cluster: shop\nmodules:\n- ok\n- a b", 4, "modules[1]", "got 'a b'", "shop.handlers"),
        (
            "cluster: shop",
            "cluster: shop\nhttp_allow: ['x.org']",
            2,
            "http_allow[0]",
            "got 'x.org'",
            "a URL with a path",
        ),
        (
            "cluster: shop",
            "cluster: shop\nhttp_allow: ['http://x.org']",
            2,
            "http_allow[0]",
            "'http://x.org'",
            "a path",
        ),
        ("cluster: shop", "cluster: shop\nhttp_allow: ['http://a@b/']", 2, "http_allow[0]", "'http://a@b/'", "a URL"),
        ("    data: data/a", "    data: 7", 6, "peers[0].data", "got 7, expected a path", "write a path"),
        ("    data: data/a", "    data: ~nobody-here/x", 6, "peers[0].data", "expected a path", "write a path"),
        ("    data: data/a", '    data: "x\\0y"', 6, "peers[0].data", "expected a path", "write a path"),
        ("    data: data/a", '    data: "\\ud800"', 6, "peers[0].data", "expected a path", "write a path"),
        ("127.0.0.1:7101", "127.0.0.1", 4, "peers[0].raft", "got '127.0.0.1', expected host:port", "127.0.0.1:7101"),
        ("127.0.0.1:7101", "127.0.0.1:70000", 4, "peers[0].raft", "expected host:port", "a port from 1 to 65535"),
        ("127.0.0.1:7101", "0.0.0.0:7101", 4, "peers[0].raft", "wildcard address", "name or IP address"),
        ("  - id: b", "  - just text\n  - id: b", 7, "peers[1]", "got 'just text'", "`id`, `data`"),
        ("data: data/a", "data: data/a\n    resources: {cpu: -1}", 7, "peers[0].resources.cpu", "'-1'", "write"),
        ("data: data/a", "data: data/a\n    resources: {cpu: 4GiB}", 7, "peers[0].resources.cpu", "'4GiB'", "write"),
        ("data: data/a", "data: data/a\n    resources: {GPU: 1}", 7, "peers[0].resources.GPU", "'GPU'", "a-z"),
        ("data: data/a", "data: data/a\n    resources: [cpu]", 7, "peers[0].resources", "a list", "entry per line"),
        ("data: data/a", "data: data/a\n    labels: {zone: 1}", 7, "peers[0].labels.zone", "got 1", "quoted"),
        ("data: data/a", "data: data/a\n    cost: -1", 7, "peers[0].cost", "got -1", "a number from 0"),
        # --- conflicts between peers
        ("id: b", "id: a", 7, "peers[1].id", "id a is already used in line 3", "a unique ID"),
        ("127.0.0.1:8102", "localhost:7101", 9, "peers[1].http", "port 7101 is already used in line 4", "unique"),
        (
            "    data: data/b",
            "    data: data/b\n    bind: 0.0.0.0",
            11,
            "peers[1].bind",
            "without `tls`",
            "add a `tls`",
        ),
        ("data: data/b", "data: ./data/c/../a", 10, "peers[1].data", "already used in line 6", "its own directory"),
        ("id: b", "id: B", 7, "peers[1].id", "got 'B', expected 1 to 31", "write 1 to 31"),
        # --- cross-field checks
        (
            "cluster: shop",
            "cluster: shop\nworkers: {min: 9, max: 3}",
            2,
            "workers.max",
            "min (9) is greater than max (3)",
            "at least 9",
        ),
        (
            "cluster: shop",
            "cluster: shop\nworkers: {min: 20, max: 16}",
            2,
            "workers.max",
            "min (20) is greater than max (16)",
            "lower `min`",
        ),
        (
            "cluster: shop",
            "cluster: shop\nleader: {regions: [mars]}",
            2,
            "leader.regions",
            "region 'mars'",
            "`region` of",
        ),
        ("cluster: shop", "cluster: shop\nplacement: {strategy: Best}", 2, "placement.strategy", "got 'Best'", "write"),
        (
            "cluster: shop",
            "cluster: shop\nplacement: {weights: {cpu: 1}}",
            2,
            "placement.weights.cpu",
            "unknown key",
            "remove",
        ),
        (
            "cluster: shop",
            "cluster: shop\nplacement: {weights: {capability: 0, performance: 0, availability: 0}}",
            2,
            "placement.weights",
            "all placement weights are 0",
            "remove",
        ),
        (
            "cluster: shop",
            "cluster: shop\nlimits:\n  request_tasks: 100\n  live_tasks: 99",
            3,
            "limits.request_tasks",
            "got 100, expected at most live_tasks (99)",
            "raise `live_tasks`",
        ),
        (
            "cluster: shop",
            "cluster: shop\nlimits: {connections: 50}",
            2,
            "limits.connections_per_address",
            "got 100, expected at most connections (50)",
            "raise `connections`",
        ),
        (
            "cluster: shop",
            "cluster: shop\ntimeouts:\n  election_min_ms: 300",
            3,
            "timeouts.election_min_ms",
            "got 300, expected more than three heartbeats (300)",
            "lower `heartbeat_ms`",
        ),
        (
            "cluster: shop",
            "cluster: shop\ntimeouts:\n  heartbeat_ms: 200",
            2,
            "timeouts.election_min_ms",
            "got 600, expected more than three heartbeats (600)",
            "raise it",
        ),
        (
            "cluster: shop",
            "cluster: shop\ntimeouts:\n  election_max_ms: 600",
            3,
            "timeouts.election_max_ms",
            "got 600, expected more than election_min_ms (600)",
            "raise it to 1200",
        ),
        (
            "cluster: shop",
            "cluster: shop\ntimeouts:\n  session_renew_s: 2.5",
            2,
            "timeouts.session_ttl_s",
            "got 5, expected more than twice session_renew_s (5)",
            "lower `session_renew_s`",
        ),
        # --- non-loopback addresses
        (
            "127.0.0.1:8103",
            "10.0.0.3:8103",
            13,
            "peers[2].http",
            "non-loopback address 10.0.0.3:8103",
            "certs create",
        ),
        (
            "127.0.0.1:7103",
            "node-3:7103",
            12,
            "peers[2].raft",
            "without `tls`",
            "set `insecure: true`",
        ),
        ("cluster: shop", "cluster: shop\ntls: {ca: ca.pem}", 2, "tls.cert", "is missing", "add `cert: ...`"),
        ("cluster: shop", "cluster: shop\ntls:\n  ca: x\n  cert: y", 2, "tls.key", "is missing", "add `key: ...`"),
        # --- YAML
        ("    data: data/b", "    data: !!python/name:os.system x", 10, "peers[1].data", "tag", "remove the tag"),
        ("cluster: shop", "cluster: &x shop\nmodules: [*x]", 2, "modules[0]", "alias", "write the value out"),
        ("cluster: shop", "cluster: shop\n? [1]\n: 2", 2, "", "a list or mapping as a key", "write a plain key"),
        ("cluster: shop", "cluster: 'shop", 15, "", "invalid YAML", "fix the line"),
        ("cluster: shop", "cluster: shop\n\tx: 1", 2, "", "invalid YAML", "indent with spaces"),
    ],
)
def test_config_error_includes_line_number_and_key_and_suggested_fix(
    tmp_path: Path, old: str, new: str, line: int, key: str, got: str, fix: str
) -> None:
    assert old in VALID
    problems = problems_of(tmp_path, VALID.replace(old, new, 1))
    matching = [problem for problem in problems if problem.key == key]
    assert matching, [str(problem) for problem in problems]
    assert matching[0].line == line
    assert got in matching[0].message
    assert fix in matching[0].fix


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("content", "got"),
    [
        (b"", "got an empty file"),
        (b"# nothing but words\n", "got an empty file"),
        (b"- a\n- b\n", "got no mapping at the top"),
        (b"cluster: sh\xffop\n", "got byte 0xff, expected UTF-8 text"),
        (b"a: 1\n---\nb: 2\n", "invalid YAML"),
        (b"a: \x07\n", "invalid YAML"),
        (b"[" * 1_000, "nested too deeply"),
        (b"#" * (MAX_FILE_BYTES + 1), "longer than 1,048,576 bytes"),
    ],
    ids=["empty", "comments", "list", "bytes", "documents", "bell", "deep", "long"],
)
def test_malformed_file_is_rejected(tmp_path: Path, content: bytes, got: str) -> None:
    (problem,) = problems_of(tmp_path, content)
    assert got in problem.message


def test_missing_file_is_reported(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=r"nowhere\.yaml: the file cannot be read: No such file"):
        load(tmp_path / "nowhere.yaml")


def test_unknown_peer_id_error_lists_valid_ids(tmp_path: Path) -> None:
    (problem,) = problems_of(tmp_path, VALID, "z")
    assert (problem.key, problem.line) == ("peers", 2)
    assert "'z'" in problem.message
    assert "use one of a, b, c" in problem.fix


def test_peer_count_is_bounded(tmp_path: Path) -> None:
    more = "".join(
        f"  - {{id: p{n}, raft: '127.0.0.1:{9000 + n}', http: '127.0.0.1:{9100 + n}', data: d{n}}}\n" for n in range(13)
    )
    for text, got in ((VALID + more, "got 16 peers"), ("cluster: shop\npeers: []\n", "got 0 peers")):
        (problem,) = problems_of(tmp_path, text)
        assert problem.key == "peers"
        assert problem.line == 2
        assert got in problem.message


def test_all_errors_are_reported_in_line_order(tmp_path: Path) -> None:
    text = VALID.replace("id: b", "id: B").replace("127.0.0.1:7103", "127.0.0.1:7101").replace("shop", "shop\nfoo: 1")
    text += "timeouts: {election_min_ms: 200}\nlimits: {poison_limit: 0, args_byte: 1}\n"
    problems = problems_of(tmp_path, text)
    assert [(problem.line, problem.key) for problem in problems] == [
        (2, "foo"),
        (8, "peers[1].id"),
        (13, "peers[2].raft"),
        (16, "timeouts.election_min_ms"),
        (17, "limits.poison_limit"),
        (17, "limits.args_byte"),
    ]


def test_invalid_value_causes_no_follow_on_errors(tmp_path: Path) -> None:
    non_loopback = VALID.replace("127.0.0.1:7101", "10.0.0.1:7101") + "tls: {ca: 5, cert: x, key: y}\n"
    assert [problem.key for problem in problems_of(tmp_path, non_loopback)] == ["tls.ca"]
    slow = VALID + "timeouts: {heartbeat_ms: 500, election_min_ms: slow, election_max_ms: 9000}\n"
    assert [problem.key for problem in problems_of(tmp_path, slow)] == ["timeouts.election_min_ms"]


def warnings_of(directory: Path, text: str) -> list[ConfigProblem]:
    config: ClusterConfig = load(write_config(directory, text))
    return list(config.warnings)


@pytest.mark.parametrize(
    ("text", "line", "key", "got", "fix"),
    [
        (VALID[: VALID.index("  - id: c")], 2, "peers", "2 peers tolerate no more failures", "list 1 or 3"),
        (VALID[: VALID.index("  - id: b")], 2, "peers", "a single peer", "list three"),
        (VALID + "insecure: true\n", 15, "insecure", "has full access", "set up `tls`"),
        (VALID + "drills: {allowed: true}\n", 15, "drills.allowed", "may freeze peers", "when you have finished"),
        (VALID + "builtin_shell: true\n", 15, "builtin_shell", "may run any command", "remove the line"),
        (VALID + "timeouts: {session_ttl_s: 3}\n", 15, "timeouts.session_ttl_s", "may expire", "above 3.4 s"),
        (VALID + "timeouts: {election_max_ms: 700}\n", 15, "timeouts.election_max_ms", "close to", "raise it to 1200"),
    ],
)
def test_risky_setting_causes_warning(tmp_path: Path, text: str, line: int, key: str, got: str, fix: str) -> None:
    (warning,) = warnings_of(tmp_path, text)
    assert (warning.line, warning.key) == (line, key)
    assert got in warning.message
    assert fix in warning.fix


def test_non_loopback_address_requires_tls_or_explicit_insecure_setting(tmp_path: Path) -> None:
    non_loopback = VALID.replace("127.0.0.1:7101", "10.0.0.1:7101")
    assert [problem.key for problem in problems_of(tmp_path, non_loopback)] == ["peers[0].raft"]
    assert [problem.key for problem in problems_of(tmp_path, non_loopback + "insecure: false\n")] == ["peers[0].raft"]
    assert [problem.key for problem in problems_of(tmp_path, non_loopback + "tls:\n")] == ["peers[0].raft"]
    config = load(write_config(tmp_path, non_loopback + "insecure: true\n"))
    assert [warning.key for warning in config.warnings] == ["insecure"]
    assert not config.http_requires_auth


def test_tls_or_tokens_enable_http_authentication(tmp_path: Path) -> None:
    tls = "tls: {ca: ca.pem, cert: '{id}.pem', key: '{id}.key'}\n"
    for text, expected in (
        ("", False),
        (tls, True),
        ("tokens: {file: t.yaml}\n", True),
        (tls + "insecure: true\n", False),
        ("tokens: {file: t.yaml}\ninsecure: true\n", True),
    ):
        assert load(write_config(tmp_path, VALID + text)).http_requires_auth is expected


def test_config_built_in_code_is_validated(tmp_path: Path) -> None:
    from msgspec import structs

    from quorate.node.config import validation

    config = load(write_config(tmp_path, VALID))
    duplicated = structs.replace(config, peers=(config.peers[0], config.peers[0]))
    problems, _ = validation.check_config(duplicated)
    assert {problem.key for problem in problems} == {"peers[1].id", "peers[1].raft", "peers[1].http", "peers[1].data"}


def test_small_device_slows_the_timers_that_the_file_does_not_set(tmp_path: Path) -> None:
    config = load(write_config(tmp_path, VALID + "small_device: true\ntimeouts: {heartbeat_ms: 100, request_s: 3}\n"))
    timeouts = config.effective_timeouts
    assert (timeouts.heartbeat_ms, timeouts.election_min_ms, timeouts.session_ttl_s) == (100, 4_000, 25)
    assert (timeouts.request_s, config.warnings) == (3, ())


def test_timers_are_checked_together_with_those_of_a_small_device(tmp_path: Path) -> None:
    (problem,) = problems_of(tmp_path, VALID + "small_device: true\ntimeouts: {election_min_ms: 2000}\n")
    assert problem.key == "timeouts.election_min_ms"

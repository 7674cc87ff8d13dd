"""A peer that is not in the cluster file joins with a join token."""

from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from quorate.consensus.protocol.members import ConfChange
from quorate.node.admin.join_bundle import JoinBundleIssuer, JoinRejectedError
from quorate.node.config import Address, ClusterConfig, PeerConfig, TlsConfig, load
from quorate.node.config.model import ShardConfig, TokensConfig
from quorate.node.http import HttpSettings
from quorate.node.security import certs
from quorate.node.security.tokens import create
from quorate.scheduling.model.shards import ShardMap
from tests.node.http.conftest import OpenSite, Site

JOIN_TOKENS = "/v1/cluster/join-tokens"
SECRET = "n" * 43


def at(port: int) -> Address:
    return Address("127.0.0.1", port)


@pytest.fixture
def config(tmp_path: Path) -> ClusterConfig:
    """Return a single-peer configuration with TLS and bearer tokens."""
    peer = PeerConfig("a", tmp_path / "data", at(7101), at(8101), region="eu-west")
    plain = ClusterConfig(cluster="shop", peers=(peer,), tokens=TokensConfig(tmp_path / "tokens.yaml"))
    certs.create(plain, tmp_path / "certs")
    create(tmp_path / "tokens.yaml", "robot")
    return replace(plain, tls=TlsConfig.in_directory(tmp_path / "certs"))


@pytest.fixture
async def site(open_site: OpenSite, config: ClusterConfig) -> Site:
    return await open_site(HttpSettings(request_timeout_s=2.0, join_issuer=JoinBundleIssuer(config, "a")))


def request(token: str, joiner_secret: str = SECRET, **overrides: Any) -> dict[str, Any]:
    payload = {"token": token, "peer_secret": joiner_secret, "raft": "127.0.0.1:7109", "http": "127.0.0.1:8109"}
    return payload | {"csr": certs.create_signing_request()[1].decode()} | overrides


async def create_join_token(site: Site, **payload: Any) -> str:
    status, data = await site.post(JOIN_TOKENS, payload)
    assert (status, data["url"], data["issues_certificates"]) == (201, "https://127.0.0.1:8101", True)
    return str(data["token"])


async def test_joining_peer_receives_id_role_and_config_files(site: Site, tmp_path: Path) -> None:
    token = await create_join_token(site, role="voter")
    status, data = await site.post("/v1/cluster/join", request(token, id="d"))
    assert (status, data["id"], data["role"]) == (200, "d", "voter")
    assert site.peer.membership.changes == [ConfChange("d", "voter", "127.0.0.1:7109")]
    directory = tmp_path / "new"
    directory.mkdir()
    (directory / "cluster.yaml").write_text(data["bundle"]["file"])
    config = load(directory / "cluster.yaml")
    assert config.peer("d").raft == at(7109)
    assert config.peer("a").http == at(1), "the file uses the currently advertised address"
    assert (config.peer("a").region, config.peer("a").bind) == ("eu-west", "")
    assert config.tls == TlsConfig.in_directory(directory / "certs")
    assert "robot" in data["bundle"]["tokens"].values()
    assert "BEGIN CERTIFICATE" in data["bundle"]["certificate"]


async def test_repeated_join_returns_same_peer_id(site: Site) -> None:
    token = await create_join_token(site)
    data = [(await site.post("/v1/cluster/join", request(token)))[1] for _ in range(2)]
    assert data[0]["id"] == data[1]["id"]
    status, problem = await site.post("/v1/cluster/join", request(token, joiner_secret="m" * 43))
    assert (status, problem["type"]) == (403, "urn:quorate:problem:join_token_exhausted")
    _, listed = await site.get(JOIN_TOKENS)
    assert listed["tokens"][0]["joined"] == [data[0]["id"]]


async def test_invalid_join_token_never_reaches_the_log(site: Site) -> None:
    token = await create_join_token(site)
    name, _, rest = token.partition(".")
    before = site.peer.machine.index
    for guess in (f"{name}.{'x' * 43}{rest[43:]}", token.replace(name, "quorate_join_abcdefgh"), "token", ""):
        status, data = await site.post("/v1/cluster/join", request(guess))
        assert (status, data["field"]) == (403, "token")
    assert site.peer.machine.index == before
    assert site.peer.membership.changes == []


async def test_join_rejects_id_of_existing_member(site: Site) -> None:
    status, data = await site.post("/v1/cluster/join", request(await create_join_token(site), id="b"))
    assert (status, data["field"]) == (409, "id")


@pytest.mark.parametrize(
    ("overrides", "field"),
    [
        ({"csr": "none"}, "csr"),
        ({"raft": "127.0.0.1:7101"}, "raft"),
        ({"id": "D"}, "id"),
        ({"http": ""}, "http"),
    ],
)
async def test_invalid_join_request_changes_nothing(site: Site, overrides: dict[str, str], field: str) -> None:
    token = await create_join_token(site)
    status, data = await site.post("/v1/cluster/join", request(token, **overrides))
    assert (status, data["field"]) == (400, field)
    assert site.peer.membership.changes == []
    assert not next(iter(site.peer.machine.join_tokens.values())).joined


async def test_revoked_join_token_is_rejected(site: Site) -> None:
    token = await create_join_token(site)
    name = token.removeprefix("quorate_join_").partition(".")[0]
    for expected in (204, 404):
        async with site.http.delete(f"{JOIN_TOKENS}/{name}") as response:
            assert response.status == expected
    assert (await site.post("/v1/cluster/join", request(token)))[0] == 403


async def test_removed_peer_cannot_rejoin_with_old_token(site: Site) -> None:
    token = await create_join_token(site, uses=5)
    assert (await site.post("/v1/cluster/join", request(token, id="d")))[0] == 200
    async with site.http.delete("/v1/cluster/peers/d") as response:
        assert response.status == 200
    status, problem = await site.post("/v1/cluster/join", request(token, id="d"))
    assert (status, problem["field"]) == (409, "id")


@pytest.mark.parametrize("by_serial", [False, True])
async def test_peer_cannot_replace_its_revoked_certificate_by_repeating_its_join(site: Site, by_serial: bool) -> None:
    token = await create_join_token(site, uses=2)
    certificate = (await site.post("/v1/cluster/join", request(token, id="d")))[1]["bundle"]["certificate"]
    assert (await site.post("/v1/cluster/join", request(token, "e" * 43, id="e")))[0] == 200
    leaked = certs.describe(certificate.encode(), "shop")[0] if by_serial else certificate
    site.peer.cluster = "shop"
    assert (await site.post("/v1/cluster/revocations", {"certificates": [leaked]}))[0] == 200
    assert (await site.post("/v1/cluster/join", request(token, id="d")))[0] in (403, 409)
    if not by_serial:
        assert (await site.post("/v1/cluster/join", request(token, "e" * 43, id="e")))[0] == 200


def sharded_issuer(tmp_path: Path) -> JoinBundleIssuer:
    """Return the issuer of the peer `n`, which is the only peer of the shard `north`."""
    peers = (
        PeerConfig("o", tmp_path / "o", at(7101), at(8101)),
        PeerConfig("n", tmp_path / "n", at(7201), at(8201), shard="north"),
    )
    shards = {"office": ShardConfig(), "north": ShardConfig(("shop",))}
    return JoinBundleIssuer(ClusterConfig(cluster="shop", peers=peers, shards=shards, default_shard="office"), "n")


def test_join_bundle_has_shard_of_admitting_peer_and_whole_map(tmp_path: Path) -> None:
    bundle = sharded_issuer(tmp_path).issue("d", "127.0.0.1:7109", "127.0.0.1:8109", "", [])
    (tmp_path / "cluster.yaml").write_text(bundle.file)
    config = load(tmp_path / "cluster.yaml")
    assert (config.shard_of("d"), config.group_name("d")) == ("north", "shop/north")
    assert config.shard_map == ShardMap("office", ("office", "north"), {"shop": "north"})
    assert [peer.http for peer in config.peers_in("office")] == [at(8101)]


def test_join_with_peer_id_of_another_shard_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(JoinRejectedError, match="in use in shard 'office'"):
        sharded_issuer(tmp_path).issue("o", "127.0.0.1:7109", "127.0.0.1:8109", "", [])

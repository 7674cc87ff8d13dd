"""A peer that nobody has named comes in with a token."""

from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from quorate.consensus.protocol.members import ConfChange
from quorate.node.admin.join_bundle import JoinBundleIssuer
from quorate.node.config import Address, ClusterConfig, PeerConfig, TokensConfig, load
from quorate.node.http import HttpSettings
from quorate.node.security import certs
from quorate.node.security.tokens import create
from tests.node.http.conftest import OpenSite, Site

INVITATIONS = "/v1/cluster/invitations"
SECRET = "n" * 43


def at(port: int) -> Address:
    return Address("127.0.0.1", port)


@pytest.fixture
def config(tmp_path: Path) -> ClusterConfig:
    """With TLS and tokens, of one peer."""
    peer = PeerConfig("a", at(7101), at(8101), tmp_path / "data", region="eu-west")
    plain = ClusterConfig(cluster="shop", peers=(peer,), tokens=TokensConfig(tmp_path / "tokens.yaml"))
    certs.create(plain, tmp_path / "certs")
    create(tmp_path / "tokens.yaml", "robot")
    return replace(plain, tls=certs.default_paths(tmp_path / "certs"))


@pytest.fixture
async def site(open_site: OpenSite, config: ClusterConfig) -> Site:
    return await open_site(HttpSettings(request_timeout_s=2.0, join_issuer=JoinBundleIssuer(config, "a")))


def request(token: str, newcomer: str = SECRET, **more: Any) -> dict[str, Any]:
    asked = {"token": token, "newcomer": newcomer, "raft": "127.0.0.1:7109", "http": "127.0.0.1:8109"}
    return asked | {"request": certs.create_signing_request()[1].decode()} | more


async def create_join_token(site: Site, **asked: Any) -> str:
    status, told = await site.post(INVITATIONS, asked)
    assert (status, told["join"], told["certificates"]) == (201, "https://127.0.0.1:8101", True)
    return str(told["token"])


async def test_a_newcomer_gets_an_id_a_role_and_files_with_which_it_starts(site: Site, tmp_path: Path) -> None:
    token = await create_join_token(site, role="voter")
    status, told = await site.post("/v1/cluster/join", request(token, id="d"))
    assert (status, told["id"], told["role"]) == (200, "d", "voter")
    assert site.peer.membership.changes == [ConfChange("d", "voter", "127.0.0.1:7109")]
    folder = tmp_path / "new"
    folder.mkdir()
    (folder / "cluster.yaml").write_text(told["given"]["file"])
    config = load(folder / "cluster.yaml")
    assert config.peer("d").raft == at(7109)
    assert config.peer("a").http == at(1), "where it says it is now"
    assert (config.peer("a").region, config.peer("a").bind) == ("eu-west", "")
    assert config.tls == certs.default_paths(folder / "certs")
    assert "robot" in told["given"]["tokens"].values()
    assert "BEGIN CERTIFICATE" in told["given"]["certificate"]


async def test_whoever_was_interrupted_is_the_same_peer_again(site: Site) -> None:
    token = await create_join_token(site)
    told = [(await site.post("/v1/cluster/join", request(token)))[1] for _ in range(2)]
    assert told[0]["id"] == told[1]["id"]
    status, refused = await site.post("/v1/cluster/join", request(token, newcomer="m" * 43))
    assert (status, refused["type"]) == (403, "urn:quorate:problem:invitation_used_up")
    _, listed = await site.get(INVITATIONS)
    assert listed["invitations"][0]["joined"] == [told[0]["id"]]


async def test_a_guess_never_reaches_the_log(site: Site) -> None:
    token = await create_join_token(site)
    name, _, rest = token.partition(".")
    before = site.peer.machine.index
    for guess in (f"{name}.{'x' * 43}{rest[43:]}", token.replace(name, "quorate_join_abcdefgh"), "token", ""):
        status, told = await site.post("/v1/cluster/join", request(guess))
        assert (status, told["field"]) == (403, "token")
    assert site.peer.machine.index == before
    assert site.peer.membership.changes == []


async def test_a_newcomer_cannot_pass_for_a_member(site: Site) -> None:
    status, told = await site.post("/v1/cluster/join", request(await create_join_token(site), id="b"))
    assert (status, told["field"]) == (409, "id")


@pytest.mark.parametrize(
    ("more", "field"),
    [
        ({"request": "none"}, "request"),
        ({"raft": "127.0.0.1:7101"}, "raft"),
        ({"id": "D"}, "id"),
        ({"http": ""}, "http"),
    ],
)
async def test_what_cannot_work_is_told_before_anything_is_changed(
    site: Site, more: dict[str, str], field: str
) -> None:
    token = await create_join_token(site)
    status, told = await site.post("/v1/cluster/join", request(token, **more))
    assert (status, told["field"]) == (400, field)
    assert site.peer.membership.changes == []
    assert not next(iter(site.peer.machine.join_tokens.values())).joined


async def test_a_revoked_invitation_is_none(site: Site) -> None:
    token = await create_join_token(site)
    name = token.removeprefix("quorate_join_").partition(".")[0]
    for expected in (204, 404):
        async with site.http.delete(f"{INVITATIONS}/{name}") as answer:
            assert answer.status == expected
    assert (await site.post("/v1/cluster/join", request(token)))[0] == 403


async def test_whoever_is_removed_does_not_come_back_with_its_invitation(site: Site) -> None:
    token = await create_join_token(site, uses=5)
    assert (await site.post("/v1/cluster/join", request(token, id="d")))[0] == 200
    async with site.http.delete("/v1/cluster/peers/d") as answer:
        assert answer.status == 200
    status, refused = await site.post("/v1/cluster/join", request(token, id="d"))
    assert (status, refused["field"]) == (409, "id")

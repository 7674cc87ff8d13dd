"""What a newcomer is given: a cluster file of its own, a certificate, and the hashes of the bearer tokens.

Laws: nobody gets here without an invitation. A newcomer's private key never leaves it. A certificate is made only where
`ca.key` lies beside `ca.pem`.
"""

from collections.abc import Iterable
from pathlib import Path

import msgspec
from msgspec.structs import replace

from quorate.consensus.status import MemberStatus
from quorate.node.config import Address, ClusterConfig, PeerConfig, TokensConfig, tokens_file
from quorate.node.config.source import ConfigSource
from quorate.node.config.validation import check_config
from quorate.node.config.writer import dump_config
from quorate.node.security import certs

CERTIFICATES = certs.default_paths(Path("certs"))
TOKENS = TokensConfig(Path("tokens.yaml"))


class JoinRejectedError(Exception):
    """The newcomer cannot be let in as it is. `field`: of its request."""

    def __init__(self, field: str, message: str) -> None:
        super().__init__(message)
        self.field = field


class JoinBundle(msgspec.Struct, frozen=True):
    """`file`: the cluster file; paths in it count from its folder. `certificate`: "" if the newcomer has its own."""

    file: str
    certificate: str = ""
    tokens: dict[str, str] = {}
    """sha256 -> name."""


class JoinBundleIssuer:
    def __init__(self, config: ClusterConfig, me: str) -> None:
        self._config = config
        self._me = config.peer(me)
        self._certs = None if config.tls is None else config.tls.ca.parent

    @property
    def url(self) -> str:
        """Where newcomers ask."""
        return f"{self._config.http_scheme}://{self._me.http}"

    def ca_certificates(self) -> bytes:
        """PEM; b"" without TLS."""
        return b"" if self._config.tls is None else self._config.tls.ca.read_bytes()

    def fingerprint(self) -> str:
        """Of the authorities; "" without TLS."""
        found = self.ca_certificates()
        return certs.fingerprint(found) if found else ""

    @property
    def issues_certificates(self) -> bool:
        return self._certs is not None and certs.has_ca_key(self._certs)

    def issue(self, peer: str, raft: str, http: str, request: str, members: Iterable[MemberStatus]) -> JoinBundle:
        """`request`: for a certificate; "": it has one. Raises Unfit."""
        newcomer = PeerConfig(peer, parse_address(raft), parse_address(http), Path("data") / peer)
        config = replace(
            self._config,
            peers=(*self._existing_peers(members, peer), newcomer),
            tls=None if self._config.tls is None else CERTIFICATES,
            tokens=None if self._config.tokens is None else TOKENS,
            source=ConfigSource(),
        )
        regions = {known.region for known in config.peers}
        leader = replace(config.leader, regions=tuple(one for one in config.leader.regions if one in regions))
        config = replace(config, leader=leader)
        problems, _ = check_config(config)
        if problems:
            raise JoinRejectedError("raft", "; ".join(f"{problem.message}: {problem.fix}" for problem in problems))
        tokens = {} if self._config.tokens is None else tokens_file.load(self._config.tokens.file)
        return JoinBundle(dump_config(config), self._issue_certificate(newcomer, request), tokens)

    def _existing_peers(self, members: Iterable[MemberStatus], newcomer: str) -> Iterable[PeerConfig]:
        """As they are now, which this peer's own file need not know."""
        named = {peer.id: peer for peer in self._config.peers}
        for member in members:
            known = named.get(member.id)
            raft = member.address or (str(known.raft) if known else "")
            http = member.http.partition("://")[2] or (str(known.http) if known else "")
            if raft and http and member.id != newcomer:
                region = member.region or (known.region if known else "")
                yield PeerConfig(
                    member.id, parse_address(raft), parse_address(http), Path("data") / member.id, region=region
                )

    def _issue_certificate(self, newcomer: PeerConfig, request: str) -> str:
        if self._certs is None or not request:
            return ""
        if not self.issues_certificates:
            raise JoinRejectedError(
                "request",
                f"peer {self._me.id} cannot make certificates: there is no ca.key beside its ca.pem; ask a peer "
                "that has it, or put certificates of this peer into the folder of the newcomer first",
            )
        at = (newcomer.raft, newcomer.http)
        try:
            return certs.issue(self._config.cluster, self._certs, newcomer.id, at, request.encode()).decode()
        except certs.CertsError as bad:
            raise JoinRejectedError("request", str(bad)) from bad


def parse_address(text: str) -> Address:
    """Of `host:port`, as it has been checked before."""
    host, _, port = text.rpartition(":")
    return Address(host.strip("[]"), int(port))

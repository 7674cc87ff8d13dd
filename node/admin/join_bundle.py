"""Build the bundle for a joining peer: its cluster file, its certificate and the bearer token hashes.

Invariants:
- The caller has already verified the join token.
- The joining peer belongs to the shard of the peer that admits it. Its file also lists all other shards.
- The joining peer's private key never leaves its host.
- A peer issues certificates only if `ca.key` is next to its `ca.pem`.
"""

from collections.abc import Iterable
from pathlib import Path

from msgspec.structs import replace

from quorate.api.credentials import JoinBundleInfo
from quorate.consensus.status import MemberStatus
from quorate.node.config import Address, ClusterConfig, PeerConfig, TlsConfig, tokens_file
from quorate.node.config.loader import dump_config
from quorate.node.config.model import TokensConfig
from quorate.node.config.source import ConfigSource
from quorate.node.config.validation import check_config
from quorate.node.config.worker import dump_shared_settings

CERTIFICATES = TlsConfig.in_directory(Path("certs"))
TOKENS = TokensConfig(Path("tokens.yaml"))


class JoinRejectedError(Exception):
    """A join request is invalid. `field` names the offending request field."""

    def __init__(self, field: str, message: str) -> None:
        super().__init__(message)
        self.field = field


class JoinBundleIssuer:
    def __init__(self, config: ClusterConfig, me: str) -> None:
        self._config = config
        self._me = config.peer(me)
        self._group = config.group_of(me)
        self._certs = None if config.tls is None else config.tls.ca.parent

    @property
    def url(self) -> str:
        """The URL that joining peers contact."""
        return self._config.url_of(self._me)

    def ca_certificates(self) -> bytes:
        """Return the CA certificates in PEM format, or empty bytes without TLS."""
        return b"" if self._config.tls is None else self._config.tls.ca.read_bytes()

    def fingerprint(self) -> str:
        """Return the CA fingerprint, or "" without TLS."""
        from quorate.node.security import certs

        pem = self.ca_certificates()
        return certs.fingerprint(pem) if pem else ""

    @property
    def issues_certificates(self) -> bool:
        return self._certs is not None and (self._certs / "ca.key").exists()

    def dump_worker_settings(self) -> str:
        return dump_shared_settings(self._config)

    def issue(self, peer: str, raft: str, http: str, csr: str, members: Iterable[MemberStatus]) -> JoinBundleInfo:
        """Build the configuration and credentials that a joining peer needs, or raise JoinRejectedError.

        `csr` is the peer's certificate signing request, or "" if it needs no certificate.
        """
        new_peer = self._describe_peer(peer, raft, http)
        other_shards = [
            PeerConfig(each.id, Path("data") / each.id, each.raft, each.http, region=each.region, shard=each.shard)
            for each in self._config.peers
            if each not in self._group
        ]
        if any(other.id == peer for other in other_shards):
            message = f"the peer ID {peer!r} is in use in shard {self._config.shard_of(peer)!r}; choose another ID"
            raise JoinRejectedError("id", message)
        peers = (*self._existing_peers(members, peer), new_peer, *other_shards)
        leader = self._config.leader
        regions = tuple(region for region in leader.regions if any(known.region == region for known in peers))
        config = replace(
            self._config,
            peers=peers,
            leader=replace(leader, regions=regions),
            tls=None if self._config.tls is None else CERTIFICATES,
            tokens=None if self._config.tokens is None else TOKENS,
            source=ConfigSource(),
        )
        problems, _ = check_config(config)
        if problems:
            raise JoinRejectedError("raft", "; ".join(f"{problem.message}: {problem.fix}" for problem in problems))
        tokens = {} if self._config.tokens is None else tokens_file.load(self._config.tokens.file)
        return JoinBundleInfo(dump_config(config), self._issue_certificate(new_peer, csr), tokens)

    def _existing_peers(self, members: Iterable[MemberStatus], new_peer: str) -> Iterable[PeerConfig]:
        """Yield a `peers` entry for each current member, for use in the joining peer's cluster file.

        This peer's own cluster file cannot simply be copied, because members may have joined or left since it was
        written.
        """
        configured = {peer.id: peer for peer in self._group}
        for member in members:
            known = configured.get(member.id)
            raft = member.address or (str(known.raft) if known else "")
            http = member.http.partition("://")[2] or (str(known.http) if known else "")
            if raft and http and member.id != new_peer:
                region = member.region or (known.region if known else "")
                yield self._describe_peer(member.id, raft, http, region)

    def _describe_peer(self, peer: str, raft: str, http: str, region: str = "") -> PeerConfig:
        """Return the `peers` entry of a peer in this peer's shard."""
        data = Path("data") / peer
        return PeerConfig(peer, data, Address.parse(raft), Address.parse(http), region=region, shard=self._me.shard)

    def _issue_certificate(self, new_peer: PeerConfig, csr: str) -> str:
        if self._certs is None or not csr:
            return ""
        if not self.issues_certificates:
            message = f"peer {self._me.id} cannot issue certificates because it has no ca.key next to ca.pem"
            fix = "join through a peer that has the key, or install a certificate on the joining host first"
            raise JoinRejectedError("csr", f"{message}; {fix}")
        from quorate.node.security import certs

        try:
            return certs.issue(self._config, self._certs, new_peer, csr.encode()).decode()
        except certs.CertsError as error:
            raise JoinRejectedError("csr", str(error)) from error

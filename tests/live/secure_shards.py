"""A sharded cluster with bearer tokens and, optionally, TLS."""

import ssl
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import httpx

from quorate.node.config import load
from quorate.node.security import certs, tokens
from tests.live.shards import TWO_SHARDS, ShardedCluster
from tests.live.test_tls import TLS, context

TOKENS = ("root", "ci", "tenant", "writer")


class SecureCluster(ShardedCluster):
    """A cluster with the tokens in `TOKENS`. With TLS, its peers and the client `admin` have certificates."""

    def __init__(
        self, directory: Path, shards: Mapping[str, str] = TWO_SHARDS, more: str = "", *, tls: bool = True
    ) -> None:
        super().__init__(directory, shards, (TLS if tls else "") + "tokens: {file: tokens.yaml}\n" + more)
        self.tls = tls
        self.certs = directory / "certs"
        self.tokens = {name: tokens.create(directory / "tokens.yaml", name) for name in TOKENS}
        if tls:
            certs.create(load(self.file), self.certs)

    def url(self, peer: str) -> str:
        return f"{'https' if self.tls else 'http'}://127.0.0.1:{self.http_port[peer]}"

    def context(self, holder: str | None) -> ssl.SSLContext:
        return context(self.certs, holder, self.certs / "ca.pem")

    def client(self, peer: str, credential: str | None) -> httpx.Client:
        """Return a client with the token or certificate that `credential` names, or with neither."""
        headers = {"Authorization": f"Bearer {self.tokens[credential]}"} if credential in TOKENS else {}
        verify = self.tls and self.context(None if headers else credential)
        return httpx.Client(base_url=self.url(peer), headers=headers, verify=verify, timeout=30.0)

    def send(self, peer: str, method: str, path: str, body: object = None, **options: Any) -> httpx.Response:
        """Send a request with the credential that the option `credential` names, by default the token `root`."""
        with self.client(peer, options.pop("credential", "root")) as client:
            return client.request(method, path, json=body, **options)

    def request(
        self, peer: str, method: str, path: str, body: object = None, timeout_s: float = 15.0
    ) -> tuple[int, Any]:
        try:
            response = self.send(peer, method, path, body, timeout=timeout_s)
        except httpx.TransportError:
            return 0, None
        return response.status_code, response.json() if "json" in response.headers["Content-Type"] else response.text

    def status(self, peer: str, credential: str, **options: Any) -> int:
        """Return the status of a request that the peer answers by itself, or 0 if it is not listening."""
        try:
            return self.send(peer, "GET", "/v1/shards", credential=credential, **options).status_code
        except httpx.TransportError:
            return 0

    def cli(self, peer: str, *args: str) -> "subprocess.CompletedProcess[str]":
        """Run a command with the token `root` against one peer."""
        env = {"QUORATE_ENDPOINTS": self.url(peer), "QUORATE_TOKEN": self.tokens["root"]}
        env |= {"QUORATE_CA": str(self.certs / "ca.pem")} if self.tls else {}
        command = [sys.executable, "-m", "quorate.cli", *args]
        return subprocess.run(
            command, capture_output=True, text=True, timeout=60, cwd="/", env=self.environment(env), check=False
        )

"""The transport of a temporary peer, which listens on nothing and dials each permanent peer.

Invariants:
- With TLS, the join token is sent only to a server that has a peer certificate from the cluster's CA.
- A link is retried for as long as its peer is a member, unless the cluster has rejected this peer for good.
"""

import asyncio
import ssl
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from random import SystemRandom

import aiohttp
import structlog

from quorate.api.credentials import JOIN_TOKEN_HEADER, WORKER_LINK
from quorate.api.shards import SHARD_HEADER
from quorate.connections import unix
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.protocol.revocations import Certificate
from quorate.node.transport.frames import WireError
from quorate.node.transport.handshake import HandshakeRejectedError, validate_hello
from quorate.node.transport.outbound import MAX_BACKOFF_S, MIN_BACKOFF_S
from quorate.node.transport.settings import TransportCallbacks, TransportSettings
from quorate.node.transport.websocket import HEARTBEAT_S, MAX_MESSAGE_BYTES, WebSocketLink, WebSocketLinks

ADMISSION_TIMEOUT_S = 5.0
"""How long a permanent peer waits for a quorum before it answers the handshake."""
CLOSE_TIMEOUT_S = 0.1
INVALID_TOKEN = "invalid_token"
NO_TOKEN_HINT = "a cluster that requires client certificates closes the connection if it has no valid join token"
_NOT_CONNECTED = (aiohttp.ClientConnectorError, aiohttp.ServerTimeoutError)

log = structlog.get_logger(__name__)


@dataclass(frozen=True)
class DialerSettings:
    token: str = field(repr=False)
    shard: str
    """The shard that has issued the token, or "" without shards."""
    tls: ssl.SSLContext | None
    identify: Callable[[Mapping[str, object]], Certificate | None]
    """Parses the certificate of a server."""
    list_endpoints: Callable[[PeerId], Sequence[str]]
    """Returns the HTTP endpoints at which a peer may answer, in the order in which to try them."""
    on_rejected: Callable[[str, str], None]
    """Called with the code and the reason of each rejection. The code may also be `INVALID_TOKEN`."""


class Dialer:
    """The implementation of `NetworkPort` for a temporary peer."""

    def __init__(self, settings: DialerSettings, callbacks: TransportCallbacks) -> None:
        self._settings = settings
        self._callbacks = callbacks
        self._transport_settings = TransportSettings(None)
        self._links = WebSocketLinks(self._transport_settings, callbacks)
        self.send = self._links.send
        self._peers: frozenset[PeerId] = frozenset()
        self._dialing: dict[PeerId, asyncio.Task[None]] = {}
        self._is_started = False
        self.rejection_reason = ""
        """The reason for the latest rejection, unless a connection was established since."""

    async def start(self) -> None:
        self._is_started = True
        self._dial_new_peers()

    async def close(self) -> None:
        self._is_started = False
        tasks = list(self._dialing.values())
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    def set_peers(self, peers: Mapping[PeerId, str]) -> None:
        self._peers = frozenset(peers)
        self._links.keep_only(self._peers)
        self._dial_new_peers()

    def log_rejected_frame(self, peer: PeerId, reason: str) -> None:
        if reason != self.rejection_reason:
            self.rejection_reason = reason
            log.warning("transport.rejected", address=peer, reason="invalid_message", detail=reason)

    def _dial_new_peers(self) -> None:
        for peer in sorted(self._peers - self._dialing.keys()) if self._is_started else ():
            self._dialing[peer] = asyncio.create_task(self._keep_connected(peer), name=f"dial {peer}")

    async def _keep_connected(self, peer: PeerId) -> None:
        backoff_s = MIN_BACKOFF_S
        logged = ""
        while peer in self._peers:
            problems = []
            for endpoint in self._settings.list_endpoints(peer):
                if not (problem := await self._try_endpoint(peer, endpoint)):
                    backoff_s = MIN_BACKOFF_S
                    logged = ""
                    break
                problems.append(f"{endpoint}: {problem}")
            else:
                if (reason := "; ".join(problems)) != logged:
                    logged = reason
                    log.warning("transport.unreachable", peer=peer, reason=reason)
            await asyncio.sleep(backoff_s * SystemRandom().uniform(0.5, 1.5))
            backoff_s = min(2 * backoff_s, MAX_BACKOFF_S)
        del self._dialing[peer]

    async def _try_endpoint(self, peer: PeerId, endpoint: str) -> str:
        """Connect, and use the connection until it ends. Return why it could not be used, or ""."""
        try:
            async with self._open(peer, endpoint) as websocket:
                await self._run(peer, websocket)
        except HandshakeRejectedError as error:
            self.rejection_reason = error.rejection.reason
            self._settings.on_rejected(error.rejection.code, error.rejection.reason)
            return error.rejection.reason
        except aiohttp.WSServerHandshakeError as error:
            # The endpoints may include peers of other shards, which do not know the token.
            shard = error.headers.get(SHARD_HEADER) if error.headers else None
            is_other_shard = shard and self._settings.shard and shard != self._settings.shard
            if error.status == 403 and not is_other_shard:
                self._settings.on_rejected(INVALID_TOKEN, f"{endpoint} no longer accepts the join token")
            return f"HTTP status {error.status}"
        except (OSError, aiohttp.ClientError, WireError) as error:  # Includes TimeoutError.
            reason = str(error) or type(error).__name__
            was_connected = isinstance(error, aiohttp.ClientConnectionError) and not isinstance(error, _NOT_CONNECTED)
            return f"{reason} ({NO_TOKEN_HINT})" if was_connected and self._settings.tls is not None else reason
        except Exception as error:  # Otherwise the link would stay down, without any message.
            log.exception("transport.internal_error", peer=peer)
            return type(error).__name__
        return ""

    @asynccontextmanager
    async def _open(self, peer: PeerId, endpoint: str) -> AsyncIterator[aiohttp.ClientWebSocketResponse]:
        path = unix.find_socket_path(endpoint)
        tls = self._settings.tls
        # The cluster's own state names most endpoints, but only the token decides whether TLS is required.
        url = "http://localhost" if path else f"{'http' if tls is None else 'https'}://{endpoint.rpartition('://')[2]}"
        timeouts = self._transport_settings
        with unix.shorten(path) as short_path:
            connector = aiohttp.UnixConnector(short_path) if path else aiohttp.TCPConnector(ssl=tls or True)
            timeout = aiohttp.ClientTimeout(sock_connect=timeouts.connect_timeout_s)
            async with aiohttp.ClientSession(connector=connector, timeout=timeout) as session:
                async with asyncio.timeout(timeouts.handshake_timeout_s):
                    websocket = await session.ws_connect(
                        url + WORKER_LINK.path,
                        params={"peer": peer},
                        headers={JOIN_TOKEN_HEADER: self._settings.token},
                        heartbeat=HEARTBEAT_S,
                        max_msg_size=MAX_MESSAGE_BYTES + 1,
                        timeout=aiohttp.ClientWSTimeout(ws_close=CLOSE_TIMEOUT_S),
                    )
                try:
                    yield websocket
                finally:
                    with suppress(TimeoutError):  # The close frame waits behind data that nobody may read.
                        # On Python 3.11, `wait_for` could swallow the cancellation for which `close` waits.
                        async with asyncio.timeout(CLOSE_TIMEOUT_S):
                            await websocket.close()

    async def _run(self, peer: PeerId, websocket: aiohttp.ClientWebSocketResponse) -> None:
        link = WebSocketLink(websocket, self._transport_settings)
        presented = websocket.get_extra_info("peercert")
        certificate = self._settings.identify(presented) if presented else None
        await link.write_hello(self._callbacks.hello())
        remote = await link.read_hello(ADMISSION_TIMEOUT_S + self._transport_settings.handshake_timeout_s)
        validate_hello(remote, self._callbacks.hello(), peer, certificate)
        if (rejection := self._callbacks.on_hello(remote, certificate)) is not None:
            raise WireError("rejected", rejection)
        self.rejection_reason = ""
        log.info("transport.connected", peer=peer)
        await self._links.run(peer, link)
        log.info("transport.disconnected", peer=peer)

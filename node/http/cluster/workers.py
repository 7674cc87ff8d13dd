"""The endpoints through which workers (temporary peers) get their settings and connect.

Invariants:
- Both require a join token for workers, and grant nothing else.
- A worker becomes a member when it first connects, so a slow import of its application holds no place.
- A link ends when its token is revoked.
"""

from contextlib import suppress
from functools import partial
from typing import cast

import structlog
from aiohttp import web
from aiohttp.web_request import BaseRequest

from quorate.api import credentials as api
from quorate.api.credentials import WorkerJoinInfo, WorkerJoinRequest, WorkerLinkQuery
from quorate.consensus.protocol.members import is_temporary
from quorate.consensus.protocol.messages import Hello
from quorate.node.admission.errors import ProblemError, invalid_field
from quorate.node.http.channel import CLOSE_WAIT_S, accept_websocket
from quorate.node.http.cluster.join_tokens import find_token, invalid_token, require_issuer
from quorate.node.http.connection import HttpConnection
from quorate.node.http.request import HttpRequest
from quorate.node.http.route import route
from quorate.node.http.service import HttpService
from quorate.node.transport.dialer import ADMISSION_TIMEOUT_S
from quorate.node.transport.frames import WireError
from quorate.node.transport.handshake import MAX_REASON_LENGTH, HandshakeRejection, validate_hello
from quorate.node.transport.websocket import HEARTBEAT_S, MAX_MESSAGE_BYTES, WebSocketLink, WebSocketLinks

log = structlog.get_logger(__name__)


@route(api.JOIN_WORKER)
async def join_worker(service: HttpService, request: HttpRequest, body: WorkerJoinRequest) -> WorkerJoinInfo:
    issuer = require_issuer(service)
    await service.gateway.read_index(request.timeout_s())
    _check_token(service, body.token)
    status = service.peer.status()
    urls = service.settings.peer_urls
    peers = {each.id: each.http or urls.get(each.id, "") for each in status.permanent}
    return WorkerJoinInfo(issuer.dump_worker_settings(), service.shards.local, peers, status.build)


def _check_token(service: HttpService, presented: str) -> str:
    """Return the ID of a join token for workers, or raise `ProblemError` (403)."""
    token = find_token(service, presented)
    if token is None:
        raise invalid_token(service, "quorate member join-token create --worker")
    if not token.is_reusable:
        detail = "this join token is not for workers; create one with `quorate member join-token create --worker`"
        raise ProblemError(403, "unknown_join_token", detail, field="token")
    return token.name


class WorkerSocket(web.WebSocketResponse):
    """An accepted upgrade. The server calls `serve` after it has released the request's permit."""

    def __init__(self, service: HttpService, links: WebSocketLinks, dialled: str) -> None:
        super().__init__(
            timeout=CLOSE_WAIT_S, heartbeat=HEARTBEAT_S, compress=False, max_msg_size=MAX_MESSAGE_BYTES + 1
        )
        self._service = service
        self._links = links
        self._dialled = dialled

    async def serve(self, raw: BaseRequest) -> None:
        link = WebSocketLink(self, self._links.settings)
        try:
            with suppress(OSError):  # The worker has gone, or has sent no handshake in time.
                await self._serve(link)
        except WireError as error:
            log.warning("worker_rejected", address=raw.remote, reason=str(error))
        finally:
            cast(HttpConnection, raw.protocol).force_close()

    async def _serve(self, link: WebSocketLink) -> None:
        links = self._links
        hello = await link.read_hello(links.settings.handshake_timeout_s)
        rejection = await self._admit(hello)
        if rejection is None:
            links.disconnect(hello.peer)  # The worker has given up that connection.
            if (reason := links.callbacks.on_hello(hello, None)) is not None:
                rejection = HandshakeRejection(reason[:MAX_REASON_LENGTH])
        # This does not wait, because nothing has been written yet. Another handshake therefore cannot intervene.
        await link.write_hello(rejection or links.callbacks.hello())
        if rejection is None:
            await links.run(hello.peer, link)

    async def _admit(self, hello: Hello) -> HandshakeRejection | None:
        peer = self._service.peer
        if not is_temporary(hello.peer):
            raise WireError("unknown_peer", f"{hello.peer!r} is not the ID of a worker")
        try:
            validate_hello(hello, self._links.callbacks.hello(), None, None)
            await self._service.gateway.await_done(partial(peer.temporary_peers.admit, hello), ADMISSION_TIMEOUT_S)
        except WireError as error:
            return HandshakeRejection(str(error)[:MAX_REASON_LENGTH], code="incompatible")
        except ProblemError as problem:
            return HandshakeRejection(problem.detail[:MAX_REASON_LENGTH], code=problem.kind)
        # This check is last, so that a worker learns of its removal from a restored cluster that has other peer IDs.
        if self._dialled != peer.id:
            # The worker logs each new reason, so this one must not depend on the peer that a load balancer chose.
            return HandshakeRejection("another peer has answered instead")
        return None


@route(api.WORKER_LINK)
async def open_worker_link(service: HttpService, request: HttpRequest, query: WorkerLinkQuery) -> web.StreamResponse:
    if not (presented := request.headers.get(api.JOIN_TOKEN_HEADER)):
        raise invalid_field(api.JOIN_TOKEN_HEADER, "this header is required; only `quorate worker` uses this endpoint")
    # A known token needs no quorum, so that the workers are connected by the time that a leader is elected.
    if find_token(service, presented) is None:
        await service.gateway.read_index(service.settings.request_timeout_s)
    request.connection.join_token = _check_token(service, presented)
    if service.worker_links is None:
        raise ProblemError(503, "join_disabled", "this peer is simulated, so workers cannot connect to it")
    request.connection.mark_established()
    return await accept_websocket(service, request, WorkerSocket(service, service.worker_links, query.peer))

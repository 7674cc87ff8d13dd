"""Every declared endpoint against every permission, in the caller's namespace and in a foreign one.

The tests are generated from the declarations in `quorate.api`. A new cluster-wide endpoint is covered automatically. A
new namespaced endpoint fails until `access_cases.py` shows how to call it for a real object.
"""

import dataclasses
import json
from contextlib import AbstractAsyncContextManager
from typing import Any, NamedTuple
from urllib.parse import urlencode

import pytest
from aiohttp import ClientResponse, WSServerHandshakeError

from quorate.api import channel
from quorate.api.endpoint import ANY_PERMISSION, Endpoint
from quorate.node.http import HttpSettings
from quorate.node.http.request import HttpRequest
from quorate.node.http.route import ROUTES, Router
from quorate.node.security.authorization import PERMISSIONS, Permissions
from quorate.node.security.tokens import hash_token
from quorate.scheduling.model.task import TaskId
from tests.node.http.access_cases import (
    CALLER,
    CASES,
    FOREIGN,
    OTHER,
    OWN,
    SECRET,
    Call,
    Scene,
    ended_task,
    outbox_entry,
)
from tests.node.http.channel_client import open_channel
from tests.node.http.conftest import JOIN_BUNDLE, OpenSite, Site
from tests.node.http.test_openapi import declared_endpoints

PUBLIC = {"livez", "readyz", "authorities", "join", "join_worker", "worker_link"}
"""The only operations that need no credentials. Those of joining peers and workers carry a join token."""
SHARED = {"openapi", "cluster", "configs", "config", "session_open", "namespaces", "outbox"}
"""Namespaced operations whose request refers to no namespace. Their response must not mention a foreign one."""
OWNED = {"session", "session_renew", "session_close", "session_acquire"}
"""Operations on an object that belongs to a principal. No permission gives access to that of another principal."""
ALSO_READ = {"update"}
"""Writes whose response is data of the object, so that they need `read` in addition to their own permission."""
PEER_ONLY = {"revocation_exchange"}
"""Operations that no client may call, whatever its permissions."""

SCOPED = frozenset([OWN])


ENDPOINTS = {endpoint.name: endpoint for endpoint in [*declared_endpoints(), *(route.endpoint for route in ROUTES)]}


class Reply(NamedTuple):
    status: int
    text: str


class Probe:
    """Calls the endpoints of one server with varying permissions."""

    def __init__(self, site: Site, principals: dict[str, Permissions], principal: str = CALLER) -> None:
        self.site = site
        self.principal = principal
        self._principals = principals

    async def call(self, name: str, call: Call, permissions: Permissions | None, token: str = CALLER) -> Reply:
        """Send a request while the caller has `permissions`, or is unlisted if they are None."""
        endpoint = ENDPOINTS[name]
        del self._principals[self.principal]
        if permissions is not None:
            self._principals[self.principal] = permissions
        try:
            return await self.exchange(endpoint, call, token)
        finally:
            self._principals[self.principal] = Permissions()

    async def exchange(self, endpoint: Endpoint[Any], call: Call, token: str) -> Reply:
        async with self.send(endpoint, call, token) as response:
            is_endless = response.content_type == "text/event-stream"
            return Reply(response.status, "" if is_endless else (await response.read()).decode(errors="replace"))

    def send(self, endpoint: Endpoint[Any], call: Call, token: str) -> AbstractAsyncContextManager[ClientResponse]:
        headers = {"Prefer": "wait=0", **({"Authorization": f"Bearer {token}"} if token else {})}
        path = endpoint.format_path(call.parameter)
        return self.site.http.request(endpoint.method, path, params=call.query, json=call.body, headers=headers)

    async def expect_denial(self, name: str, call: Call, permissions: Permissions | None) -> None:
        peer = self.site.peer
        before = peer.machine.index, len(peer.outbox.entries), len(peer.membership.changes)
        reply = await self.call(name, call, permissions)
        assert reply.status == 403, (permissions, call, reply)
        assert FOREIGN not in reply.text or FOREIGN in repr(call), "the denial reveals the namespace"
        assert (peer.machine.index, len(peer.outbox.entries), len(peer.membership.changes)) == before

    async def expect_access(self, name: str, call: Call, permissions: Permissions) -> Reply:
        reply = await self.call(name, call, permissions)
        if name in CASES:
            assert reply.status in range(200, 300), (permissions, call, reply)
        else:
            assert reply.status not in (401, 403, 500), (permissions, reply)
        assert "read" in permissions.granted or SECRET.decode() not in reply.text
        return reply


class ChannelProbe(Probe):
    """Sends each request on a new channel."""

    async def exchange(self, endpoint: Endpoint[Any], call: Call, token: str) -> Reply:
        try:
            client = await open_channel(self.site, {"Authorization": f"Bearer {token}"} if token else {})
        except WSServerHandshakeError as error:
            return Reply(error.status, "")
        target = f"{endpoint.format_path(call.parameter)}?{urlencode(call.query)}"
        headers = {"Prefer": "wait=0"} if "Prefer" in endpoint.headers else {}
        response = await client.request(endpoint.method, target, call.body, headers=headers)
        await client.socket.close()
        return Reply(response["status"], json.dumps(response.get("body")))


@pytest.fixture
async def probe(open_site: OpenSite) -> Probe:
    principals = {CALLER: Permissions(), OTHER: Permissions()}
    tokens = {hash_token(name): name for name in principals}
    settings = HttpSettings(requires_auth=True, tokens=tokens, principals=principals, join_issuer=JOIN_BUNDLE)
    return Probe(await open_site(settings), principals)


@pytest.mark.exhaustive(fast=12)
@pytest.mark.parametrize("name", sorted(ENDPOINTS))
async def test_endpoint_needs_its_permission_in_the_namespace_of_the_object(probe: Probe, name: str) -> None:
    await check_endpoint(probe, name)


@pytest.mark.parametrize("name", sorted(channel.OPERATIONS))
async def test_operation_needs_the_same_permissions_on_a_channel(probe: Probe, name: str) -> None:
    await check_endpoint(ChannelProbe(probe.site, probe._principals), name)


async def check_endpoint(probe: Probe, name: str) -> None:
    endpoint = ENDPOINTS[name]
    assert endpoint.public == (name in PUBLIC)
    if endpoint.public:
        assert (await probe.call(name, Call(), None, token="")).status not in (401, 403)
        return
    permission = endpoint.permission
    assert permission is not None, "the endpoint has no access rule"
    assert name in CASES or not endpoint.namespaced, "add a case for this endpoint to access_cases.py"
    own = foreign = Call("1")
    if name in CASES:
        own, foreign = await CASES[name](Scene(probe.site, OWN)), await CASES[name](Scene(probe.site, FOREIGN))

    assert (await probe.call(name, own, Permissions(), token="")).status == 401
    await probe.expect_denial(name, own, None)
    if name in PEER_ONLY:
        await probe.expect_denial(name, own, Permissions())
        return
    if permission == ANY_PERMISSION:
        await probe.expect_access(name, own, Permissions(SCOPED, frozenset()))
        return
    required = frozenset([permission])
    insufficient = PERMISSIONS - required
    required |= {"read"} if name in ALSO_READ else set()
    if permission == "metrics":
        insufficient -= {"read"}
        await probe.expect_access(name, own, Permissions(None, frozenset(["read"])))
    for granted in [*(frozenset([other]) for other in insufficient), insufficient]:
        for namespaces, call in [(SCOPED, own), (SCOPED, foreign), (None, own)]:
            await probe.expect_denial(name, call, Permissions(namespaces, granted))

    if not endpoint.namespaced:
        await probe.expect_denial(name, own, Permissions(SCOPED))
        await probe.expect_access(name, own, Permissions(None, required))
        return
    if name not in SHARED:
        await probe.expect_denial(name, foreign, Permissions(SCOPED, required))
        await probe.expect_denial(name, foreign, Permissions(SCOPED))
    if own.query.keys() == {"namespace"}:
        await probe.expect_denial(name, own._replace(query={}), Permissions(SCOPED))
    reply = await probe.expect_access(name, own, Permissions(SCOPED, required))
    assert FOREIGN not in reply.text
    if name in OWNED:
        await probe.expect_denial(name, foreign, Permissions())
    else:
        await probe.expect_access(name, foreign, Permissions(None, required))


@pytest.mark.parametrize("field", ["signal", "update"])
async def test_signal_with_start_never_reaches_or_reveals_the_workflow_of_another_tenant(
    probe: Probe, field: str
) -> None:
    body = {"handler": "cart", "allow_unknown_handler": True, "unique_key": "ada", "key": "k", field: {"name": "add"}}
    own, foreign = Call(body=body | {"namespace": OWN}), Call(body=body | {"namespace": FOREIGN})
    task = json.loads((await probe.expect_access("submit", foreign, Permissions())).text)["id"]
    await probe.expect_denial("submit", foreign, Permissions(SCOPED))
    await probe.expect_denial("submit", own, Permissions(SCOPED, frozenset(["submit"])))
    assert task not in (await probe.expect_access("submit", own, Permissions(SCOPED))).text
    used, unused = [await probe.call("reply", Call(task, query={"key": key}), Permissions(SCOPED)) for key in "kx"]
    assert (used.status, used.text) == (403, unused.text)


@pytest.mark.parametrize("name", sorted(ALSO_READ))
async def test_write_that_returns_data_needs_the_read_permission(probe: Probe, name: str) -> None:
    call = await CASES[name](Scene(probe.site, OWN))
    await probe.expect_denial(name, call, Permissions(None, PERMISSIONS - {"read"}))


def test_every_declared_endpoint_is_routed_and_every_case_is_used() -> None:
    assert {endpoint.name for endpoint in declared_endpoints()} == {route.endpoint.name for route in ROUTES}
    assert CASES.keys() | PUBLIC | SHARED | OWNED <= ENDPOINTS.keys()


def test_only_administrators_can_change_the_cluster_or_copy_its_state() -> None:
    for name, endpoint in ENDPOINTS.items():
        changes_cluster = endpoint.path.startswith("/v1/cluster") and endpoint.method != "GET" and name not in PUBLIC
        if changes_cluster or name in ("peer_drain", "peer_reload", "snapshot", "join_tokens"):
            assert (endpoint.permission, endpoint.namespaced) == ("admin", False), name


def test_read_permission_allows_no_changes() -> None:
    for name, endpoint in ENDPOINTS.items():
        if endpoint.permission in ("read", ANY_PERMISSION):
            assert endpoint.method in ("GET", "HEAD") or name == "wait", name


def test_endpoint_without_a_rule_cannot_be_routed(monkeypatch: pytest.MonkeyPatch) -> None:
    endpoint = dataclasses.replace(ENDPOINTS["get"], permission=None)
    monkeypatch.setattr("quorate.node.http.route.ROUTES", [ROUTES[0]._replace(endpoint=endpoint)])
    with pytest.raises(ValueError, match="must either declare a permission or be public"):
        Router()


def skip_object_check(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(HttpRequest, "authorize_object", lambda *_: None)


async def test_matrix_detects_a_handler_that_skips_its_check(probe: Probe, monkeypatch: pytest.MonkeyPatch) -> None:
    skip_object_check(monkeypatch)
    with pytest.raises(AssertionError, match="200"):
        await check_endpoint(probe, "conflict")


async def test_each_item_of_a_batch_acquisition_is_authorized(probe: Probe) -> None:
    items = [{"kind": "lock", "name": "it", "key": name, "body": {}, "namespace": name} for name in (FOREIGN, OWN)]
    call = Call(await Scene(probe.site, OWN).session(), body={"requests": items, "wait": 0})
    denied, granted = (await probe.call("session_acquire", call, Permissions(SCOPED))).text.splitlines()
    assert ('"status":403' in denied, '"status":200' in granted) == (True, True)


async def test_outbox_shows_and_counts_only_entries_in_the_callers_namespaces(probe: Probe) -> None:
    own = await outbox_entry(Scene(probe.site, OWN))
    await outbox_entry(Scene(probe.site, FOREIGN))
    reply = await probe.call("outbox", Call(), Permissions(SCOPED))
    page = json.loads(reply.text)
    assert ([entry["number"] for entry in page["entries"]], page["waiting"]) == ([int(own)], 1)


async def test_withdrawing_the_submission_of_another_principal_needs_operate(probe: Probe) -> None:
    scene = Scene(probe.site, OWN)
    probe.site.peer.isolated_s = 60.0
    call = Call(str((await scene.send("POST", "/v1/tasks?accept=local", scene.task_request, OTHER))["number"]))
    await probe.expect_denial("outbox_delete", call, Permissions(None, frozenset(["submit"])))
    await probe.expect_access("outbox_delete", call, Permissions(None, frozenset(["submit", "operate"])))


async def test_outbox_rejects_a_foreign_dependency_and_keeps_the_scope_of_an_unknown_one(probe: Probe) -> None:
    own, foreign = Scene(probe.site, OWN), Scene(probe.site, FOREIGN).task()
    probe.site.peer.isolated_s = 60.0
    call = Call(query={"accept": "local"}, body={**own.task_request, "after": [foreign]})
    await probe.expect_denial("submit", call, Permissions(SCOPED))
    call = call._replace(body={**own.task_request, "after": ["0" * 26]})
    assert (await probe.call("submit", call, Permissions(SCOPED))).status == 202
    assert [task.dependency_scope for task in probe.site.peer.outbox.tasks.values()] == [(OWN,)]


async def test_no_command_is_proposed_for_a_session_that_another_principal_could_still_open(probe: Probe) -> None:
    assert (await probe.call("session_close", Call("owner-0123"), Permissions(SCOPED))).status == 204
    assert (await probe.call("session_renew", Call("owner-0123"), Permissions(SCOPED))).status == 404
    assert probe.site.peer.called == []


async def test_idempotency_keys_of_a_token_and_a_certificate_cannot_collide(open_site: OpenSite) -> None:
    site = await open_site(HttpSettings(tokens={hash_token(name): name for name in ("client", "client/admin")}))
    for principal, key in [("client/admin", "k"), ("client", "admin/k")]:
        headers = {"Authorization": f"Bearer {principal}", "Idempotency_Key": key}
        assert (await site.post("/v1/kv/n/increment", {"delta": 1}, **headers))[0] == 200


async def test_wait_stream_hides_a_foreign_task_that_appears_after_the_request_was_authorized(
    probe: Probe, monkeypatch: pytest.MonkeyPatch
) -> None:
    peer = probe.site.peer
    task, find = await ended_task(Scene(probe.site, FOREIGN)), peer.find

    def miss_once(_task: TaskId) -> None:
        monkeypatch.setattr(peer, "find", find)

    monkeypatch.setattr(peer, "find", miss_once)
    reply = await probe.call("wait", Call(body={"ids": [task], "wait": 0}), Permissions(SCOPED))
    assert json.loads(reply.text)["status"] == 404

"""Uploads are bounded, and a blob's ID gives no access outside its namespace."""

import asyncio
from collections.abc import AsyncIterator

import msgspec

from quorate.consensus.protocol.commands import SetLimits
from quorate.conversion.blobs import identify
from quorate.node.http import HttpLimits, HttpSettings
from quorate.node.security.authorization import Permissions
from tests.node.http.conftest import OpenSite, Site
from tests.polling import wait_until

MIB = 1024 * 1024


async def upload(site: Site, data: bytes | AsyncIterator[bytes]) -> tuple[int, str]:
    async with site.http.post("/v1/blobs", data=data) as response:
        return response.status, (await response.json(content_type=None)).get("detail", "")


async def test_responses_do_not_reveal_whether_another_namespace_has_a_blob(open_site: OpenSite) -> None:
    site = await open_site(HttpSettings(principals={"anonymous": Permissions(frozenset({"default"}))}))
    stored, missing = site.peer.ports.blobs.files.write("bank", b"secret"), identify("bank", b"absent")
    assert await site.get(f"/v1/blobs/{stored}") == await site.get(f"/v1/blobs/{missing}")
    assert (await site.get(f"/v1/blobs/{stored}"))[0] == 403
    responses = [
        await site.post("/v1/tasks", {"handler": "builtin.echo", "args": [{"$quorate": "document", "id": blob}]})
        for blob in (stored, missing)
    ]
    assert responses[0] == responses[1]
    assert (responses[0][0], site.peer.submitted) == (400, [])


async def test_large_body_writes_nothing_to_a_foreign_namespace(open_site: OpenSite) -> None:
    principals = {"anonymous": Permissions(frozenset({"default"}))}
    site = await open_site(HttpSettings(principals=principals, limits=HttpLimits(request_bytes=1_000)))
    status, _ = await site.post("/v1/tasks", {"handler": "builtin.echo", "args": ["x" * 100_000], "namespace": "bank"})
    assert status == 403
    await wait_until(lambda: not site.peer.ports.blobs.files.inbox)


async def test_upload_without_a_declared_length_ends_at_the_size_limit(open_site: OpenSite) -> None:
    async def chunks() -> AsyncIterator[bytes]:
        yield bytes(1_001)

    site = await open_site(HttpSettings(limits=HttpLimits(args_bytes=1_000)))
    assert (await upload(site, chunks()))[0] == 413
    assert (await upload(site, bytes(1_000)))[0] == 201


async def test_full_store_rejects_an_upload_and_names_the_limit(site: Site) -> None:
    site.peer._apply(SetLimits(msgspec.structs.replace(site.peer.machine.limits, blob_bytes=MIB)))
    assert (await upload(site, bytes(MIB)))[0] == 201
    status, detail = await upload(site, b"more")
    assert (status, "limits.blob_bytes" in detail) == (429, True)


async def test_concurrent_uploads_are_limited(open_site: OpenSite) -> None:
    site = await open_site(HttpSettings(limits=HttpLimits(request_bytes=MIB, bodies_bytes=MIB)))
    may_end = asyncio.Event()

    async def chunks() -> AsyncIterator[bytes]:
        yield b"first"
        await may_end.wait()

    pending = asyncio.create_task(upload(site, chunks()))
    await wait_until(lambda: site.registry.get_sample_value("quorate_admission_body_bytes") == MIB)
    assert (await upload(site, b"second"))[0] == 429
    may_end.set()
    assert (await pending)[0] == (await upload(site, b"second"))[0] == 201

"""Uploads are bounded, and a blob's ID gives no access outside its namespace."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import msgspec
import pytest

from quorate.consensus.protocol.commands import SetLimits
from quorate.conversion.blobs import identify
from quorate.node.admission.documents import DecoderProcess, JobResult
from quorate.node.disk.blobs import BlobDirectory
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
    limit_store(site, MIB)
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


def limit_store(site: Site, size_bytes: int) -> None:
    site.peer._apply(SetLimits(msgspec.structs.replace(site.peer.machine.limits, blob_bytes=size_bytes)))


async def test_uploads_for_the_outbox_count_against_the_limit(site: Site) -> None:
    limit_store(site, MIB)
    for content, status in ((b"a", 201), (b"a", 201), (b"b", 429)):
        async with site.http.post("/v1/blobs?accept=local", data=content * 600_000) as response:
            assert response.status == status
    await wait_until(lambda: len(site.peer.ports.blobs.files.inbox) == 1)


async def test_rejected_large_body_leaves_no_file(open_site: OpenSite) -> None:
    site = await open_site(HttpSettings(limits=HttpLimits(request_bytes=1_000)))
    assert (await site.post("/v1/tasks", {"handler": "unknown", "args": ["x" * 100_000]}))[0] == 400
    await wait_until(lambda: not site.peer.ports.blobs.files.inbox)


async def test_repeated_submission_is_accepted_when_its_value_has_filled_the_store(site: Site) -> None:
    limit_store(site, MIB)
    request = {"handler": "builtin.echo", "args": ["x" * 600_000], "key": "scan"}
    first, second = [await site.post("/v1/tasks", request) for _ in range(2)]
    assert (first[0], second[0]) == (201, 201)
    assert first[1]["id"] == second[1]["id"]


@pytest.mark.parametrize(
    "content", [b'{"$quorate": "blob", "id": "%b"}' % identify("bank", b"x").encode(), rb'{"\u0024quorate": "other"}']
)
async def test_document_with_a_reference_or_a_malformed_tag_is_rejected(site: Site, content: bytes) -> None:
    document = {"$quorate": "document", "id": site.peer.ports.blobs.files.write("default", content)}
    assert (await site.post("/v1/tasks", {"handler": "builtin.echo", "args": [document]}))[0] == 400


async def test_repeated_document_is_decoded_outside_the_peer(
    site: Site, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    files = BlobDirectory(tmp_path)
    files.prepare()
    monkeypatch.setattr(site.peer.ports.blobs, "files", files)
    monkeypatch.setattr(DecoderProcess, "run", lambda *_: JobResult(problem=(413, "too_large", "decoder", "args")))
    document = {"$quorate": "document", "id": files.write("default", b'"%b"' % (b"x" * 100_000))}
    status, problem = await site.post("/v1/tasks", {"handler": "builtin.echo", "args": [document] * 10})
    assert (status, problem["detail"]) == (413, "decoder")

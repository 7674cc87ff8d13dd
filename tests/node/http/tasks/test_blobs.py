"""Uploads are bounded, and a blob's ID gives no access outside its namespace."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import msgspec
import pytest

from quorate.consensus.protocol.commands import Done, Outcome, Refused, SetLimits
from quorate.consensus.replica.proposer import Reply
from quorate.conversion.blobs import identify
from quorate.node.admission.documents import DecoderProcess, JobResult
from quorate.node.disk.blobs import BlobDirectory
from quorate.node.http import HttpLimits, HttpSettings
from quorate.node.http.blob_gateway import QUORUM_CHECK_S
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
        yield bytes(MIB)
        await may_end.wait()

    pending = asyncio.create_task(upload(site, chunks()))
    await wait_until(lambda: site.registry.get_sample_value("quorate_admission_body_bytes") == MIB)
    assert (await upload(site, bytes(100_000)))[0] == 429
    may_end.set()
    assert (await pending)[0] == (await upload(site, bytes(100_000)))[0] == 201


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


@pytest.mark.parametrize("is_inline", [False, True])
async def test_value_with_many_items_is_decoded_outside_the_peer(
    site: Site, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_inline: bool
) -> None:
    files = BlobDirectory(tmp_path)
    files.prepare()
    monkeypatch.setattr(site.peer.ports.blobs, "files", files)
    monkeypatch.setattr(DecoderProcess, "run", lambda _self, job, _files: reject(type(job).__name__))
    items: list[object] = [[]] * 30_000
    part = items if is_inline else {"$quorate": "document", "id": files.write("default", msgspec.json.encode(items))}
    _, problem = await site.post("/v1/tasks", {"handler": "builtin.echo", "args": [part] * 5})
    assert problem["detail"] == ("ShrinkJob" if is_inline else "CheckJob")


def reject(detail: str) -> JobResult:
    return JobResult(problem=(413, "too_large", detail, "args"))


async def test_stalled_upload_reserves_only_what_it_has_sent(open_site: OpenSite) -> None:
    site = await open_site(HttpSettings(limits=HttpLimits(request_bytes=MIB, bodies_bytes=MIB)))
    may_end = asyncio.Event()

    async def chunks() -> AsyncIterator[bytes]:
        yield bytes(20_000)
        await may_end.wait()

    pending = asyncio.create_task(upload(site, chunks()))
    await wait_until(lambda: bool(site.registry.get_sample_value("quorate_admission_body_bytes")))
    status, _ = await upload(site, bytes(100_000))
    may_end.set()
    assert (status, (await pending)[0]) == (201, 201)


@pytest.mark.parametrize(("isolated_s", "status"), [(0.0, 201), (60.0, 503)])
async def test_transfer_outlasts_the_timeout_only_while_there_is_a_quorum(
    site: Site, monkeypatch: pytest.MonkeyPatch, isolated_s: float, status: int
) -> None:
    outcomes: list[Outcome] = [Done(), Refused("no_quorum", "the value was not copied before the timeout")]

    def store(_blobs: object, deadline: float, reply: Reply) -> None:
        assert deadline <= site.peer.now() + QUORUM_CHECK_S
        reply(outcomes.pop(), 0)

    monkeypatch.setattr(site.peer, "isolated_s", isolated_s)
    monkeypatch.setattr(site.peer.blobs, "store", store)
    assert (await upload(site, bytes(MIB)))[0] == status


async def test_form_upload_is_rejected_instead_of_stored_with_its_envelope(site: Site) -> None:
    headers = {"Content-Type": "multipart/form-data; boundary=x"}
    async with site.http.post("/v1/blobs", data=b"--x\r\n\r\nscan\r\n--x--", headers=headers) as response:
        assert (response.status, "--data-binary" in await response.text()) == (415, True)

"""HTTP endpoint that lists peer failures."""

import asyncio

from quorate.cli import main
from quorate.consensus.protocol.commands import OpenSession, PeerDescriptor
from tests.node.http.conftest import Site
from tests.node.http.fake_peer import HANDLERS, ME


async def test_peer_failure_report_includes_impact_recovery_plan_and_progress(site: Site) -> None:
    assert await site.get("/v1/failures") == (200, {"failures": []})
    task = site.peer.put()
    site.peer.start(task)
    site.peer._apply(OpenSession(ME, 7, 5_000, PeerDescriptor("", 4, HANDLERS)))
    _, data = await site.get("/v1/failures")
    (failure,) = data["failures"]
    assert (failure["id"], failure["peer"], failure["assessment"]["kind"]) == (1, ME, "restarted")
    assert (failure["assessment"]["running"], failure["assessment"]["unavailable_handlers"]) == (1, [])
    assert failure["plan"] == {"action": "elsewhere", "expected_s": 0.1}
    assert failure["result"] == {"recovered_s": None, "returned_s": 0.0, "remaining": 1}


async def test_list_of_peer_failures_can_be_read_without_quorum_using_a_stale_read(site: Site) -> None:
    site.peer.quorum = False
    argv = ["--endpoints", f"127.0.0.1:{site.port}", "--timeout", "1", "member", "failures"]
    assert await asyncio.to_thread(main, argv) == 5
    assert await asyncio.to_thread(main, [*argv, "--consistency", "stale"]) == 0

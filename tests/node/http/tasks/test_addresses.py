"""Every endpoint of a task accepts an address, and reveals nothing about the keys of another tenant."""

from typing import Any

import pytest

from quorate.api.workflows import REPLY
from quorate.node.security.authorization import PERMISSIONS, Permissions
from quorate.scheduling.model.options import TaskOptions
from tests.node.http.access_cases import CASES, FOREIGN, OWN, Call, Scene
from tests.node.http.conftest import Site
from tests.node.http.test_access_matrix import ENDPOINTS, SCOPED, Probe, probe

__all__ = ["probe"]

UNIQUE = TaskOptions(unique_key="u")
PATH = "/v1/tasks/handler=shop.charge,unique_key=u"


class KeyedScene(Scene):
    def task(self, **fields: Any) -> Any:
        return super().task(key="k", **fields)


def readdress(call: Call, address: str) -> Call:
    return call._replace(parameter=(address, *call.parameter[1:]) if isinstance(call.parameter, tuple) else address)


@pytest.mark.exhaustive
@pytest.mark.parametrize("name", sorted(name for name, each in ENDPOINTS.items() if "/tasks/{id}" in each.path))
async def test_address_needs_read_and_the_endpoints_permission_in_its_namespace(probe: Probe, name: str) -> None:
    call = await CASES[name](KeyedScene(probe.site, OWN))
    own, foreign = (readdress(call, f"namespace={namespace},key=k") for namespace in (OWN, FOREIGN))
    without_task = await probe.call(name, foreign, Permissions(SCOPED))
    secret = KeyedScene(probe.site, FOREIGN).task(held=True)
    assert await probe.call(name, foreign, Permissions(SCOPED)) == without_task
    await probe.expect_denial(name, foreign, Permissions(SCOPED))
    await probe.expect_denial(name, readdress(call, f"id={secret},namespace={OWN},key=k"), Permissions(SCOPED))
    await probe.expect_denial(name, own, Permissions(SCOPED, PERMISSIONS - {"read"}))
    await probe.expect_access(name, own, Permissions(SCOPED))


async def test_repeated_cancellation_does_not_reach_a_later_run(site: Site) -> None:
    first = site.peer.put(options=UNIQUE)
    assert (await site.post(f"{PATH}/cancel", {}, Idempotency_Key="k"))[1]["id"] == first
    second = site.peer.put(options=UNIQUE)
    assert (await site.post(f"{PATH}/cancel", {}, Idempotency_Key="k"))[1]["id"] == first
    assert second in site.peer.machine.tasks


async def test_outcome_of_an_update_is_read_from_the_run_that_received_it(site: Site) -> None:
    first = site.peer.put(options=UNIQUE)
    assert (await site.post(f"{PATH}/updates/add", {}, Idempotency_Key="k"))[0] == 202
    site.peer.succeed(first, b"1")
    site.peer.put(options=UNIQUE)
    _, info = await site.get(REPLY.path.replace("/v1/tasks/{id}", PATH) + "?key=k")
    assert (info["task"], info["state"]) == (first, "unread")


async def test_signal_follows_a_key_that_changes_hands_after_the_lookup(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    runs, propose = [site.peer.put(options=UNIQUE)], site.peer.propose

    def hand_over_and_propose(*arguments: Any) -> None:
        if len(runs) == 1:
            site.peer.succeed(runs[0], b"1")
            runs.append(site.peer.put(options=UNIQUE))
        propose(*arguments)

    monkeypatch.setattr(site.peer, "propose", hand_over_and_propose)
    for _ in range(2):
        status, info = await site.post(f"{PATH}/signals/item", {}, Idempotency_Key="k")
        assert (status, info["id"], info["workflow"]["unread_signals"]) == (200, runs[1], 1)


async def test_incomplete_history_resolves_only_unfinished_tasks(site: Site) -> None:
    task = site.peer.put(options=UNIQUE)
    site.peer.history_complete = False
    assert (await site.get(PATH))[1]["id"] == task
    site.peer.succeed(task, b"1")
    assert [(await site.get(path))[0] for path in (PATH, "/v1/tasks/key=other")] == [503, 503]

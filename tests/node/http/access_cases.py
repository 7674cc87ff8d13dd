"""For each endpoint, a function that creates real objects in a namespace and returns a valid request for them."""

from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple

from quorate.api import locks
from quorate.api.endpoint import Endpoint, PathParameter
from quorate.consensus.protocol.commands import AppendJournal, SaveCheckpoint, SendSignal, SetResult
from quorate.scheduling.model.effects import Checkpoint, checksum_of
from quorate.scheduling.model.journal import WorkflowStatus
from quorate.scheduling.model.published import Publication
from quorate.scheduling.model.task import TaskId
from tests.consensus.fsm.reconciliation.builders import episode, offline_result, outbox_task, with_rule
from tests.node.http.conftest import Site

CALLER = "caller"
OTHER = "other"
OWN = "shop"
FOREIGN = "bank"
SECRET = b'"confidential"'
"""The result or state of the tasks that the cases create, which only a principal with `read` may see."""


class Call(NamedTuple):
    """The path parameter, query and body of a request."""

    parameter: PathParameter = ""
    query: dict[str, str] = {}  # noqa: RUF012
    body: object = None


class Scene:
    """Creates objects in one namespace. The caller has full access while a case runs."""

    def __init__(self, site: Site, namespace: str) -> None:
        self.site = site
        self.namespace = namespace
        self.query = {"namespace": namespace}
        self.task_request = {"handler": "shop.charge", "namespace": namespace}

    async def send(self, method: str, path: str, body: object = None, principal: str = CALLER) -> Any:
        headers = {"Authorization": f"Bearer {principal}", "Prefer": "wait=0"}
        async with self.site.http.request(method, path, json=body, headers=headers) as response:
            assert response.ok, await response.text()
            return await response.json(content_type=None)

    async def send_here(self, method: str, path: str, body: object = None) -> Any:
        return await self.send(method, f"{path}?namespace={self.namespace}", body)

    def task(self, **fields: Any) -> TaskId:
        return self.site.peer.put(namespace=self.namespace, principal=OTHER, **fields)

    async def session(self) -> str:
        """Open a session. Sessions belong to principals, so the foreign one is opened by another principal."""
        owner = CALLER if self.namespace == OWN else OTHER
        return str((await self.send("POST", "/v1/sessions", {"ttl": 60}, owner))["id"])


Case = Callable[[Scene], Awaitable[Call]]
Step = Callable[[Scene], Awaitable[object]]


def named(body: object = None, *steps: Step, name: str = "it") -> Case:
    """Build the case of an object that a name and the `namespace` parameter identify."""

    async def case(scene: Scene) -> Call:
        for step in steps:
            await step(scene)
        return Call(name, scene.query, body)

    return case


def send(method: str, path: str, body: object = None) -> Step:
    return lambda scene: scene.send_here(method, path, body)


def plain(build: Callable[[Scene], Call]) -> Case:
    async def case(scene: Scene) -> Call:
        return build(scene)

    return case


def by_id(create: Callable[[Scene], Awaitable[str]], body: object = None) -> Case:
    async def case(scene: Scene) -> Call:
        return Call(await create(scene), body=body)

    return case


def listing(create: Step) -> Case:
    return named(None, create)


# --- Tasks


async def held_task(scene: Scene) -> str:
    return scene.task(held=True)


async def cancel_in_bulk(scene: Scene) -> Call:
    await held_task(scene)
    return Call(body={"action": "cancel", "filter": scene.query})


async def ended_task(scene: Scene) -> str:
    task = scene.task()
    scene.site.peer.succeed(task, SECRET)
    return task


async def failed_task(scene: Scene) -> str:
    task = scene.task()
    scene.site.peer.fail(task)
    return task


async def task_with_checkpoint(scene: Scene) -> str:
    task = scene.task()
    scene.site.peer._apply(SaveCheckpoint(task, scene.site.peer.start(task), Checkpoint(SECRET, checksum_of(SECRET))))
    return task


async def uploaded_blob(scene: Scene) -> str:
    return str((await scene.send_here("POST", "/v1/blobs", "confidential"))["id"])


async def signal_task(scene: Scene) -> Call:
    task = scene.task(held=True)
    scene.site.peer._apply(SendSignal(task, "earlier", SECRET))
    return Call((task, "approval"), body={"value": True})


async def signalled_task(scene: Scene) -> str:
    return (await signal_task(scene)).parameter[0]  # type: ignore[index]


async def pending_update(scene: Scene) -> Call:
    task = scene.task(held=True)
    scene.site.peer._apply(SendSignal(task, "add", SECRET, "click"))
    return Call(task, query={"key": "click"})


async def publishing_task(scene: Scene) -> str:
    peer, task = scene.site.peer, scene.task()
    status = WorkflowStatus(1, published={"stage": Publication(SECRET, (1, 0, 1, 0))})
    peer._apply(AppendJournal(task, peer.start(task), 1, status, ()))
    return task


async def wait_for_task(scene: Scene) -> Call:
    return Call(body={"ids": [await ended_task(scene)], "wait": 0})


async def conflict(scene: Scene) -> str:
    peer, options = scene.site.peer, with_rule("ask")
    peer.succeed(scene.task(key="k", options=options), SECRET)
    number = 1 if scene.namespace == OWN else 2
    result = offline_result(outbox_task(number, key="k", namespace=scene.namespace, options=options), SetResult(SECRET))
    peer.heal(episode(peer=f"peer-{number}"), result)
    return str((await scene.send_here("GET", "/v1/conflicts"))["conflicts"][0]["id"])


async def outbox_entry(scene: Scene) -> str:
    scene.site.peer.isolated_s = 60.0
    return str((await scene.send("POST", "/v1/tasks?accept=local", scene.task_request))["number"])


# --- Other resources

SCHEDULE = {"rule": "0 * * * *", "task": {"handler": "shop.charge"}}
PUT_SCHEDULE = send("PUT", "/v1/schedules/it", SCHEDULE)
PUT_VALUE = send("PUT", "/v1/kv/it", 1)
PROPOSAL = {"value": 1, "voters": {"ann": 1, "bob": 1}}
PROPOSE = send("POST", "/v1/votes/it/propose", PROPOSAL)
ARRIVAL = {"party": "ann", "parties": 2}
ARRIVE = send("POST", "/v1/barriers/it/arrive", ARRIVAL)
ENTER = send("POST", "/v1/barriers/it/arrive", {"party": "ann", "parties": 1, "style": "double"})


async def pause_namespace(scene: Scene) -> Call:
    target = {"kind": "namespace", "name": scene.namespace}
    await scene.send("POST", "/v1/pauses", target)
    return Call(query=target)


async def config(scene: Scene) -> str:
    await scene.send("PUT", "/v1/configs/it", {})
    return "it"


async def rollout(scene: Scene) -> str:
    await scene.send("PUT", "/v1/rollouts/it", {"kind": "flag", "percent": 10})
    return "it"


async def batch_acquire(scene: Scene) -> Call:
    item = {"kind": "lock", "name": "it", "key": "k", "body": {}, "namespace": OWN}
    return Call(await scene.session(), body={"requests": [item], "wait": 0})


def primitive_cases() -> dict[Endpoint[Any], Case]:
    holder = {"owner": "ann"}
    request = {**holder, "ttl": 60}
    acquire, campaign = (
        send("POST", endpoint.format_path("it"), request) for endpoint in (locks.ACQUIRE, locks.CAMPAIGN)
    )

    async def proclaim(scene: Scene) -> Call:
        grant: Any = await campaign(scene)
        return Call("it", scene.query, {**holder, "fence": grant["fence"], "value": 1})

    return {
        **dict.fromkeys([locks.ACQUIRE, locks.CAMPAIGN], named(request)),
        **dict.fromkeys([locks.RENEW, locks.RELEASE], named(holder, acquire)),
        **dict.fromkeys([locks.RENEW_ELECTION, locks.RESIGN], named(holder, campaign)),
        **dict.fromkeys([locks.FORCE_RELEASE, locks.GET, locks.LIST], named(None, acquire)),
        **dict.fromkeys(
            [locks.FORCE_RELEASE_ELECTION, locks.GET_ELECTION, locks.LIST_ELECTIONS], named(None, campaign)
        ),
        **dict.fromkeys([locks.PROCLAIM, locks.PROCLAIM_ELECTION], proclaim),
    }


CASES: dict[str, Case] = {
    **{endpoint.name: case for endpoint, case in primitive_cases().items()},
    **dict.fromkeys(["get", "exists", "timeline", "logs", "progress", "why", "placement"], by_id(ended_task)),
    **dict.fromkeys(["list", "events"], listing(ended_task)),
    **dict.fromkeys(["ready", "cancel"], by_id(held_task)),
    **dict.fromkeys(["statistics", "failure_summary"], listing(failed_task)),
    "health": listing(conflict),
    "submit": plain(lambda scene: Call(body=scene.task_request)),
    "blob_upload": plain(lambda scene: Call(query=scene.query, body=[1])),
    "blob_download": by_id(uploaded_blob),
    "retry": by_id(failed_task),
    "checkpoints": by_id(task_with_checkpoint),
    "restore": by_id(task_with_checkpoint, {"checkpoint": 1}),
    "signal": signal_task,
    "update": signal_task,
    "reply": pending_update,
    "journal": by_id(signalled_task),
    "published": by_id(publishing_task),
    "wait": wait_for_task,
    "bulk": cancel_in_bulk,
    **dict.fromkeys(["outbox", "outbox_entry", "outbox_delete"], by_id(outbox_entry)),
    "queues": listing(held_task),
    "conflicts": listing(conflict),
    "conflict": by_id(conflict),
    "conflict_resolve": by_id(conflict, {"keep": "cluster"}),
    "reconciliations": by_id(conflict),
    **dict.fromkeys(["session", "session_renew", "session_close"], by_id(Scene.session)),
    "session_open": plain(lambda _: Call(body={"ttl": 60})),
    "session_acquire": batch_acquire,
    **dict.fromkeys(["barrier", "barriers", "barrier_release"], named(None, ARRIVE)),
    "barrier_arrive": named(ARRIVAL),
    "barrier_leave": named({"party": "ann"}, ENTER),
    **dict.fromkeys(["vote", "votes", "vote_close"], named(None, PROPOSE)),
    "vote_propose": named(PROPOSAL),
    "vote_cast": named({"voter": "ann", "choice": "yes"}, PROPOSE),
    **dict.fromkeys(["kv_get", "kv_list", "kv_delete"], named(None, PUT_VALUE)),
    "kv_put": named(2, PUT_VALUE),
    "kv_increment": named({"delta": 1}, PUT_VALUE),
    **dict.fromkeys(
        ["schedule", "schedules", "schedule_delete", "schedule_pause", "schedule_resume"],
        named(None, PUT_SCHEDULE),
    ),
    "schedule_trigger": named({}, PUT_SCHEDULE),
    "schedule_set": named(SCHEDULE),
    **dict.fromkeys(["namespace", "namespace_reset"], plain(lambda scene: Call(scene.namespace))),
    "namespace_set": plain(lambda scene: Call(scene.namespace, body={"weight": 2})),
    "pause": plain(lambda scene: Call(body={"kind": "queue", "name": f"{scene.namespace}/default"})),
    "resume": pause_namespace,
    **dict.fromkeys(["namespaces", "cluster", "cluster_activity", "openapi", "metrics", "snapshot"], by_id(held_task)),
    **dict.fromkeys(["config", "configs", "config_delete"], by_id(config)),
    "config_put": by_id(config, {}),
    **dict.fromkeys(["rollout", "rollouts", "rollout_promote", "rollout_rollback", "rollout_delete"], by_id(rollout)),
    "rollout_set": by_id(rollout, {"kind": "flag", "percent": 20}),
    **dict.fromkeys(["peer_pause", "peer_resume", "peer_drain", "peer_remove"], plain(lambda _: Call("b"))),
    "peer_add": plain(lambda _: Call(body={"id": "c", "role": "nonvoter"})),
    "leader_transfer": plain(lambda _: Call(body={"to": "a"})),
}
"""The cases by operation name. Every namespaced endpoint must have one."""

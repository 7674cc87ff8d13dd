"""Guarantee 11 on a real peer: a principal reaches nothing outside its namespaces, even through a reference.

`tests/node/http/test_access_matrix.py` covers direct access to each endpoint.
"""

import http.client
import json
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any, NamedTuple

import pytest

import quorate
from quorate.context import StagedHandle
from quorate.node.security import authorization, tokens
from quorate.scheduling.model.task import TaskId
from tests.live.processes import LiveCluster
from tests.polling import eventually

pytestmark = pytest.mark.xdist_group("tenant_isolation")

SECRET = "the-bank-secret"
PRINCIPALS = """
tokens: {file: tokens.yaml}
principals:
  root: {}
  shop: {namespaces: [shop]}
  quiet: {namespaces: [quiet]}
  both: {namespaces: [shop, bank]}
  producer: {permissions: [submit]}
  operator: {permissions: [read, operate]}
  janitor: {permissions: [operate]}
"""
NAMES = ("root", "shop", "quiet", "both", "producer", "operator", "janitor", "unlisted")

Json = dict[str, Any]


@quorate.task(name="tenants.secret")
def secret() -> str:
    return SECRET


@quorate.task(name="tenants.leak")
def leak() -> None:
    raise RuntimeError(SECRET)


@quorate.task(name="tenants.identity")
def identity(value: Any = None) -> Any:
    return value


@quorate.task(name="tenants.whoami")
def whoami() -> str:
    return quorate.current().principal


@quorate.task(name="tenants.follow")
def follow(task: str, detached: bool = False) -> str:
    """Stage a task that receives the result of `task`."""
    context = quorate.current()
    submit = context.submit_detached if detached else context.submit
    return submit(identity, StagedHandle(TaskId(task))).id


@quorate.task(name="tenants.chain")
def chain() -> None:
    context = quorate.current()
    context.submit(identity, context.submit(identity, 1))


@quorate.workflow(name="tenants.cross")
def cross() -> None:
    secret.options(namespace="bank").submit().result()


class Reply(NamedTuple):
    status: int
    text: str

    @property
    def json(self) -> Any:
        return json.loads(self.text)


class Tenants:
    """Sends requests to one peer as any of the principals."""

    def __init__(self, port: int, secrets: dict[str, str]) -> None:
        self._port = port
        self._secrets = secrets

    def request(self, principal: str, method: str, path: str, body: object = None, **headers: str) -> Reply:
        fields = {"Content-Type": "application/json", **{name.replace("_", "-"): v for name, v in headers.items()}}
        if principal:
            fields["Authorization"] = f"Bearer {self._secrets[principal]}"
        data = body if isinstance(body, str) or body is None else json.dumps(body)
        with closing(http.client.HTTPConnection("127.0.0.1", self._port, timeout=30)) as connection:
            connection.request(method, path, data, fields)
            response = connection.getresponse()
            return Reply(response.status, response.read().decode(errors="replace"))

    def post(self, principal: str, path: str, body: object = None, **headers: str) -> Reply:
        return self.request(principal, "POST", path, body, **headers)

    def get(self, principal: str, path: str) -> Reply:
        return self.request(principal, "GET", path)

    def create(self, principal: str, path: str, body: object) -> str:
        reply = self.post(principal, path, body)
        assert reply.status == 201, reply
        return str(reply.json["id"])

    def run(self, principal: str, handler: str, namespace: str, **fields: object) -> Any:
        """Submit a task as `principal` and return its final state as `root` sees it."""
        return self.wait(self.create(principal, "/v1/tasks", {"handler": handler, "namespace": namespace, **fields}))

    def wait(self, task: str) -> Any:
        return self.get("root", f"/v1/tasks/{task}?wait=20").json


@pytest.fixture(scope="module")
def tenants(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Tenants]:
    directory: Path = tmp_path_factory.mktemp("tenants")
    cluster = LiveCluster(directory, "a", PRINCIPALS)
    secrets = {name: tokens.create(directory / "tokens.yaml", name) for name in NAMES}
    with quorate.Peer(cluster.file, "a", [secret, leak, identity, whoami, follow, chain, cross]):
        eventually(lambda: cluster.is_ready("a"), 30, "the peer is ready")
        yield Tenants(cluster.http_port["a"], secrets)


@pytest.fixture(scope="module")
def foreign(tenants: Tenants) -> str:
    """The ID of a task in the namespace `bank` whose result is `SECRET`."""
    task = tenants.run("root", "tenants.secret", "bank")
    assert task["result"] == SECRET
    return str(task["id"])


def reader_of(task: str) -> Json:
    return {"handler": "tenants.identity", "namespace": "shop", "after": [task], "args": {"value": {"$result": task}}}


def submit_stream(tenants: Tenants, principal: str, task: Json) -> Reply:
    reply = tenants.post(principal, "/v1/tasks", json.dumps(task) + "\n", Content_Type="application/x-ndjson")
    return Reply(reply.json["status"], reply.text)


def submit_with_config(tenants: Tenants, principal: str, task: Json) -> Reply:
    assert tenants.request("root", "PUT", "/v1/configs/quick", {"timeout": 60}).status == 200
    return tenants.post(principal, "/v1/tasks", {**task, "config": "quick"})


SUBMISSION_PATHS: dict[str, Callable[[Tenants, str, Json], Reply]] = {
    "single": lambda tenants, principal, task: tenants.post(principal, "/v1/tasks", task),
    "batch": lambda tenants, principal, task: tenants.post(principal, "/v1/tasks", {"tasks": [task]}),
    "ndjson": submit_stream,
    "local": lambda tenants, principal, task: tenants.post(principal, "/v1/tasks?accept=local", task),
    "config": submit_with_config,
}


@pytest.mark.parametrize("path", SUBMISSION_PATHS)
def test_principal_cannot_depend_on_a_task_that_it_may_not_read(tenants: Tenants, foreign: str, path: str) -> None:
    submit = SUBMISSION_PATHS[path]
    for principal in ("shop", "producer"):
        reply = submit(tenants, principal, reader_of(foreign))
        assert reply.status == 403, (principal, reply)
        assert "after" in reply.json["field"]
        assert "bank" not in reply.text
    assert submit(tenants, "both", reader_of(foreign)).status == 201


@pytest.mark.parametrize("detached", [False, True])
def test_handler_cannot_stage_a_dependency_on_a_task_that_its_principal_may_not_read(
    tenants: Tenants, foreign: str, detached: bool
) -> None:
    for principal in ("shop", "producer"):
        parent = tenants.run(principal, "tenants.follow", "shop", args=[foreign, detached])
        assert parent["state"] == "failed", principal
        assert "permission denied" in parent["error"]["message"]
    parent = tenants.run("both", "tenants.follow", "shop", args=[foreign, detached])
    assert tenants.wait(parent["result"])["result"] == SECRET


def test_tasks_of_a_ready_made_workflow_have_the_permissions_of_its_submitter(tenants: Tenants, foreign: str) -> None:
    own = tenants.run("shop", "builtin.parallel", "shop", args={"tasks": ["tenants.whoami"]})
    assert own["result"] == ["shop"]
    for task in ({"handler": "tenants.secret", "namespace": "bank"}, {"handler": "tenants.whoami", "after": [foreign]}):
        denied = tenants.run("shop", "builtin.parallel", "shop", args={"tasks": [task]})
        assert "permission denied" in denied["error"]["message"]


def allow_every_dependency(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(authorization.Caller, "dependency_scope", property(lambda _caller: None))


def test_isolation_test_detects_an_unchecked_dependency(
    tenants: Tenants, foreign: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    allow_every_dependency(monkeypatch)
    with pytest.raises(AssertionError, match="shop"):
        test_principal_cannot_depend_on_a_task_that_it_may_not_read(tenants, foreign, "single")


def test_tasks_of_one_request_may_depend_on_each_other_without_the_read_permission(tenants: Tenants) -> None:
    tasks = [{"handler": "tenants.secret", "namespace": "shop", "ref": "first"}, reader_of("first")]
    assert tenants.post("producer", "/v1/tasks", {"tasks": tasks}).status == 201
    assert tenants.run("producer", "tenants.chain", "shop")["state"] == "succeeded"


def test_unknown_dependency_is_rejected_for_a_tenant(tenants: Tenants) -> None:
    for submit in SUBMISSION_PATHS.values():
        assert submit(tenants, "shop", reader_of("0" * 26)).status == 400


def test_waiting_for_a_result_needs_the_read_permission(tenants: Tenants) -> None:
    task = {"handler": "tenants.secret"}
    for path, body in [
        ("/v1/tasks", task),
        ("/v1/tasks", {"tasks": [task]}),
    ]:
        reply = tenants.post("producer", path, body, Prefer="wait=10")
        assert (reply.status, reply.json.get("field")) == (403, "Prefer"), reply


@pytest.mark.parametrize("handler", ["tenants.secret", "tenants.leak"])
def test_repeated_submission_shows_no_outcome_without_the_read_permission(tenants: Tenants, handler: str) -> None:
    task = {"handler": handler, "key": f"repeat-{handler}", "on_failure": {"handler": "tenants.secret"}}
    created = tenants.create("producer", "/v1/tasks", task)
    assert SECRET in json.dumps(tenants.wait(created))
    for path, body in [("/v1/tasks", task), ("/v1/tasks", {"tasks": [task]}), ("/v1/tasks?accept=local", task)]:
        reply = tenants.post("producer", path, body)
        assert (reply.status, created in reply.text, SECRET in reply.text) == (201, True, False), reply


def test_key_of_another_principal_is_not_replayed_without_the_read_permission(tenants: Tenants) -> None:
    task = {"handler": "tenants.secret", "namespace": "shop", "key": "roots-key", "ref": "first"}
    tenants.create("root", "/v1/tasks", task)
    assert tenants.post("producer", "/v1/tasks", {"tasks": [task, reader_of("first")]}).status == 422


def test_operate_permission_alone_reveals_no_task_data(tenants: Tenants) -> None:
    held = tenants.create("root", "/v1/tasks", {"handler": "tenants.identity", "args": [SECRET], "held": True})
    reply = tenants.post("janitor", f"/v1/tasks/{held}/cancel", {})
    assert (reply.status, reply.json["state"], SECRET in reply.text) == (200, "cancelled", False)
    schedule = {"rule": "0 0 1 1 *", "task": {"handler": "tenants.identity", "args": [SECRET]}}
    assert tenants.request("root", "PUT", "/v1/schedules/yearly", schedule).status == 201
    reply = tenants.post("janitor", "/v1/schedules/yearly/pause", {})
    assert (reply.status, SECRET in reply.text) == (200, False)
    preview = {"action": "purge", "all": True, "dry_run": True}
    assert tenants.post("janitor", "/v1/tasks/bulk", preview).status == 403
    assert tenants.post("operator", "/v1/tasks/bulk", preview).status == 200


def test_purge_of_a_workflow_needs_access_to_all_its_descendants(tenants: Tenants) -> None:
    workflow = tenants.run("both", "tenants.cross", "shop")["id"]
    request = {"action": "purge", "filter": {"namespace": "shop", "ids": [workflow]}}
    reply = tenants.post("shop", "/v1/tasks/bulk", request)
    assert (json.loads(reply.text.splitlines()[0])["status"], "bank" in reply.text) == (403, False)
    assert len(tenants.get("root", f"/v1/tasks?root={workflow}").json["tasks"]) == 1
    tenants.post("both", "/v1/tasks/bulk", request)
    assert tenants.get("root", f"/v1/tasks?root={workflow}").json["tasks"] == []


def test_denial_does_not_name_the_namespace_of_a_foreign_task(tenants: Tenants, foreign: str) -> None:
    reply = tenants.get("shop", f"/v1/tasks/{foreign}")
    assert (reply.status, "bank" in reply.text) == (403, False)


def test_explanation_does_not_describe_a_foreign_dependency(tenants: Tenants) -> None:
    held = tenants.create("root", "/v1/tasks", {"handler": "tenants.secret", "namespace": "bank", "held": True})
    blocked = tenants.create("root", "/v1/tasks", reader_of(held))
    assert "tenants.secret" in tenants.get("both", f"/v1/tasks/{blocked}/why").text
    reply = tenants.get("shop", f"/v1/tasks/{blocked}/why")
    assert (reply.json["waits_for"], reply.json["held_descendants"]) == ([], [])
    assert ("tenants.secret" in reply.text, "held" in reply.text.replace("held_descendants", "")) == (False, False)


def test_cluster_status_counts_only_readable_tasks(tenants: Tenants) -> None:
    for namespace in ("quiet", "bank", "bank"):
        tenants.create("root", "/v1/tasks", {"handler": "builtin.noop", "namespace": namespace, "held": True})
    status = tenants.get("quiet", "/v1/cluster").json
    assert (status["live_tasks"], status["tasks"]) == (1, {})


def test_deadlock_report_names_nothing_in_another_namespace(tenants: Tenants) -> None:
    def acquire(principal: str, owner: str, namespace: str, name: str) -> Reply:
        body = {"owner": owner, "ttl": 60, "wait": 60}
        return tenants.post(principal, f"/v1/locks/{name}/acquire?namespace={namespace}", body, Prefer="wait=0")

    assert acquire("shop", "till", "shop", "left").status == 200
    assert acquire("root", "bridge", "shop", "right").status == 200
    assert acquire("root", "teller", "bank", "vault").status == 200
    assert acquire("root", "teller", "shop", "left").status == 202
    assert acquire("root", "bridge", "bank", "vault").status == 202
    reply = acquire("shop", "till", "shop", "right")
    assert (reply.status, "deadlock" in reply.text, "vault" in reply.text) == (409, True, False), reply


@pytest.mark.parametrize(
    ("method", "path", "body"),
    [
        ("DELETE", "/v1/cluster/peers/c", None),
        ("POST", "/v1/cluster/peers", {"id": "c", "role": "nonvoter"}),
        ("POST", "/v1/cluster/leader", {"to": "a"}),
        ("POST", "/v1/cluster/level", {}),
        ("POST", "/v1/peers/c/drain", {}),
        ("POST", "/v1/peers/c/reload", {}),
        ("GET", "/v1/cluster/join-tokens", None),
    ],
)
def test_operator_cannot_manage_membership_or_leadership(tenants: Tenants, method: str, path: str, body: Any) -> None:
    assert tenants.request("operator", method, path, body).status == 403


@pytest.mark.parametrize("path", ["/v1/snapshot", "/v1/tasks", "/v1/cluster/peers", "/readyz?verbose"])
def test_unlisted_principal_is_denied(tenants: Tenants, path: str) -> None:
    assert tenants.get("unlisted", path).status == 403


def test_percent_encoding_does_not_bypass_authentication_of_verbose_health_checks(tenants: Tenants) -> None:
    assert tenants.get("", "/readyz?%76erbose").status == 401

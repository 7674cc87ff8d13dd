"""Fuzz a real peer with requests that schemathesis generates from `/openapi.json`.

No response may be a server error or differ from the document. Random IDs would only produce 404, so each operation also
gets a valid example, and most generated requests are redirected to resources that exist.

For a longer run, set `QUORATE_FUZZ_EXAMPLES` (requests per operation and mode) and `QUORATE_FUZZ_SEED`.
"""

import itertools
import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any
from unittest import SkipTest

import pytest
from hypothesis import HealthCheck, Phase, given, seed, settings
from hypothesis.errors import Unsatisfiable

from tests.live.processes import LiveCluster
from tests.node.http.test_openapi import coordination_bodies

EXAMPLES = int(os.environ.get("QUORATE_FUZZ_EXAMPLES", "5"))
SEED = int(os.environ.get("QUORATE_FUZZ_SEED", "0"))
CHECKS = (
    "not_a_server_error",
    "status_code_conformance",
    "content_type_conformance",
    "response_headers_conformance",
    "response_schema_conformance",
)

TASK = {"handler": "builtin.noop"}
BODIES: dict[str, Any] = {
    **coordination_bodies(),
    "submit": TASK,
    "bulk": {"action": "purge", "all": True},
    "restore": {"checkpoint": 1},
    "signal": {"value": True},
    "update": {"value": True},
    "kv_put": 1,
    "blob_upload": [1],
    "kv_increment": {"delta": 2},
    "namespace_set": {"weight": 2},
    "pause": {"kind": "handler", "name": "x"},
    "breaker_reset": {"kind": "handler", "name": "x"},
    "config_put": {"retries": 1},
    "rollout_set": {"new": "2"},
    "conflict_resolve": {"keep": "cluster"},
    "schedule_set": {"rule": "30 2 * * *", "task": TASK},
    "barrier_arrive": {"party": "me", "parties": 2, "style": "double"},
    "peer_add": {"id": "d", "role": "nonvoter", "raft": "127.0.0.1:1"},
    "revoke": {"certificates": ["ab"]},
    "leader_transfer": {"to": "a"},
}
CREATED_BY = {
    "/v1/blobs/": "blob_upload",
    "/v1/kv/": "kv_put",
    "/v1/configs/": "config_put",
    "/v1/rollouts/": "rollout_set",
    "/v1/schedules/": "schedule_set",
    "/v1/locks/": "lock_acquire",
    "/v1/elections/": "election_campaign",
    "/v1/votes/": "vote_propose",
    "/v1/barriers/": "barrier_arrive",
    "/v1/namespaces/": "namespace_set",
    "/v1/sessions/": "session_open",
    "/v1/cluster/join-tokens/": "join_token_create",
    "/v1/cluster/peers/": "peer_add",
}
"""The operation that creates the resources below each path."""
DISRUPTIVE_PATHS = ("/v1/namespaces", "/v1/pauses", "/v1/cluster/", "/v1/peers/")
"""These operations can close a namespace, pause the cluster or drain the peer, so they run last, in this order."""
UNREACHABLE = {
    *("outbox_entry", "outbox_delete", "reconciliation", "conflict", "conflict_resolve"),
    *("authorities", "breaker_reset", "restore", "revocation_exchange", "channel", "worker_link"),
}
"""Operations that need a partition, TLS, shards, a WebSocket, or handlers that this peer lacks."""


class Fuzzer:
    def __init__(self, cluster: LiveCluster) -> None:
        import schemathesis  # Imported here, because it would slow down the collection of the fast tests.

        self._cluster = cluster
        self._schema = schemathesis.openapi.from_url(cluster.url("a") + "/openapi.json")
        self._modes = list(schemathesis.GenerationMode)
        schemathesis.checks.load_all_checks()
        self._checks: Any = schemathesis.checks.CHECKS.get_by_names(CHECKS)
        self._numbers = itertools.count()
        results: Any = self._schema.get_all_operations()
        operations = sorted((result.ok() for result in results), key=_disruptiveness)
        self.operations = {operation.definition.raw["operationId"]: operation for operation in operations}
        self.failures: list[str] = []

    def send_example(self, name: str) -> bool:
        """Send a valid request, and return whether it succeeded."""
        parameter, body = self._prepare(name)
        query = {"kind": "handler", "name": "x"} if name == "resume" else {}
        if name == "reply":
            query = {"key": self._create("update", parameter)["key"]}
        return self._send(name, self._case(name, parameter, body, query)) is not None

    def send_generated(self, name: str) -> bool:
        """Send valid and invalid generated requests, and return whether any succeeded."""
        operation, cases = self.operations[name], []
        for mode in self._modes:

            @seed(SEED)
            @settings(
                max_examples=EXAMPLES, phases=[Phase.generate], database=None, suppress_health_check=list(HealthCheck)
            )
            @given(case=operation.as_strategy(generation_mode=mode))
            def collect(case: Any) -> None:
                cases.append(case)

            with suppress(Unsatisfiable, SkipTest):  # An operation without parameters has no invalid requests.
                collect()
        succeeded = False
        parameter, body = self._prepare(name)
        for number, case in enumerate(cases):
            if number % 4 != 3:
                case.path_parameters = dict.fromkeys(case.path_parameters, parameter)
                case.query.pop("namespace", None)
            if number % 2 == 0 and isinstance(body, dict) and isinstance(case.body, dict):
                case.body = {**case.body, **body}
            succeeded |= self._send(name, case) is not None
        return succeeded

    def _prepare(self, name: str) -> tuple[str, Any]:
        """Create a resource for the operation. Return its name or ID, and a valid request body."""
        prefix, body = self.operations[name].path.partition("{")[0], BODIES.get(name)
        parameter = f"x{next(self._numbers)}"
        if prefix in CREATED_BY and CREATED_BY[prefix] != name:
            created = self._create("election_campaign" if name == "lock_proclaim" else CREATED_BY[prefix], parameter)
            parameter = "d" if name == "peer_remove" else created.get("id", parameter)
            if name.endswith("_proclaim"):
                body = {**BODIES[name], "fence": created.get("fence", 1)}
        return self._prepare_special_case(name, prefix, parameter, body)

    def _prepare_special_case(self, name: str, prefix: str, parameter: str, body: Any) -> tuple[str, Any]:
        if name == "retry":
            parameter = self._cluster.wait_for_task("a", self._cluster.submit("a", "builtin.fail"))["id"]
        elif name in ("signal", "journal", "published", "update", "reply"):
            parameter = self._cluster.submit("a", "builtin.parallel", args={"tasks": []}, held=True)
        elif prefix.startswith("/v1/tasks/"):
            parameter = self._cluster.submit("a", "builtin.noop", held=True)
            body = {"ids": [parameter], "wait": 0} if name == "wait" else body
        elif prefix == "/v1/peers/":
            parameter = "a"
        elif name == "join":
            addresses = {"raft": "127.0.0.1:2", "http": "127.0.0.1:3"}
            body = {"token": self._create("join_token_create", "")["token"], "peer_secret": "n" * 43, **addresses}
        elif name == "join_worker":
            body = {"token": self._cluster.create_worker_token()}
        elif name == "revocation_delete":
            self._create("revoke", "")
            parameter = "certificate:ab"
        elif name == "barrier_leave":
            parameter += "-passed"
            self._create("barrier_arrive", parameter, {**BODIES["barrier_arrive"], "parties": 1})
        elif name == "resume":
            self._create("pause", "")
        return ("1" if "{number}" in self.operations[name].path else parameter), body

    def _create(self, name: str, parameter: str, body: Any = None) -> Any:
        response = self._send(name, self._case(name, parameter, body or BODIES.get(name), {}))
        return {} if response is None else response.json()

    def _case(self, name: str, parameter: str, body: Any, query: dict[str, str]) -> Any:
        operation = self.operations[name]
        path_parameters = {item.name: parameter for item in operation.path_parameters}
        content = {} if body is None else {"body": body, "media_type": "application/json"}
        return operation.Case(path_parameters=path_parameters, query=query, **content)

    def _send(self, name: str, case: Any) -> Any:
        """Send a request and record any failed check. Return the response if it is a success."""
        import requests
        from schemathesis.core.failures import FailureGroup
        from schemathesis.core.transport import Response

        _limit_waiting(case)
        arguments = case.as_transport_kwargs(base_url=self._cluster.url("a"))
        with requests.request(**arguments, stream=True, timeout=30) as raw:
            if name == "events" and raw.ok:  # The stream never ends.
                return raw
            response = Response.from_requests(raw, verify=False)
        try:
            case.validate_response(response, checks=self._checks)
        except FailureGroup as group:
            self.failures.append(f"{name}: {group.message[:1500]}")
        return response if raw.ok else None


def _disruptiveness(operation: Any) -> int:
    return next((n for n, prefix in enumerate(DISRUPTIVE_PATHS) if operation.path.startswith(prefix)), -1)


def _limit_waiting(case: Any) -> None:
    """Remove long polls, and timeouts so short that 504 would be the correct response."""
    case.headers.pop("Quorate-Timeout", None)
    case.headers["Prefer"] = "wait=0"
    if "wait" in case.query:
        case.query["wait"] = 0
    if isinstance(case.body, dict) and case.path.endswith(("/v1/tasks/wait", "/v1/sessions/{id}/acquire")):
        case.body["wait"] = 0


@pytest.fixture
def single(tmp_path: Path) -> Iterator[LiveCluster]:
    with LiveCluster(tmp_path, "a").running() as cluster:
        yield cluster


@pytest.mark.slow
@pytest.mark.timeout(60 * EXAMPLES)
def test_generated_requests_cause_no_server_error_and_no_schema_mismatch(single: LiveCluster) -> None:
    fuzzer = Fuzzer(single)
    by_example, by_generated = set(), set()
    for name in fuzzer.operations:
        if fuzzer.send_example(name):
            by_example.add(name)
        if fuzzer.send_generated(name):
            by_generated.add(name)
    assert not fuzzer.failures, "\n\n".join(fuzzer.failures)
    assert "http.internal_error" not in single.log("a")  # An error in a stream does not change the status.
    assert fuzzer.operations.keys() - by_example - by_generated <= UNREACHABLE, "add a valid request to BODIES"
    assert len(by_generated) > 0.75 * len(fuzzer.operations)

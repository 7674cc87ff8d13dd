"""Invalid input gets a 4xx response that names the offending field, and never reaches the Raft log."""

import asyncio
import io
import json
from typing import Any, NamedTuple

import msgspec
import pytest

from quorate.node.http import HttpLimits, HttpSettings
from tests.node.http.conftest import OpenSite, Site

JSON = {"Content-Type": "application/json"}


class BadRequest(NamedTuple):
    description: str
    body: bytes
    field: str
    status: int = 400
    headers: dict[str, str] = JSON
    path: str = "/v1/tasks"


VERY_DEEP = b"[" * 7_000 + b"]" * 7_000


def _fits_the_stack(text: bytes) -> bool:
    """Return whether the JSON decodes without a RecursionError. The limit depends on the Python version."""
    try:
        msgspec.json.decode(text)
    except RecursionError:
        return False
    return True


def _task(description: str, field: str, status: int = 400, **fields: Any) -> BadRequest:
    return BadRequest(description, json.dumps({"handler": "shop.ship", **fields}).encode(), field, status)


def _tasks(description: str, field: str, *tasks: dict[str, Any], status: int = 400) -> BadRequest:
    return BadRequest(
        description, json.dumps({"tasks": [{"handler": "shop.ship", **task} for task in tasks]}).encode(), field, status
    )


def _head(description: str, field: str, status: int = 400, **headers: str) -> BadRequest:
    header_map = {name.replace("_", "-"): value for name, value in headers.items()}
    return BadRequest(description, b'{"handler":"shop.ship"}', field, status, JSON | header_map)


def _raw(description: str, args: bytes, field: str = "", status: int = 400) -> BadRequest:
    return BadRequest(description, b'{"handler":"shop.ship","args":' + args + b"}", field, status)


SOME_ID = "01J00000000000000000000000"

HUGE = {"$quorate": "blob", "id": f"{48 * '0'}-{65 << 20}-default"}
"""A reference to a value that exceeds the size limit."""

BAD: list[BadRequest] = [
    BadRequest("no body", b"", ""),
    BadRequest("blank body", b"  \n", ""),
    BadRequest("not JSON", b"handler=shop.ship", ""),
    BadRequest("cut off", b'{"handler": "shop', ""),
    BadRequest("more than one value", b'{"handler":"shop.ship"} {"handler":"shop.ship"}', ""),
    BadRequest("a byte order mark", b'\xef\xbb\xbf{"handler":"shop.ship"}', ""),
    BadRequest("invalid UTF-8 in a value", b'{"handler":"shop.\xff"}', ""),
    BadRequest("invalid UTF-8 in a name", b'{"handler":"shop.ship","\xc3\x28":1}', ""),
    BadRequest("half a surrogate pair", b'{"handler":"shop.ship","key":"\\ud800"}', ""),
    BadRequest("a top-level array", b"[]", ""),
    BadRequest("a string at the top", b'"shop.ship"', ""),
    BadRequest("null at the top", b"null", ""),
    BadRequest("no handler", b"{}", "handler"),
    _task("an unknown field", "handlr", handlr="x"),
    _task("a handler that is a number", "handler", handler=7),
    _task("an empty handler", "handler", handler=""),
    _task("a handler with a space", "handler", handler="a b"),
    _task("a handler with a final line feed", "handler", handler="shop.ship\n"),
    _task("a handler of 129 characters", "handler", handler="h" * 129),
    _task("an unknown handler", "handler", handler="shop.missing"),
    _task("args that are a string", "args", args="x"),
    _task("args that are null", "args", args=None),
    _task("args too large", "args", 413, args={"x": HUGE}),
    _raw("args too deep", b"[" * 65 + b"]" * 65, "args"),
    _raw("args far too deep", b"[" * 100_000 + b"]" * 100_000, "args"),
    _raw("deep objects", b'{"a":' * 70 + b"1" + b"}" * 70, "args"),
    _raw("NaN", b"[NaN]"),
    _raw("Infinity", b"[Infinity]"),
    _raw("a number outside the float range", b"[1e999]", "args[0]"),
    _raw("a number of 5,000 digits", b"[" + b"9" * 5_000 + b"]", "args[0]"),
    _raw("control characters in a string", b'["\x01"]'),
    _raw("a trailing comma", b"[1,]"),
    _task("an empty key", "key", key=""),
    _task("a key of 201 characters", "key", key="k" * 201),
    _task("a key with a zero byte", "key", key="a\0b"),
    _task("a key that is a number", "key", key=1),
    _task("a namespace with a slash", "namespace", namespace="a/b"),
    _task("an empty namespace", "namespace", namespace=""),
    _task("a namespace of 64 characters", "namespace", namespace="n" * 64),
    _task("a queue that starts with a dot", "queue", queue=".q"),
    _task("a queue that is null", "queue", queue=None),
    _task("priority 101", "priority", priority=101),
    _task("priority -101", "priority", priority=-101),
    _task("a fractional priority", "priority", priority=1.5),
    _task("a true priority", "priority", priority=True),
    _task("a priority as text", "priority", priority="1"),
    _task("a huge priority", "priority", priority=10**40),
    _task("a time without a zone", "not_before", not_before="2035-01-01T00:00:00"),
    _task("a delay out of range", "delay", delay=1e12),
    _task("a delay and a start time", "delay", delay=5, not_before="2035-01-01T00:00:00Z"),
    _task("a time that is a number", "not_before", not_before=1_700_000_000),
    _task("an invalid day", "deadline", deadline="2035-02-30T00:00:00Z"),
    _task("a time before 1970", "deadline", deadline="1969-12-31T23:59:59Z"),
    _task("a time of the year 1 at +14:00", "deadline", deadline="0001-01-01T00:00:00+14:00"),
    _task("a deadline out of range", "deadline", deadline="9999-12-31T23:59:59Z"),
    _task("a start time out of range", "not_before", not_before="5000-01-01T00:00:00Z"),
    _task("a malformed time", "deadline", deadline="tomorrow"),
    _task("a negative timeout", "timeout", timeout=-1),
    _task("a timeout below a millisecond", "timeout", timeout=0.0001),
    _task("a timeout of two years", "timeout", timeout=63_072_000),
    _task("a timeout as text", "timeout", timeout="30s"),
    _task("held as a number", "held", held=1),
    _task("after as a string", "after", after=SOME_ID),
    _task("after with a number", "after[0]", after=[7]),
    _task("after with an unknown ref", "after[0]", after=["missing"]),
    _task("after with an id twice", "after[1]", after=[SOME_ID, SOME_ID]),
    _task("after with a task that does not exist", "after", after=[SOME_ID]),
    _task("after itself", "after", ref="me", after=["me"]),
    _task("an empty ref", "ref", ref=""),
    _task("negative retries", "retry.max", retry={"max": -1}),
    _task("retries as a number", "retry", retry=3),
    _task("an unknown retry field", "retry.times", retry={"times": 3}),
    _task("a negative delay", "retry.schedule[0]", retry={"max": 1, "schedule": [-1]}),
    _task("101 delays", "retry.schedule", retry={"max": 1, "schedule": [1] * 101}),
    _task("a delay as text", "retry.schedule[1]", retry={"schedule": [1, "2"]}),
    _task("an error name with a space", "retry.on[0]", retry={"on": ["Gateway Down"]}),
    _task("labels as an array", "labels", labels=["a"]),
    _task("a label that is a number", "labels.b", labels={"a": "1", "b": 1}),
    _task("a label name with a space", "labels", labels={"a b": "x"}),
    _task("a label of 257 characters", "labels.a", labels={"a": "x" * 257}),
    _task("65 labels", "labels", labels={f"l{n}": "" for n in range(65)}),
    _task("an unknown dependency rule", "on_dependency_failure", on_dependency_failure="ignore"),
    _task("allow_unknown_handler as text", "allow_unknown_handler", allow_unknown_handler="yes"),
    _task("a result of a task not in after", "args.x.$result", args={"x": {"$result": SOME_ID}}),
    _task("a $result that is a number", "args[0].$result", args=[{"$result": 7}]),
    _task(
        "a $result with an unknown field",
        "args.x.default",
        after=[SOME_ID],
        args={"x": {"$result": SOME_ID, "default": 1}},
    ),
    _task(
        "a $result with an empty path segment",
        "args.x.path",
        after=[SOME_ID],
        args={"x": {"$result": SOME_ID, "path": "a..b"}},
    ),
    _task(
        "a result with a path that is a list",
        "args.x.path",
        after=[SOME_ID],
        args={"x": {"$result": SOME_ID, "path": ["a"]}},
    ),
    _task("on_failure without a handler", "on_failure.handler", on_failure={}),
    _task("on_failure with an unknown handler", "on_failure.handler", on_failure={"handler": "shop.missing"}),
    _task(
        "on_failure that wants a result",
        "on_failure.args.x.$result",
        on_failure={"handler": "shop.ship", "args": {"x": {"$result": SOME_ID}}},
    ),
    _task("island run with a non-idempotent handler", "partition.island", partition={"island": "run"}),
    _task("partition option outside its object", "island", island="run"),
    _task("on_conflict compensate alone", "partition.compensate", partition={"on_conflict": "compensate"}),
    _task("unused compensation", "partition.compensate", partition={"compensate": {"handler": "shop.ship"}}),
    _task("merge without a merge handler", "partition.merge", partition={"on_conflict": "merge"}),
    _task("merge by an unknown handler", "partition.merge", partition={"on_conflict": "merge", "merge": "no.such"}),
    _task(
        "compensate by an unknown handler",
        "partition.compensate.handler",
        partition={"on_conflict": "compensate", "compensate": {"handler": "shop.missing"}},
    ),
    _task("a negative resource request", "requires.cpu", requires={"cpu": -1}),
    _task("where as a string", "where", where="region=eu"),
    _task("an unknown strategy", "strategy", strategy="missing-strategy"),
    _task("an invalid retry.preset", "retry.preset", retry={"preset": "gentle"}),
    _task("retry.preset beside a schedule", "retry.schedule", retry={"preset": "online", "schedule": [1]}),
    _task("retry.on with an empty code", "retry.on[0]", retry={"on": ["GatewayDown:"]}),
    _task("retry.on without error names", "retry.on", retry={"on": ";;"}),
    BadRequest("tasks that are an object", b'{"tasks":{}}', "tasks"),
    BadRequest("tasks and something else", b'{"tasks":[{"handler":"shop.ship"}],"x":1}', "x"),
    BadRequest("tasks beside a handler", b'{"tasks":[{"handler":"shop.ship"}],"handler":"shop.ship"}', "handler"),
    BadRequest("a task that is null", b'{"tasks":[{"handler":"shop.ship"},null]}', "tasks[1]"),
    _tasks("a bad second task", "tasks[1].priority", {}, {"priority": 1000}),
    _tasks("an unknown field in the third task", "tasks[2].colour", {}, {}, {"colour": "red"}),
    _tasks("args too large in the second task", "tasks[1].args", {}, {"args": [HUGE]}, status=413),
    _tasks("a ref twice", "tasks[1].ref", {"ref": "r"}, {"ref": "r"}),
    _tasks("a key twice", "tasks[1].key", {"key": "k"}, {"key": "k"}),
    _tasks("a cycle of two", "tasks[0].after", {"ref": "x", "after": ["y"]}, {"ref": "y", "after": ["x"]}),
    _tasks("an unknown ref in the second task", "tasks[1].after[0]", {}, {"after": ["z"]}),
    _tasks("10,001 tasks", "tasks", *[{}] * 10_001, status=413),
    BadRequest("5 MiB outside the arguments", b'{"handler":"shop.ship","key":"' + b"x" * (5 << 20) + b'"}', "", 413),
    BadRequest("no content type", b'{"handler":"shop.ship"}', "Content-Type", 415, {"Content-Type": ""}),
    BadRequest(
        "a form", b"handler=shop.ship", "Content-Type", 415, {"Content-Type": "application/x-www-form-urlencoded"}
    ),
    BadRequest("text/plain", b'{"handler":"shop.ship"}', "Content-Type", 415, {"Content-Type": "text/plain"}),
    BadRequest(
        "another charset",
        b'{"handler":"shop.ship"}',
        "Content-Type",
        415,
        {"Content-Type": "application/json; charset=latin-1"},
    ),
    _head("compression", "Content-Encoding", 415, Content_Encoding="gzip"),
    _head("a timeout in words", "Quorate-Timeout", Quorate_Timeout="soon"),
    _head("a timeout of nan", "Quorate-Timeout", Quorate_Timeout="nan"),
    _head("a negative deadline", "Quorate-Timeout", Quorate_Timeout="-1"),
    _head("an endless deadline", "Quorate-Timeout", Quorate_Timeout="1e9"),
    _head("an endless wait", "Prefer", Prefer="wait=1e9"),
    _head("a wait in words", "Prefer", Prefer="wait=long"),
    _head("an empty idempotency key", "Idempotency-Key", Idempotency_Key=""),
    _head("a long idempotency key", "Idempotency-Key", Idempotency_Key="k" * 201),
    _head("an idempotency key with umlauts", "Idempotency-Key", Idempotency_Key="schlüssel"),
    BadRequest("two different keys", b'{"handler":"shop.ship","key":"a"}', "key", 400, JSON | {"Idempotency-Key": "b"}),
    BadRequest(
        "a key that differs from the derived key",
        b'{"tasks":[{"handler":"shop.ship","key":"a"}]}',
        "tasks[0].key",
        400,
        JSON | {"Idempotency-Key": "b"},
    ),
    _head("a cross-origin request", "Origin", 403, Origin="https://evil.example"),
    _head("an opaque origin", "Origin", 403, Origin="null"),
    _head("a cross-site request", "Sec-Fetch-Site", 403, Sec_Fetch_Site="cross-site"),
    _head("DNS rebinding", "Host", 421, Host="evil.example"),
    _head("an invalid host", "Host", 400, Host="a b"),
    _head("an unknown token", "Authorization", 401, Authorization="Bearer x"),
    BadRequest(
        "a numeric label before deeply nested args",
        b'{"handler":"shop.ship","labels":{"a":1},"args":' + VERY_DEEP + b"}",
        "labels.a" if _fits_the_stack(VERY_DEEP) else "labels[...]",
    ),
    BadRequest("an unknown query parameter", b'{"handler":"shop.ship"}', "dry_run", path="/v1/tasks?dry_run=1"),
    BadRequest("wait: an invalid id", b'{"ids":["x"]}', "ids[0]", path="/v1/tasks/wait"),
    BadRequest("wait: an id twice", json.dumps({"ids": [SOME_ID] * 2}).encode(), "ids", path="/v1/tasks/wait"),
    BadRequest("wait: too long", json.dumps({"ids": [SOME_ID], "wait": 1e6}).encode(), "wait", path="/v1/tasks/wait"),
    BadRequest("cancel: unknown field", b'{"why":"x"}', "why", path=f"/v1/tasks/{SOME_ID}/cancel"),
    BadRequest("cancel: a reason that is a number", b'{"reason":1}', "reason", path=f"/v1/tasks/{SOME_ID}/cancel"),
    BadRequest(
        "cancel: a form",
        b"reason=x",
        "Content-Type",
        415,
        {"Content-Type": "application/x-www-form-urlencoded"},
        f"/v1/tasks/{SOME_ID}/cancel",
    ),
    BadRequest("ready: an invalid time", b'{"not_before":"x"}', "not_before", path=f"/v1/tasks/{SOME_ID}/ready"),
    BadRequest("retry: with contents", b'{"max":1}', "max", path=f"/v1/tasks/{SOME_ID}/retry"),
    BadRequest("an invalid id", b"{}", "id", 404, path="/v1/tasks/nothing/cancel"),
]


@pytest.mark.exhaustive(fast=12)
@pytest.mark.parametrize("bad", BAD, ids=lambda bad: bad.description)
async def test_invalid_request_is_rejected_with_field_name(site: Site, bad: BadRequest) -> None:
    await site.http.get("/livez")
    async with site.http.post(
        bad.path, data=io.BytesIO(bad.body), headers=bad.headers, skip_auto_headers=["Content-Type"]
    ) as response:
        data = await response.json(content_type="application/problem+json")
        assert response.status == bad.status, data
        # Only the state machine can detect a missing task.
        if bad.description != "after with a task that does not exist":
            assert not site.peer.submitted
    assert data.get("field", "") == bad.field, data
    assert (data["status"], data["outcome"]) == (bad.status, "refused")
    assert data["type"].startswith("urn:quorate:problem:")
    assert data["title"]
    assert data["detail"]
    assert not site.peer.called
    assert not site.peer.machine.tasks
    assert (await site.get("/v1/cluster"))[0] == 200, "the peer still responds"


QUERIES = [
    ("/v1/tasks?limit=0", "limit"),
    ("/v1/tasks?limit=1001", "limit"),
    ("/v1/tasks?limit=ten", "limit"),
    ("/v1/tasks?state=done", "state"),
    ("/v1/tasks?namespace=a/b", "namespace"),
    ("/v1/tasks?handler=a%20b", "handler"),
    ("/v1/tasks?schedule=nightly", "schedule"),
    ("/v1/tasks?cursor=!!", "cursor"),
    ("/v1/tasks?cursor=AAAA", "cursor"),
    ("/v1/tasks?colour=red", "colour"),
    ("/v1/tasks?limit=1&limit=2", "limit"),
    ("/v1/tasks?consistency=eventual", "consistency"),
    ("/v1/tasks?namespace=%ff", ""),
    (f"/v1/tasks/{SOME_ID}?wait=-1", "wait"),
    (f"/v1/tasks/{SOME_ID}?wait=forever", "wait"),
    (f"/v1/tasks/{SOME_ID}/why?wait=1", "wait"),
    ("/v1/events?after=12", "after"),
    ("/v1/events?state=gone", "state"),
    ("/readyz?exclude=luck", "exclude"),
    ("/v1/cluster?x=1", "x"),
]


@pytest.mark.exhaustive(fast=2)
@pytest.mark.parametrize(("path", "field"), QUERIES)
async def test_error_for_invalid_query_parameter_includes_its_name(site: Site, path: str, field: str) -> None:
    status, data = await site.get(path)
    assert (status, data.get("field", "")) == (400, field)


async def test_malformed_preference_does_not_stall_the_peer(site: Site) -> None:
    assert (await site.post("/v1/tasks", {"handler": "shop.ship"}, Prefer="wait=" + " " * 8_000 + '"""'))[0] == 201


async def test_field_name_that_imitates_an_error_location_does_not_stall_the_peer(site: Site) -> None:
    status, problem = await site.post("/v1/tasks", {"handler": "shop.ship", " - at `$" + "[" * 500_000: 1})
    assert status == 400
    assert len(problem["field"]) <= 1_000


async def test_invalid_last_event_id_is_rejected(site: Site) -> None:
    status, data = await site.get("/v1/events", Last_Event_ID="last")
    assert (status, data["field"]) == (400, "Last-Event-ID")


async def test_dependency_cycle_error_lists_the_cycle(site: Site) -> None:
    tasks = [
        {"handler": "shop.ship", "ref": "bake", "after": ["shop"]},
        {"handler": "shop.ship", "ref": "eat", "after": ["bake"]},
        {"handler": "shop.ship", "ref": "shop", "after": ["eat"]},
    ]
    status, data = await site.post("/v1/tasks", {"tasks": tasks})
    assert status == 400
    assert "bake -> shop -> eat -> bake" in data["detail"]


async def test_args_at_depth_limit_are_accepted(site: Site) -> None:
    args: Any = []
    for _ in range(63):
        args = [args]
    status, data = await site.post("/v1/tasks", {"handler": "shop.ship", "args": args})
    assert (status, (await site.get(f"/v1/tasks/{data['id']}"))[1]["args"]) == (201, args)


async def test_many_sibling_values_in_args_do_not_count_towards_nesting_limit(site: Site) -> None:
    status, _ = await site.post("/v1/tasks", {"handler": "shop.ship", "args": [[] for _ in range(1_000)]})
    assert status == 201


@pytest.mark.slow
async def test_corrupted_request_body_always_gets_4xx(site: Site) -> None:
    good = json.dumps(
        {"handler": "shop.ship", "args": {"a": [1, {"$result": "x"}]}, "after": ["x"], "labels": {"a": "b"}}
    ).encode()
    for offset in range(len(good)):
        for byte in (b"\x00", b'"', b"{", b"\xff", b"9", b""):
            mutated = good[:offset] + byte + good[offset + 1 :]
            async with site.http.post("/v1/tasks", data=mutated, headers=JSON) as response:
                assert 400 <= response.status < 500, mutated
    assert not site.peer.machine.tasks


@pytest.mark.parametrize("path", ["/v1/tasks/", "/v1/tasks//why", "/v1/kv/"])
async def test_empty_id_is_named_in_the_error(site: Site, path: str) -> None:
    status, problem, *_ = await site.get(path)
    assert (status, "has an empty ID or name" in problem["detail"]) == (404, True)


async def test_unknown_path_returns_404_and_wrong_method_405(site: Site) -> None:
    assert (await site.get("/v2/tasks"))[0] == 404
    assert (await site.get("/v1/tasks/"))[0] == 404
    async with site.http.delete("/v1/tasks") as response:
        assert response.status == 405
        assert response.headers["Allow"] == "GET, POST"


async def test_configured_size_limits_are_enforced(open_site: OpenSite) -> None:
    limits = HttpLimits(args_bytes=10, request_bytes=1_000, request_tasks=2)
    site = await open_site(HttpSettings(limits=limits))
    assert (await site.post("/v1/tasks", {"handler": "shop.ship", "args": ["12345678"]}))[0] == 413
    assert (await site.post("/v1/tasks", {"handler": "shop.ship", "args": ["123456"]}))[0] == 201
    assert (await site.post("/v1/tasks", {"tasks": [{"handler": "shop.ship"}] * 3}))[0] == 413
    assert (await site.post("/v1/tasks", {"handler": "shop.ship", "labels": {"a": "x" * 1_000}}))[0] == 413


async def test_chunked_body_is_rejected_at_size_limit(open_site: OpenSite) -> None:
    site = await open_site(HttpSettings(limits=HttpLimits(request_bytes=100_000)))

    async def endless() -> Any:
        while True:
            yield b"[" * 10_000
            await asyncio.sleep(0)

    async with site.http.post("/v1/tasks", data=endless(), headers=JSON) as response:
        assert response.status == 413
    assert not site.peer.submitted

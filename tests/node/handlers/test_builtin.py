"""The built-in handlers and their restrictions."""

import threading
import time
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, ClassVar

import pytest

from quorate.consensus.protocol.config import LimitsConfig
from quorate.netsim.world.blobs import SimBlobFiles
from quorate.node.handlers.builtin import builtin_handlers
from quorate.node.handlers.context import Context
from quorate.node.handlers.effects import StagingSettings
from quorate.node.handlers.registry import HandlerRegistry
from quorate.node.invocation.calls import invoke_handler
from quorate.scheduling.model.configs import MODE_BY_HANDLER
from quorate.scheduling.model.task import AttemptOutcome, Failed, Returned, Succeeded
from tests.node.workers.harness import error_type, make_attempt, pool_harness, value_of


def builtin_registry(*allow: str, with_shell: bool = False) -> HandlerRegistry:
    return HandlerRegistry(builtin_handlers(allow, shell=with_shell))


def run(registry: HandlerRegistry, name: str, args: Any = None, **fields: Any) -> AttemptOutcome:
    attempt = make_attempt(name, args, **fields)
    handler = registry.get(name)
    assert handler is not None
    return invoke_handler(handler, Context(attempt, StagingSettings(LimitsConfig(result_bytes=256 * 1024))))


def message_of(outcome: AttemptOutcome) -> str:
    assert isinstance(outcome, Failed), outcome
    return outcome.error.message


def test_shell_is_disabled_by_default() -> None:
    tasks = ("builtin.echo", "builtin.fail", "builtin.http", "builtin.noop", "builtin.sleep")
    always = tuple(sorted([*tasks, *MODE_BY_HANDLER, "builtin.batch"]))
    assert builtin_registry().names() == always
    assert builtin_registry(with_shell=True).names() == tuple(sorted((*always, "builtin.shell")))


@pytest.mark.parametrize("args", [{}, [], {"a": [1, None]}, [1, "two", {"three": 3}]])
def test_echo_returns_arguments_and_noop_ignores_them(args: Any) -> None:
    assert value_of(run(builtin_registry(), "builtin.echo", args)) == args
    assert value_of(run(builtin_registry(), "builtin.noop", args)) is None


def test_builtin_fail_handler_stops_failing_after_given_number_of_attempts() -> None:
    args = {"message": "down", "type": "GatewayDown", "times": 2}
    for attempt in (1, 2):
        outcome = run(builtin_registry(), "builtin.fail", args, attempt=attempt)
        assert error_type(outcome) == "GatewayDown"
        assert message_of(outcome) == "down"
    assert value_of(run(builtin_registry(), "builtin.fail", args, attempt=3)) == {"attempt": 3}


def test_builtin_fail_handler_fails_every_attempt_by_default() -> None:
    assert error_type(run(builtin_registry(), "builtin.fail", attempt=99)) == "Failure"


@pytest.mark.parametrize(
    ("name", "args", "field"),
    [
        ("builtin.sleep", {"seconds": "long"}, "seconds"),
        ("builtin.sleep", {"seconds": -1}, "seconds"),
        ("builtin.sleep", {"seconds": True}, "seconds"),
        ("builtin.fail", {"times": "two"}, "times"),
        ("builtin.fail", {"type": "no class"}, "type"),
    ],
)
def test_invalid_argument_is_named_in_error(name: str, args: dict[str, Any], field: str) -> None:
    outcome = run(builtin_registry(), name, args)
    assert error_type(outcome) == ("ValueError" if field == "type" else "BadArguments")
    assert f"{field}:" in message_of(outcome)


async def test_sleep_wakes_on_cancellation() -> None:
    async with pool_harness(registry=builtin_registry()) as harness:
        attempt = harness.start("builtin.sleep", {"seconds": 3600})
        await harness.wait_until_started(attempt)
        harness.pool.cancel(attempt.task, attempt.fence)
        assert await harness.outcome(attempt) == Returned("cancelled")


# --- shell ---------------------------------------------------------------------------------------------------------


def test_shell_reports_output_and_exit_code() -> None:
    registry = builtin_registry(with_shell=True)
    result = value_of(run(registry, "builtin.shell", {"command": "echo out; echo err >&2"}))
    assert result == {"code": 0, "stdout": "out\n", "stderr": "err\n"}
    failed = run(registry, "builtin.shell", {"command": "echo why >&2; exit 3"})
    assert error_type(failed) == "ShellCommandError"
    assert isinstance(failed, Failed)
    assert (failed.error.code, failed.error.message) == ("3", "why\n")


def test_shell_keeps_tail_of_long_output() -> None:
    attempt = make_attempt("builtin.shell", {"command": "seq 1 100000"})
    context, handler = Context(attempt, StagingSettings()), builtin_registry(with_shell=True).get("builtin.shell")
    context.blob_files = SimBlobFiles()
    assert handler is not None
    outcome = invoke_handler(handler, context)
    assert isinstance(outcome, Succeeded)
    result = context.open_values().load(outcome.result)
    notice, _, tail = result["stdout"].partition("\n")
    assert (notice, len(tail)) == ("[the first 523,359 bytes were dropped]", 64 * 1024)
    assert result["stdout"].endswith("100000\n")


async def test_shell_command_is_killed_on_cancellation() -> None:
    async with pool_harness(registry=builtin_registry(with_shell=True)) as harness:
        attempt = harness.start("builtin.shell", {"command": "sleep 3600 & sleep 3600"})
        await harness.wait_until_started(attempt)
        harness.pool.cancel(attempt.task, attempt.fence)
        assert await harness.outcome(attempt) == Returned("cancelled")


# --- http ----------------------------------------------------------------------------------------------------------


class StubHandler(BaseHTTPRequestHandler):
    seen: ClassVar[list[tuple[str, str, dict[str, str], bytes]]]
    release: ClassVar[threading.Event]

    def do_GET(self) -> None:
        self.respond()

    def do_POST(self) -> None:
        self.respond()

    def respond(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.seen.append((self.command, self.path, dict(self.headers), body))
        if self.path.endswith("/slow"):
            self.release.wait(60)
        status = {"/v1/missing": 404, "/v1/away": 302}.get(self.path, 200)
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        if status == 302:
            self.send_header("Location", "/secret")
        self.end_headers()
        self.wfile.write(b'"' + b"x" * 300_000 + b'"' if self.path.endswith("/large") else b'{"ok":true}')

    def log_message(self, format: str, *args: Any) -> None:  # noqa: A002 - http.server's name
        """Suppress request logging."""


@pytest.fixture
def site() -> Iterator[tuple[str, type[StubHandler]]]:
    class Here(StubHandler):
        seen: ClassVar[list[tuple[str, str, dict[str, str], bytes]]] = []
        release = threading.Event()

    server = ThreadingHTTPServer(("127.0.0.1", 0), Here)
    thread = threading.Thread(target=server.serve_forever)
    thread.start()
    yield f"http://127.0.0.1:{server.server_address[1]}", Here
    Here.release.set()
    server.shutdown()
    thread.join()
    server.server_close()


def test_http_handler_sends_task_id_as_idempotency_key(
    site: tuple[str, type[StubHandler]],
) -> None:
    url, server = site
    args = {"url": f"{url}/v1/pay?x=1", "method": "POST", "headers": {"X-A": "b"}, "body": {"cents": 5}}
    response = value_of(run(builtin_registry(f"{url}/v1/"), "builtin.http", args))
    assert (response["status"], response["body"]) == (200, {"ok": True})
    ((method, path, headers, body),) = server.seen
    assert (method, path, body) == ("POST", "/v1/pay?x=1", b'{"cents":5}')
    assert headers["Idempotency-Key"] == make_attempt("x").task
    assert (headers["X-A"], headers["Content-Type"]) == ("b", "application/json")


@pytest.mark.parametrize(
    ("path", "error"),
    [
        ("/v10", "UrlNotAllowedError"),
        ("/", "UrlNotAllowedError"),
        ("/v1/../secret", "ValueError"),
        ("/v1/%2e%2e/secret", "ValueError"),
        ("/v1/..%2fsecret", "ValueError"),
        ("/v1/..%252fsecret", "ValueError"),
        ("/v1\\..\\secret", "ValueError"),
    ],
)
def test_http_handler_rejects_path_outside_allowed_prefix(
    site: tuple[str, type[StubHandler]], path: str, error: str
) -> None:
    url, server = site
    assert error_type(run(builtin_registry(f"{url}/v1/"), "builtin.http", {"url": url + path})) == error
    assert not server.seen


def test_http_handler_rejects_url_with_disallowed_origin_or_embedded_credentials(
    site: tuple[str, type[StubHandler]],
) -> None:
    url, server = site
    host = url.removeprefix("http://")
    for other in (
        f"https://{host}/v1/",
        "http://127.0.0.1/v1/",
        f"http://x@{host}/v1/",
        f"{url}/v1/#a",
        "/v1/",
        "ftp://a/",
    ):
        assert error_type(run(builtin_registry(f"{url}/v1/"), "builtin.http", {"url": other})) in {
            "UrlNotAllowedError",
            "ValueError",
        }
    assert error_type(run(builtin_registry(), "builtin.http", {"url": f"{url}/v1/"})) == "UrlNotAllowedError"
    assert not server.seen


def test_http_fails_on_error_status_and_does_not_follow_redirects(site: tuple[str, type[StubHandler]]) -> None:
    url, server = site
    registry = builtin_registry(f"{url}/v1/")
    missing = run(registry, "builtin.http", {"url": f"{url}/v1/missing"})
    assert error_type(missing) == "HttpError"
    assert isinstance(missing, Failed)
    assert missing.error.code == "404"
    redirect = value_of(run(registry, "builtin.http", {"url": f"{url}/v1/away"}))
    assert (redirect["status"], redirect["headers"]["location"]) == (302, "/secret")
    assert [path for _, path, _, _ in server.seen] == ["/v1/missing", "/v1/away"]


def test_http_rejects_oversized_response(site: tuple[str, type[StubHandler]]) -> None:
    url, _ = site
    assert (
        error_type(run(builtin_registry(f"{url}/"), "builtin.http", {"url": f"{url}/large"})) == "ResponseTooLargeError"
    )


async def test_http_request_is_aborted_on_cancellation(site: tuple[str, type[StubHandler]]) -> None:
    url, server = site
    async with pool_harness(registry=builtin_registry(f"{url}/")) as harness:
        attempt = harness.start("builtin.http", {"url": f"{url}/slow"})
        await harness.wait_until(lambda: len(server.seen) == 1, "the server has the request")
        started = time.monotonic()
        harness.pool.cancel(attempt.task, attempt.fence)
        assert await harness.outcome(attempt) == Returned("cancelled")
        assert time.monotonic() - started < 10

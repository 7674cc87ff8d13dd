"""Mutation tests: inject a bug into the HTTP layer and verify that a specific existing test detects it.

The bugs break linearizable reads, idempotency, outcome reporting and input validation, which are guarantees 5, 6, 7 and
9 in `docs/concepts/guarantees.md`. `tests/mutation/test_guarantee_mutants.py` does the same for the consensus layer.
"""

import json
from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple

import aiohttp
import msgspec
import pytest

from quorate.api.types import ProblemInfo
from quorate.consensus.protocol.commands import Done, Outcome, Refused, Unknown
from quorate.node.admission import decode, errors, tasks
from quorate.node.http import route
from quorate.node.http.gateway import PeerGateway
from quorate.node.http.request import HttpRequest
from quorate.node.http.route import prepare_read
from tests.node.http import test_bad_requests
from tests.node.http.conftest import Site
from tests.node.http.tasks import test_reads, test_submit

Patch = pytest.MonkeyPatch


def drop_unknown_fields(patch: Patch) -> None:
    """Ignore unknown request fields instead of rejecting them."""
    decoder = decode._decoder

    class Lenient:
        def __init__(self, kind: type[msgspec.Struct]) -> None:
            self._kind = kind

        def decode(self, body: bytes) -> Any:
            payload = json.loads(body)
            known = {name: value for name, value in payload.items() if name in self._kind.__struct_fields__}
            return decoder(self._kind).decode(json.dumps(known))

    patch.setattr(decode, "_decoder", Lenient)


def omit_field_name(patch: Patch) -> None:
    original = errors.ProblemError.to_info

    def without_field(self: errors.ProblemError) -> ProblemInfo:
        return msgspec.structs.replace(original(self), field="")

    patch.setattr(errors.ProblemError, "to_info", without_field)


def accept_any_depth(patch: Patch) -> None:
    patch.setattr("quorate.node.admission.depth.check_depth", lambda *_: None)


def return_500_for_bad_input(patch: Patch) -> None:
    wrong_value = decode._validation_problem

    def as_server_error(message: str, kind: Any) -> errors.ProblemError:
        problem = wrong_value(message, kind)
        return errors.ProblemError(500, problem.kind, str(problem), field=problem.field)

    patch.setattr(decode, "_validation_problem", as_server_error)


def ignore_the_header_key(patch: Patch) -> None:
    patch.setattr(HttpRequest, "idempotency_key", lambda _: "")


def use_constant_digest(patch: Patch) -> None:
    """Inject a bug: give all requests the same hash, so an idempotency key can be reused with another body."""
    patch.setattr(tasks, "compute_digest", lambda *_: b"." * 16)


def digest_raw_json(patch: Patch) -> None:
    """Inject a bug: hash JSON without canonicalizing it, so that equivalent requests get different hashes."""
    patch.setattr(tasks, "_canonical", lambda value: json.dumps(value).encode())


def report_unknown_as_rejected(patch: Patch) -> None:
    def as_rejection(outcome: Refused | Unknown) -> errors.ProblemError:
        return errors.problem_from_outcome(Refused("no_quorum", "") if isinstance(outcome, Unknown) else outcome)

    patch.setattr("quorate.node.http.gateway.problem_from_outcome", as_rejection)


def report_rejected_as_unknown(patch: Patch) -> None:
    patch.setattr("quorate.node.http.gateway.problem_from_outcome", lambda _: errors.problem_from_outcome(Unknown("")))


def report_rejected_as_success(patch: Patch) -> None:
    outcome_of_submit = PeerGateway.try_submit

    async def done(self: PeerGateway, tasks: Any, timeout_s: float, **hints: bool) -> tuple[Outcome, int]:
        outcome, index = await outcome_of_submit(self, tasks, timeout_s, **hints)
        return Done([task.id for task in tasks]) if isinstance(outcome, Refused) else outcome, index

    patch.setattr(PeerGateway, "try_submit", done)


def read_stale_by_default(patch: Patch) -> None:
    async def stale(service: Any, call: HttpRequest, consistency: str) -> Any:
        return await prepare_read(service, call, "stale")

    patch.setattr(route, "prepare_read", stale)


def omit_staleness(patch: Patch) -> None:
    async def without_age(service: Any, call: HttpRequest, consistency: str) -> Any:
        await prepare_read(service, call, consistency)
        call.response_headers.clear()

    patch.setattr(route, "prepare_read", without_age)


Check = Callable[[Site], Awaitable[None]]


def bad(description: str) -> Check:
    """Return a function that runs the case in `test_bad_requests.BAD` that has this description."""
    (case,) = [case for case in test_bad_requests.BAD if case.description == description]

    async def check(site: Site) -> None:
        await test_bad_requests.test_invalid_request_is_rejected_with_field_name(site, case)

    return check


FAILED = (AssertionError, KeyError, aiohttp.ContentTypeError)
"""The exceptions that show that a test detected the injected bug.

A test can fail before reaching its assertion, if the response is not JSON or lacks an expected field.
"""


class Mutant(NamedTuple):
    guarantee: str
    apply: Callable[[Patch], None]
    check: Check


KEYS = test_submit.test_idempotency_key_replays_response_and_rejects_different_body

MUTANTS = [
    Mutant("5", read_stale_by_default, test_reads.test_reads_are_linearizable_by_default),
    Mutant("5", omit_staleness, test_reads.test_reads_are_linearizable_by_default),
    Mutant("6", ignore_the_header_key, KEYS),
    Mutant("6", use_constant_digest, KEYS),
    Mutant("6", digest_raw_json, KEYS),
    Mutant("7", report_unknown_as_rejected, test_submit.test_unacknowledged_proposal_returns_504_with_unknown_outcome),
    Mutant("7", report_rejected_as_unknown, test_submit.test_peer_rejections_map_to_http_statuses),
    Mutant("7", report_rejected_as_success, test_submit.test_peer_rejections_map_to_http_statuses),
    Mutant("9", drop_unknown_fields, bad("an unknown field")),
    Mutant("9", omit_field_name, bad("an unknown field")),
    Mutant("9", accept_any_depth, bad("args too deep")),
    Mutant("9", return_500_for_bad_input, bad("a true priority")),
]


@pytest.mark.exhaustive
@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda m: f"{m.guarantee}-{m.apply.__name__}")
async def test_each_injected_http_bug_is_detected_by_an_existing_test(
    mutant: Mutant, site: Site, monkeypatch: Patch, openapi_contract: list[str]
) -> None:
    mutant.apply(monkeypatch)
    with pytest.raises(FAILED):
        await mutant.check(site)
    openapi_contract.clear()  # A mutant may also violate the OpenAPI document.

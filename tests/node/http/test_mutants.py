"""Promises 5, 6, 7 and 9 broken on purpose where a user meets them, and the named test that then fails.

Law: as in `tests/mutation/test_guarantee_mutants.py`: a check that stays green while its promise is broken checks nothing.
"""

import json
from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple

import aiohttp
import msgspec
import pytest

from quorate.consensus.protocol.commands import Done, Outcome, Refused, Unknown
from quorate.node.admission import decode, errors, tasks
from quorate.node.http.gateway import PeerGateway
from quorate.node.http.request import HttpRequest
from quorate.node.http.service import STALE
from quorate.node.http.tasks import get
from tests.node.http import test_bad_requests
from tests.node.http.conftest import Site
from tests.node.http.tasks import test_reads, test_submit

Patch = pytest.MonkeyPatch


def drop_unknown_fields(patch: Patch) -> None:
    """What is not understood is accepted and ignored."""
    decoder = decode._decoder

    class Lenient:
        def __init__(self, kind: type[msgspec.Struct]) -> None:
            self._kind = kind

        def decode(self, body: bytes) -> Any:
            asked = json.loads(body)
            known = {name: value for name, value in asked.items() if name in self._kind.__struct_fields__}
            return decoder(self._kind).decode(json.dumps(known))

    patch.setattr(decode, "_decoder", Lenient)


def omit_field_name(patch: Patch) -> None:
    told = errors.ProblemError.to_info

    def vague(self: errors.ProblemError) -> errors.ProblemInfo:
        return msgspec.structs.replace(told(self), field="")

    patch.setattr(errors.ProblemError, "to_info", vague)


def accept_any_depth(patch: Patch) -> None:
    patch.setattr("quorate.node.admission.tasks.check_depth", lambda *_: None)


def answer_500_for_bad_input(patch: Patch) -> None:
    wrong_value = decode._validation_problem

    def blunt(message: str, kind: Any) -> errors.ProblemError:
        problem = wrong_value(message, kind)
        return errors.ProblemError(500, problem.kind, str(problem), field=problem.field)

    patch.setattr(decode, "_validation_problem", blunt)


def ignore_the_header_key(patch: Patch) -> None:
    patch.setattr(HttpRequest, "idempotency_key", lambda _: "")


def use_constant_digest(patch: Patch) -> None:
    """All contents are alike, so a key may be used again with others."""
    patch.setattr(tasks, "_compute_digest", lambda *_: b"." * 16)


def digest_raw_json(patch: Patch) -> None:
    """The same request, written differently, counts as another."""
    patch.setattr(tasks, "_canonical", lambda value: json.dumps(value).encode())


def report_unknown_as_rejected(patch: Patch) -> None:
    def optimistic(outcome: Refused | Unknown) -> errors.ProblemError:
        return errors.problem_from_outcome(Refused("no_quorum", "") if isinstance(outcome, Unknown) else outcome)

    patch.setattr("quorate.node.http.gateway.problem_from_outcome", optimistic)


def report_rejected_as_unknown(patch: Patch) -> None:
    patch.setattr("quorate.node.http.gateway.problem_from_outcome", lambda _: errors.problem_from_outcome(Unknown("")))


def report_rejected_as_success(patch: Patch) -> None:
    outcome_of_submit = PeerGateway.try_submit

    async def done(self: PeerGateway, tasks: Any, timeout_s: float) -> tuple[Outcome, int]:
        outcome, index = await outcome_of_submit(self, tasks, timeout_s)
        return Done([task.id for task in tasks]) if isinstance(outcome, Refused) else outcome, index

    patch.setattr(PeerGateway, "try_submit", done)


def read_stale_by_default(patch: Patch) -> None:
    read_point = get.prepare_read

    async def stale(service: Any, call: HttpRequest, consistency: str | None) -> Any:
        return await read_point(service, call, consistency or STALE)

    patch.setattr(get, "prepare_read", stale)


def omit_staleness(patch: Patch) -> None:
    read_point = get.prepare_read

    async def silent(service: Any, call: HttpRequest, consistency: str | None) -> Any:
        index, _ = await read_point(service, call, consistency)
        return index, {}

    patch.setattr(get, "prepare_read", silent)


Check = Callable[[Site], Awaitable[None]]


def bad(why: str) -> Check:
    """One case of `test_bad_input_is_refused_by_name_and_nothing_is_submitted`."""
    (case,) = [case for case in test_bad_requests.BAD if case.description == why]

    async def check(site: Site) -> None:
        await test_bad_requests.test_bad_input_is_refused_by_name_and_nothing_is_submitted(site, case)

    return check


FAILED = (AssertionError, KeyError, aiohttp.ContentTypeError)
"""An answer that lacks what the check reads from it fails the check before its assertion does."""


class Mutant(NamedTuple):
    guarantee: str
    apply: Callable[[Patch], None]
    check: Check


KEYS = test_submit.test_the_same_key_gives_the_first_answer_and_other_contents_are_refused

MUTANTS = [
    Mutant("5", read_stale_by_default, test_reads.test_reads_are_linearizable_unless_asked_otherwise),
    Mutant("5", omit_staleness, test_reads.test_reads_are_linearizable_unless_asked_otherwise),
    Mutant("6", ignore_the_header_key, KEYS),
    Mutant("6", use_constant_digest, KEYS),
    Mutant("6", digest_raw_json, KEYS),
    Mutant("7", report_unknown_as_rejected, test_submit.test_no_answer_after_it_left_is_504_unknown),
    Mutant("7", report_rejected_as_unknown, test_submit.test_refusals_of_the_peer_keep_their_meaning),
    Mutant("7", report_rejected_as_success, test_submit.test_refusals_of_the_peer_keep_their_meaning),
    Mutant("9", drop_unknown_fields, bad("an unknown field")),
    Mutant("9", omit_field_name, bad("an unknown field")),
    Mutant("9", accept_any_depth, bad("args too deep")),
    Mutant("9", answer_500_for_bad_input, bad("a true priority")),
]


@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda m: f"{m.guarantee}-{m.apply.__name__}")
async def test_the_check_fails_when_its_promise_is_broken(mutant: Mutant, site: Site, monkeypatch: Patch) -> None:
    """Otherwise nobody would notice if it were."""
    mutant.apply(monkeypatch)
    with pytest.raises(FAILED):
        await mutant.check(site)

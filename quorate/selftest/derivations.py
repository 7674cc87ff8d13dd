"""Samples of the functions that run outside the state machine, and whose results are stored or shared between peers.

Every peer applies the same commands even if one of them has derived a name or a time differently, so no comparison of
states can find such a change.

Invariant: a released sample never changes. To cover more, add a sample.
"""

import asyncio
from collections.abc import Callable
from datetime import UTC, tzinfo
from types import SimpleNamespace
from typing import Any, get_args

from quorate.client.transactional.rows import name_stream
from quorate.consensus.fsm.records import keys
from quorate.consensus.islands.outbox import with_delivery_key
from quorate.consensus.raft.bootstrap import derive_bootstrap_id
from quorate.node.http.cluster.join_tokens import hash_secret
from quorate.node.http.coordination.owners import derive_session_id, parse_address
from quorate.node.http.request import HttpRequest, address_key, scoped_idempotency_key
from quorate.node.security.authorization import Caller, Permissions
from quorate.node.security.tokens import hash_token
from quorate.node.system.zones import load_zone
from quorate.scheduling.cron.calendar import first_occurrences, jitter_ms, parse_rule
from quorate.scheduling.cron.schedule import ScheduleSpec, decide
from quorate.scheduling.model import addresses, effects, ulid
from quorate.scheduling.model.rollout import FULL_SHARE, oldest_version, select_variant
from quorate.scheduling.model.schedules import CatchUp
from quorate.scheduling.model.shards import ShardMap
from quorate.scheduling.model.task import NewTask, Retry, TaskId
from quorate.scheduling.policy.retry import retry_delay_ms

TASK = TaskId("01HF7YAT000000000000000000")
NAMES = ("Ledger", "a%2Fb%20c+d.", "%20Caf%C3%A9%20", "Cafe%CC%81", "%2541", "007")
"""Percent-encoded names that a normalization would change."""
CALLER = Caller("Ada", Permissions(granted=frozenset({"submit"})))
RULES = (
    "30 2 * * *",
    "*/20 1-3 * * *",
    "5 4 13 * 5",
    "0 0 L * *",
    "0 12 * * 0",
    "0 9 * feb,nov mon#2",
    "@weekly",
    "every 1h30m",
)
BEFORE_CLOCK_CHANGES_MS = (1_679_785_200_000, 1_698_534_000_000)
"""Two hours before the clocks in Berlin changed in March and October 2023."""
HOUR_MS = 3_600_000


def _build_request(template: str, name: str) -> HttpRequest:
    raw: Any = SimpleNamespace(headers={"Idempotency-Key": '"Key\\"1"'}, protocol=None)
    endpoint: Any = SimpleNamespace(path=template, path_parameters=True, status=200, permission=None)
    settings: Any = SimpleNamespace(limits=None)
    request = HttpRequest(raw, endpoint, template.format(id=name), "", settings)
    request.caller = CALLER
    return request


async def _read_requests() -> list[Any]:
    """If these changed, a request would miss the lock, the session or the idempotency key that an earlier one has."""
    machine = SimpleNamespace(id_key=b"secret")
    service: Any = SimpleNamespace(peer=SimpleNamespace(machine=machine), shards=SimpleNamespace(tag="ABCD"))
    found: list[Any] = []
    for name in NAMES:
        lock = _build_request("/v1/locks/{id}", name)
        session = await derive_session_id(service, lock, "owner", lock.path_param)
        task = _build_request("/v1/tasks/{id}", f"namespace=Shop,handler=shop.Pay,unique_key={name}")
        found += [parse_address(lock, "lock"), lock.path_param, session, task.address, address_key(task)]
    return [*found, scoped_idempotency_key(_build_request("/v1/kv/{id}", "name"))]


def _name_records() -> list[Any]:
    """If these changed, a repeated request would take effect again."""
    submission = addresses.format_submission_id("0" * 32, "Shop")
    return [
        [keys.name_command("Ada Key"), keys.name_recipient("Ada Key"), keys.name_submission("Shop", "Key")],
        [keys.name_update(TASK, "Key"), keys.name_superseded(TASK), CALLER.bind_digest(b"0123456789abcdef")],
        [submission, addresses.parse_address(submission), name_stream("Shop", "shop.Pay", "Key")],
        with_delivery_key(NewTask(TASK, "shop.pay", b"{}")).key,
    ]


def _compute_hashes() -> list[Any]:
    secrets = [hash_token("Token é"), hash_secret("Secret é")]
    return [*secrets, effects.checksum_of(b"state"), derive_bootstrap_id("sample", {"b": "2", "a": "1"})]


def _route_to_shards() -> list[Any]:
    shards = ShardMap("main", ("main", "Europe", "asia"), {"Shop": "Europe", "shop": "asia"})
    task = ulid.make(1_700_000_000_000, 0x0123456789ABCDEF0123)
    tagged = [ulid.with_tag(task, shards.tag_of_shard(name)) for name in shards.names]
    ids = [*tagged, ulid.derive(tagged[1], 1, b"secret"), f"owner-0123-{shards.tag_of_shard('asia')}"]
    return [ids, list(map(shards.shard_of_id, ids)), list(map(shards.shard_of, ("Shop", "shop", "other")))]


def _evaluate_schedules() -> list[Any]:
    """If these changed, a new leader would repeat or skip an occurrence."""
    zones: list[tzinfo] = [UTC, load_zone("Europe/Berlin") or UTC]
    rules = list(map(parse_rule, RULES))
    start_ms = BEFORE_CLOCK_CHANGES_MS[0]
    times = [first_occurrences(rule, zone, at, 8) for rule in rules for zone in zones for at in BEFORE_CLOCK_CHANGES_MS]
    template = NewTask(TASK, "shop.report", b"{}")
    hourly = parse_rule("@hourly")
    specs = [ScheduleSpec("@hourly", "UTC", template, catch_up=each) for each in sorted(get_args(CatchUp))]
    decisions = [decide(spec, hourly, UTC, start_ms, start_ms + 7 * HOUR_MS // 2) for spec in specs]
    return [times, decisions, jitter_ms("shop/Report", start_ms, HOUR_MS)]


def _assign_variants() -> list[Any]:
    """If these changed, the peers would disagree about the version of a task, or about the time of its next attempt."""
    rollout: Any = SimpleNamespace(
        name="shop.pay", old="1", new="2", share=FULL_SHARE // 2, namespaces=(), peers=(), state="in_progress"
    )
    ids = [ulid.derive(TASK, number) for number in range(32)]
    tasks = [NewTask(task, "shop.pay", b"{}", key=key) for task in ids for key in ("", f"Key {task}")]
    delays = [retry_delay_ms(Retry(), TASK, nth) for nth in range(1, 12)]
    return [[select_variant(rollout, task, "a") for task in tasks], oldest_version(["10", "9", "9.1"]), delays]


SAMPLES: dict[str, Callable[[], Any]] = {
    "names in requests": lambda: asyncio.run(_read_requests()),
    "names of records": _name_records,
    "stored hashes": _compute_hashes,
    "shard routing": _route_to_shards,
    "schedules": _evaluate_schedules,
    "rollouts and retry delays": _assign_variants,
}

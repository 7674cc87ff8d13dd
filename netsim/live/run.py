"""One run: start, load and faults, heal, settle, judge.

Law: bounded in time; every process is gone when it is over, whatever ended it.
"""

import random
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import msgspec

from quorate.netsim.live.checks.evidence import Evidence, history_lines
from quorate.netsim.live.cluster.managed import ManagedCluster
from quorate.netsim.live.harness import LiveRunSettings, prepare_cluster, start_cluster
from quorate.netsim.live.lifecycle import LiveRunResult, Reporter, build_result, run_common_checks, run_interruptibly
from quorate.netsim.live.plan import FAMILIES, plan
from quorate.netsim.live.run_log import RunLog
from quorate.netsim.live.workload import TaskWorkload
from quorate.netsim.scenario.scenario import Fault

CLIENTS = 8
KEY_PREFIX = "live-"
RUN_S = (0.0, 0.6)
FAILURE_PROBABILITY = 0.15


def run(settings: LiveRunSettings, application: str, families: Sequence[str], say: Reporter) -> LiveRunResult:
    """application: the module the peers serve. families: of faults, of those that its means have.

    Raises own.PeerWillNotStart, namespaces.NoNamespaces, OSError, KeyboardInterrupt.
    """
    with prepare_cluster(settings, application, {}) as cluster:
        return run_interruptibly(_run(settings, families, cluster, RunLog(say)))


async def _run(
    settings: LiveRunSettings, families: Sequence[str], cluster: ManagedCluster, tally: RunLog
) -> LiveRunResult:
    async with start_cluster(cluster, tally) as stage:
        tally.report(f"{len(cluster.peers)} peers are up; faults for {settings.seconds:g} s, seed {settings.seed}")
        clients = TaskWorkload(stage.http, settings.seed, CLIENTS, settings.rate, KEY_PREFIX, generate_task)
        drawn = plan(settings.seed, cluster.peers, settings.seconds, families)
        await stage.run_and_heal(settings.seconds, clients, drawn)
        evidence = await stage.collect_evidence(clients.requests, KEY_PREFIX)
    _save_evidence(cluster.directory, evidence, settings, drawn)
    kinds = [kind for family in FAMILIES if family in families for kind in FAMILIES[family]]
    return build_result(
        settings.seed, cluster.peers, cluster.network.mechanisms, kinds, evidence, run_common_checks(evidence), tally
    )


def generate_task(chance: random.Random, key: str) -> dict[str, Any]:
    """A task of the application: most take a moment, some fail once or twice before they succeed."""
    failures = chance.randint(1, 2) if chance.random() < FAILURE_PROBABILITY else 0
    seconds = round(chance.uniform(*RUN_S), 3)
    return {
        "handler": "chaos.record",
        "args": {"seconds": seconds, "failures": failures},
        "retry": {"max": 50, "schedule": [0.1, 0.2, 0.5, 1.0]},
        "labels": {"of": key},
    }


def _save_evidence(folder: Path, evidence: Evidence, settings: LiveRunSettings, drawn: Sequence[Fault]) -> None:
    """Beside the peers' logs, data and effects: what clients asked, twice, and what was judged."""
    lines = msgspec.json.Encoder().encode_lines
    (folder / "history.jsonl").write_bytes(lines(history_lines(evidence)))
    (folder / "requests.jsonl").write_bytes(lines(evidence.asked))
    (folder / "evidence.json").write_bytes(msgspec.json.encode(evidence))
    (folder / "schedule.json").write_bytes(msgspec.json.encode({"seed": settings.seed, "faults": drawn}))

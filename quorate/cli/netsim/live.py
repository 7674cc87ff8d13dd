"""The `quorate netsim live` command. It prints progress to stderr and the verdict to stdout."""

from __future__ import annotations

import os
import secrets
from collections import Counter
from pathlib import Path
from typing import TYPE_CHECKING

import click

from quorate.cli.common.errors import CommandError, ExitCode
from quorate.cli.common.help import examples
from quorate.cli.common.options import EXISTING_FILE, OUTPUT, resolve_output
from quorate.cli.common.output import Output, warn
from quorate.cli.netsim.options import OUT, write_report
from quorate.platforms import require_linux

if TYPE_CHECKING:
    from quorate.netsim.live.harness import LiveRunResult, LiveRunSettings
    from quorate.netsim.live.http_client import PeerHttpClient
    from quorate.node.config import ClusterConfig

PEERS, SECONDS, RATE, DRILL_RATE = 3, 60.0, 20.0, 5.0


@click.command(epilog=examples("netsim live --seconds 30 --faults kill,partition"))
@click.option("--peers", type=click.IntRange(3, 9), help=f"Number of peers to start (default: {PEERS}).")
@click.option(
    "--seconds",
    type=click.FloatRange(5.0, 3_600.0),
    default=SECONDS,
    show_default=True,
    help="Duration of fault injection, excluding startup and the final checks.",
)
@click.option(
    "--faults",
    metavar="KIND,...",
    help="Faults to inject: kill, freeze, partition, slow, drop, disk (default: all that the cluster allows).",
)
@click.option("--seed", type=click.IntRange(0), help="Seed of the fault schedule (default: random, and printed).")
@click.option(
    "--rate",
    type=click.FloatRange(0.1, 1_000.0),
    help=f"Requests per second (default: {RATE:g}, or {DRILL_RATE:g} with --cluster).",
)
@click.option("--html", type=OUT, help="Write an HTML report to this file.")
@click.option(
    "--keep",
    metavar="DIR",
    type=click.Path(path_type=Path),
    help="Keep data, logs and history in this directory, which must not exist yet.",
)
@click.option(
    "--cluster",
    type=EXISTING_FILE,
    help="Inject faults into the running cluster that this file describes, instead of starting new peers.",
)
@OUTPUT
def live(  # noqa: PLR0917  # Click passes options by name.
    peers: int | None,
    seconds: float,
    faults: str | None,
    seed: int | None,
    rate: float | None,
    html: Path | None,
    keep: Path | None,
    cluster: Path | None,
    output: str | None,
) -> int:
    """Inject faults into real processes and check the guarantees.

    Peers run on this host with a proxy on every link. While clients submit, read and cancel tasks and workflows, peers
    are killed, frozen, partitioned, slowed down and given disk faults. Afterwards the clients' responses are compared
    with the handlers' logs and each peer's state. A seed reproduces the fault schedule, but not the exact timing.

    With --cluster, the command tests an existing cluster instead of starting one. This is called a drill, and the
    cluster file must set `drills: {allowed: true}`. A drill submits tasks to the namespace `drill` and freezes one
    local peer at a time. If the file also sets `auto_restart: true`, it kills peers too. In a sharded cluster, it
    tests the shard that owns that namespace.

    Exits with code 7 if a guarantee was violated.
    """
    require_linux("Injecting faults into real peers", "simulate the faults with `quorate netsim run`")
    from quorate.netsim.live.harness import ClusterNotReadyError, LiveRunSettings, run_interruptibly
    from quorate.netsim.live.plan import FAMILIES
    from quorate.netsim.live.run import run
    from quorate.node.config import load

    if keep is not None and keep.exists():
        raise click.BadParameter(f"{str(keep)!r} already exists; choose a new directory", param_hint="--keep")
    seed = secrets.randbelow(1_000_000) if seed is None else seed
    if cluster is None:
        families = _parse_faults(faults, tuple(FAMILIES), "there is no such fault")
        settings = LiveRunSettings(seconds, seed, rate or RATE, families)
        work = run(settings, peers or PEERS, keep, warn)
    elif peers or keep:
        name = "--peers" if peers else "--keep"
        raise click.UsageError(f"{name} excludes --cluster, which tests an existing cluster and starts no peers")
    else:
        config = load(cluster)
        settings = LiveRunSettings(seconds, seed, rate or DRILL_RATE, _allowed_faults(config, cluster, faults))
        work = _drill(config, settings)
    try:
        result = run_interruptibly(work)
    except ClusterNotReadyError as error:
        hint = "The cluster was not changed." if cluster else "All peers were stopped. Fix the problem and try again."
        raise CommandError(f"{error}.", hint) from error
    _print_result(result, settings, resolve_output(output))
    if keep is not None:
        warn(f"Data and logs are in {keep}.")
    if html is not None:
        facts = {"seed": str(seed), "mechanisms": result.mechanisms}
        write_report(html, f"live chaos, seed {seed}", result.trace(), facts, "\n".join(result.harness.lines))
    return ExitCode.SUCCESS if result.passed else ExitCode.FAILED


def _parse_faults(requested: str | None, possible: tuple[str, ...], problem: str) -> tuple[str, ...]:
    """Parse --faults, and raise `click.BadParameter` for a fault that is not in `possible`."""
    if requested is None:
        return possible
    names = tuple(dict.fromkeys(name.strip() for name in requested.split(",") if name.strip()))
    for name in names:
        if name not in possible:
            raise click.BadParameter(f"{name!r}: {problem}; choose from {','.join(possible)}", param_hint="--faults")
    if not names:
        raise click.BadParameter(f"no faults given; choose from {','.join(possible)}", param_hint="--faults")
    return names


async def _drill(config: ClusterConfig, settings: LiveRunSettings) -> LiveRunResult:
    from quorate.netsim.live.drill import NAMESPACE, drill

    group = config.peers
    if config.shard_map is not None:
        shard = config.shard_map.shard_of(NAMESPACE)
        group = config.peers_in(shard)
        warn(f"The drill tests only shard {shard}, which owns the namespace `{NAMESPACE}`.")
    http = _create_client(config, {peer.id: f"{config.http_scheme}://{peer.http}" for peer in group})
    return await drill(settings, config.cluster, http, {peer.id: peer.data for peer in group}, warn)


def _allowed_faults(config: ClusterConfig, file: Path, faults: str | None) -> tuple[str, ...]:
    if not config.drills.allowed:
        message = f"Cluster {config.cluster} does not allow drills: {file} does not set `drills.allowed: true`."
        hint = "To allow them, add `drills: {allowed: true}` to the file. The cluster was not changed."
        raise CommandError(message, hint)
    if faults is not None and "kill" in faults.split(",") and not config.drills.auto_restart:
        message = f"A drill cannot kill peers of {config.cluster}: {file} does not set `drills.auto_restart: true`."
        hint = "Set it only if a supervisor restarts killed peers. The cluster was not changed."
        raise CommandError(message, hint)
    possible = ("freeze", "kill") if config.drills.auto_restart else ("freeze",)
    return _parse_faults(faults, possible, "this fault is not available in a drill")


def _create_client(config: ClusterConfig, urls: dict[str, str]) -> PeerHttpClient:
    """Return a client for an existing cluster, with its admin certificate and the bearer token, if any."""
    import ssl

    from quorate.netsim.live.http_client import PeerHttpClient
    from quorate.node.security import certs

    token = click.get_current_context().find_root().params.get("token") or os.environ.get("QUORATE_TOKEN")
    headers = {"Authorization": f"Bearer {token}"} if token else {}
    if config.tls is None:
        return PeerHttpClient(urls, None, headers)
    context = ssl.create_default_context(cafile=str(config.tls.ca))
    admin = config.tls.for_peer(certs.ADMIN)
    if admin.cert.is_file() and admin.key.is_file():
        context.load_cert_chain(admin.cert, admin.key)
    return PeerHttpClient(urls, context, headers)


def _print_result(result: LiveRunResult, settings: LiveRunSettings, output: Output) -> None:
    from quorate.netsim.live.plan import kinds_of

    harness = result.harness
    evidence = result.evidence
    faults = [
        {"fault": kind, "injected": harness.injected[kind], "skipped": harness.skipped[kind]}
        for kind in kinds_of(settings.families)
    ]
    checks = [
        {"check": each.check, "guarantee": each.guarantee, "checked": each.examined, "violations": each.violations}
        | {"verdict": "FAILED" if each.violations else "passed" if each.examined else "not exercised"}
        for each in result.verdicts
    ]
    requests = Counter(sorted(f"{request.action} {request.outcome}" for request in evidence.requests))
    tasks = max(map(len, evidence.tasks.values()), default=0)
    attempts = None if evidence.effects is None else len(evidence.effects)
    if output.is_json:
        run = {"seed": settings.seed, "seconds": round(harness.now(), 3), "mechanisms": result.mechanisms}
        totals = {"requests": requests, "tasks": tasks, "attempts": attempts}
        output.document({"passed": result.passed, **run, "faults": faults, "checks": checks, **totals})
        return
    output.rows(("fault", "injected", "skipped"), faults)
    click.echo()
    output.rows(("check", "checked", "verdict"), checks)
    for verdict in result.verdicts:
        if verdict.violations:
            click.echo("\n  ".join([f"\n{verdict.check} ({verdict.guarantee}):", *verdict.violations]))
    ran = "" if attempts is None else f", {attempts:,} attempts that ran"
    click.echo(f"\n{tasks:,} tasks{ran}; requests: {', '.join(f'{n:,} {kind}' for kind, n in requests.items())}.")
    click.echo(f"Fault mechanisms: {result.mechanisms}.")
    click.echo("All guarantees held." if result.passed else "A GUARANTEE WAS VIOLATED.")
    click.echo(f"--seed {settings.seed} repeats this fault schedule, although the timing will differ.")

"""The `quorate netsim live` command. It prints progress to stderr and the verdict to stdout."""

from __future__ import annotations

import os
import secrets
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from quorate.cli.common.errors import CommandError, ExitCode
from quorate.cli.common.help import examples
from quorate.cli.common.options import EXISTING_FILE, OUTPUT, resolve_output
from quorate.cli.common.output import Output
from quorate.cli.netsim.options import OUT
from quorate.platforms import require_linux

if TYPE_CHECKING:
    from quorate.netsim.live.harness import LiveRunSettings
    from quorate.netsim.live.http_client import PeerCredentials
    from quorate.netsim.live.lifecycle import LiveRunResult
    from quorate.node.config import ClusterConfig

PEERS, SECONDS, RATE, DRILL_RATE = 3, 60.0, 20.0, 5.0
MAX_TOTAL_PEERS = 15
APPLICATION = "quorate.cli.netsim.live_handlers"
ALLOWED_KEY, AUTO_RESTART_KEY = "drills.allowed", "drills.auto_restart"


@click.command(epilog=examples("netsim live --seconds 30 --faults kill,partition"))
@click.option("--peers", type=click.IntRange(3, 9), help=f"Number of peers to start per shard (default: {PEERS}).")
@click.option("--shards", type=click.IntRange(1, 5), help="Number of shards to start (default: 1).")
@click.option(
    "--seconds",
    type=click.FloatRange(5.0, 3_600.0),
    default=SECONDS,
    show_default=True,
    help="Duration of fault injection, excluding startup, shard outages and the final checks.",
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
    shards: int | None,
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

    With --shards, clients send each shard's requests to the peers of all shards, and every shard gets its own faults
    and checks. Before that, each shard in turn is killed and frozen as a whole, which must not affect the others.

    With --cluster, the command tests an existing cluster instead of starting one. This is called a drill, and the
    cluster file must set `drills: {allowed: true}`. A drill submits tasks to the namespace `drill` and freezes one
    local peer at a time. If the file also sets `auto_restart: true`, it kills peers too. In a sharded cluster, it
    tests the shard that owns that namespace.

    Exits with code 7 if a guarantee was violated.
    """
    require_linux("Injecting faults into real peers", "simulate the faults with `quorate netsim run`")
    if keep is not None and keep.exists():
        raise click.BadParameter(f"{str(keep)!r} already exists; choose a new directory", param_hint="--keep")
    seed = secrets.randbelow(1_000_000) if seed is None else seed
    if cluster is not None:
        for name, given in (("--peers", peers), ("--shards", shards), ("--keep", keep)):
            if given is not None:
                raise click.UsageError(
                    f"{name} cannot be used with --cluster, which tests an existing cluster and starts no peers"
                )
        outcome = _run_drill(cluster, seconds, faults, seed, rate or DRILL_RATE)
    else:
        from quorate.netsim.live.harness import LiveRunSettings

        outcome = _run_chaos(LiveRunSettings(peers or PEERS, seconds, seed, rate or RATE, keep, shards or 1), faults)
    _print_outcome(outcome, resolve_output(output))
    if keep is not None:
        _log(f"Data and logs are in {keep}.")
    if html is not None:
        _write_html(html, outcome)
        _log(f"Wrote the HTML report to {html}.")
    return ExitCode.SUCCESS if outcome.passed else ExitCode.FAILED


def _log(line: str) -> None:
    click.echo(line, err=True)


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


def _run_chaos(settings: LiveRunSettings, faults: str | None) -> LiveRunResult:
    from quorate.netsim.live.managed import PeerExitedError
    from quorate.netsim.live.monitor import EvidenceUnavailableError
    from quorate.netsim.live.plan import FAMILIES
    from quorate.netsim.live.run import run

    if settings.peers * settings.shards > MAX_TOTAL_PEERS:
        raise click.UsageError(
            f"{settings.shards} shards of {settings.peers} peers exceed the limit of {MAX_TOTAL_PEERS} peers; "
            "reduce --shards or --peers"
        )
    families = _parse_faults(faults, tuple(FAMILIES), "there is no such fault")
    try:
        return run(settings, APPLICATION, families, _log)
    except PeerExitedError as error:
        hint = "All peers were stopped. Fix the problem and try again."
        raise CommandError(str(error), hint, ExitCode.REJECTED) from error
    except EvidenceUnavailableError as error:
        raise CommandError(str(error), _seed_hint(settings.seed), ExitCode.FAILED) from error


def _run_drill(file: Path, seconds: float, faults: str | None, seed: int, rate: float) -> LiveRunResult:
    from quorate.netsim.live import drill
    from quorate.netsim.live.monitor import EvidenceUnavailableError
    from quorate.node.config import load

    config = load(file)
    families = _allowed_faults(config, file, faults)
    group = config.peers
    if config.shard_map is not None:
        shard = config.shard_map.shard_of(drill.NAMESPACE)
        group = config.peers_in(shard)
        _log(f"The drill tests only shard {shard}, which owns the namespace `{drill.NAMESPACE}`.")
    peers = tuple(drill.DrillPeer(peer.id, f"{config.http_scheme}://{peer.http}", peer.data) for peer in group)
    settings = drill.DrillSettings(
        cluster=config.cluster,
        peers=peers,
        credentials=_credentials(config),
        seconds=seconds,
        families=families,
        seed=seed,
        rate=rate,
    )
    try:
        return drill.drill(settings, _log)
    except drill.DrillPreconditionError as refused:
        raise CommandError(f"{refused}.", "The cluster was not changed.", ExitCode.REJECTED) from refused
    except EvidenceUnavailableError as error:
        raise CommandError(str(error), "Check the peers with `quorate doctor`.", ExitCode.FAILED) from error


def _allowed_faults(config: ClusterConfig, file: Path, faults: str | None) -> tuple[str, ...]:
    if not config.drills.allowed:
        message = f"Cluster {config.cluster} does not allow drills: {file} does not set `{ALLOWED_KEY}: true`."
        hint = "To allow them, add `drills: {allowed: true}` to the file. The cluster was not changed."
        raise CommandError(message, hint, ExitCode.REJECTED)
    if faults is not None and "kill" in faults.split(",") and not config.drills.auto_restart:
        message = f"A drill cannot kill peers of {config.cluster}: {file} does not set `{AUTO_RESTART_KEY}: true`."
        hint = "Set it only if a supervisor restarts killed peers. The cluster was not changed."
        raise CommandError(message, hint, ExitCode.REJECTED)
    possible = ("freeze", "kill") if config.drills.auto_restart else ("freeze",)
    return _parse_faults(faults, possible, "this fault is not available in a drill")


def _credentials(config: ClusterConfig) -> PeerCredentials:
    """Return the credentials for testing an existing cluster: its admin certificate and the bearer token, if any."""
    import ssl

    from quorate.netsim.live.http_client import PeerCredentials
    from quorate.node.security import certs

    token = click.get_current_context().find_root().params.get("token") or os.environ.get("QUORATE_TOKEN")
    headers = {"Authorization": f"Bearer {token}"} if token else {}
    if config.tls is None:
        return PeerCredentials(None, headers)
    context = ssl.create_default_context(cafile=str(config.tls.ca))
    admin = config.tls.for_peer(certs.ADMIN)
    if admin.cert.is_file() and admin.key.is_file():
        context.load_cert_chain(admin.cert, admin.key)
    return PeerCredentials(context, headers)


def _write_html(file: Path, outcome: LiveRunResult) -> None:
    from quorate.netsim.report.page import render_page

    metadata = {
        "seed": str(outcome.seed),
        "mechanisms": outcome.mechanisms,
        "seconds": f"{outcome.seconds:.1f} of real time",
    }
    title = f"live chaos, seed {outcome.seed}"
    file.write_text(
        render_page(title, outcome.peers, outcome.events, metadata, "\n".join(outcome.lines)), encoding="utf-8"
    )


def _print_outcome(outcome: LiveRunResult, output: Output) -> None:
    from quorate.netsim.live.plan import FAULT_DESCRIPTIONS

    faults = [
        {
            "fault": row.kind,
            "injected": row.injected,
            "skipped": row.skipped,
            "description": FAULT_DESCRIPTIONS[row.kind],
        }
        for row in outcome.faults
    ]
    checks: list[dict[str, Any]] = [
        {
            "check": verdict.check,
            "guarantee": verdict.guarantee,
            "checked": verdict.examined,
            "verdict": _format_verdict(verdict.examined, verdict.violations),
            "violations": verdict.violations,
        }
        for verdict in outcome.verdicts
    ]
    if output.is_json:
        output.document(
            {
                "passed": outcome.passed,
                "seed": outcome.seed,
                "seconds": round(outcome.seconds, 3),
                "mechanisms": outcome.mechanisms,
                "faults": faults,
                "checks": checks,
                "requests": outcome.requests,
                "tasks": outcome.tasks,
                "attempts": outcome.attempts,
            }
        )
        return
    output.rows(("fault", "injected", "skipped"), faults)
    click.echo()
    output.rows(("check", "checked", "verdict"), checks)
    for check in checks:
        if check["violations"]:
            click.echo("\n  ".join([f"\n{check['check']} ({check['guarantee']}):", *check["violations"]]))
    requests = ", ".join(f"{count:,} {kind}" for kind, count in outcome.requests.items())
    attempts = "" if outcome.attempts is None else f", {outcome.attempts:,} attempts that ran"
    click.echo(f"\n{outcome.tasks:,} tasks{attempts}; requests: {requests}.")
    click.echo(f"Fault mechanisms: {outcome.mechanisms}.")
    click.echo("All guarantees held." if outcome.passed else "A GUARANTEE WAS VIOLATED.")
    click.echo(_seed_hint(outcome.seed))


def _format_verdict(checked: int | None, violations: list[str]) -> str:
    if violations:
        return "FAILED"
    return "passed" if checked else "not exercised"


def _seed_hint(seed: int) -> str:
    return f"--seed {seed} repeats this fault schedule, although the timing will differ."

"""The `quorate netsim live` command. It prints progress to stderr and the verdict to stdout."""

from __future__ import annotations  # the parts are imported when a run begins, so that `--help` costs nothing

import contextlib
import os
import secrets
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from quorate.cli.common.errors import CommandError, ExitCode
from quorate.cli.common.output import Output
from quorate.cli.netsim.options import OUT, OUTPUT, resolve_output

if TYPE_CHECKING:
    from quorate.netsim.live.cluster.http_client import PeerCredentials
    from quorate.netsim.live.harness import LiveRunSettings
    from quorate.netsim.live.lifecycle import LiveRunResult, SummaryRow
    from quorate.node.config import ClusterConfig

PEERS, SECONDS, RATE, DRILL_RATE = 3, 60.0, 20.0, 5.0
PARTITION_S = 20.0
APPLICATION, ORDERS_APPLICATION = "quorate.cli.netsim.live_handlers", "quorate.cli.netsim.live_orders"
ALLOWED, RESTARTED = "drills.allowed", "drills.restarted"


@click.command()
@click.option("--peers", type=click.IntRange(3, 9), help=f"How many peers to start (default {PEERS}).")
@click.option(
    "--seconds",
    type=click.FloatRange(5.0, 3_600.0),
    default=SECONDS,
    show_default=True,
    help="How long faults strike; starting, healing and checking come on top.",
)
@click.option(
    "--faults",
    metavar="KIND,...",
    help="Some of kill, freeze, partition, slow, drop, disk, as in kill,freeze (default: all that can be done).",
)
@click.option(
    "--work",
    type=click.Choice(["records", "orders"]),
    help="What clients ask for: records of what ran (default), or orders, taken on both sides of long cuts.",
)
@click.option(
    "--cut",
    type=click.FloatRange(1.0, 600.0),
    help=f"With --work orders: how many seconds each cut lasts (default {PARTITION_S:g}).",
)
@click.option(
    "--means",
    type=click.Choice(["proxies", "namespaces"]),
    help="What lies between the peers: TCP proxies (default), or, as root, a network namespace for each.",
)
@click.option("--seed", type=click.IntRange(0), help="Of the schedule of faults (default: a new one, which is told).")
@click.option(
    "--rate",
    type=click.FloatRange(0.1, 1_000.0),
    help=f"Requests a second (default {RATE:g}; {DRILL_RATE:g} in a drill).",
)
@click.option("--html", type=OUT, help="Draw the run as a page.")
@click.option(
    "--keep",
    metavar="FOLDER",
    type=click.Path(path_type=Path),
    help="Keep data, logs, effects and history in this folder, which is made and must not exist yet.",
)
@click.option(
    "--cluster",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help="Drill the running cluster of this file; start no peers.",
)
@OUTPUT
def live(  # noqa: PLR0917  # Click passes options by name.
    peers: int | None,
    seconds: float,
    faults: str | None,
    work: str | None,
    cut: float | None,
    means: str | None,
    seed: int | None,
    rate: float | None,
    html: Path | None,
    keep: Path | None,
    cluster: Path | None,
    output: str | None,
) -> int:
    """Inject faults into real processes and check the guarantees.

    Peers run on this host with a proxy on every link. While clients submit, read and cancel tasks, peers are killed,
    frozen, partitioned, slowed down and given disk faults. Afterwards the clients' responses are compared with the
    handlers' logs and each peer's state. A seed reproduces the fault schedule, but not the exact timing.

    With --workload orders, the only faults are repeated partitions, and both sides accept orders. An external ledger
    must then contain each order once, with all duplicate work compensated and all conflicts recorded.

    With --cluster, the command runs a drill against an existing cluster whose file sets `drills: {allowed: true}`. It
    submits tasks to the namespace `drill` and freezes one local peer at a time. If the file also sets `restarted:
    true`, it kills peers too.

    Exits with code 7 if a guarantee was violated.
    """
    if keep is not None and keep.exists():
        raise click.BadParameter(f"{str(keep)!r} exists; name a folder that does not", param_hint="--keep")
    seed = secrets.randbelow(1_000_000) if seed is None else seed
    if cluster is not None:
        for name, given in (("--peers", peers), ("--work", work), ("--cut", cut), ("--means", means), ("--keep", keep)):
            if given is not None:
                raise click.UsageError(f"{name} speaks of peers that are started; a drill starts none")
        outcome = _run_drill(cluster, seconds, faults, seed, rate or DRILL_RATE)
    else:
        from quorate.netsim.live.harness import LiveRunSettings

        settings = LiveRunSettings(peers or PEERS, means or "proxies", seconds, seed, rate or RATE, keep)
        outcome = _run_orders(settings, faults, cut) if work == "orders" else _run_chaos(settings, faults, cut)
    _print_outcome(outcome, resolve_output(output))
    if keep is not None:
        _log(f"Everything is in {keep}.")
    if html is not None:
        _write_html(html, outcome)
        _log(f"Drawn in {html}.")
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
            raise click.BadParameter(
                f"{name!r}: {problem}; expected some of {','.join(possible)}", param_hint="--faults"
            )
    if not names:
        raise click.BadParameter(f"got none; expected some of {','.join(possible)}", param_hint="--faults")
    return names


def _run_chaos(settings: LiveRunSettings, faults: str | None, cut: float | None) -> LiveRunResult:
    from quorate.netsim.live.harness import NETWORKS
    from quorate.netsim.live.run import run

    if cut is not None:
        raise click.UsageError("--cut says how long peers are cut off with --work orders; say that too")
    families = _parse_faults(
        faults, NETWORKS[settings.network].families, f"there is no such fault with {settings.network}"
    )
    with _translate_errors(settings.seed):
        return run(settings, APPLICATION, families, _log)


def _run_orders(settings: LiveRunSettings, faults: str | None, cut: float | None) -> LiveRunResult:
    from quorate.netsim.live.orders.run import run

    if faults is not None:
        raise click.UsageError("--work orders strikes with cuts alone: leave out --faults, or say --cut SECONDS")
    with _translate_errors(settings.seed):
        return run(settings, ORDERS_APPLICATION, cut or PARTITION_S, _log)


@contextlib.contextmanager
def _translate_errors(seed: int) -> Iterator[None]:
    """Convert errors that prevent a verdict into command errors."""
    from quorate.netsim.live.cluster.convergence import EvidenceUnavailableError
    from quorate.netsim.live.cluster.managed import PeerExitedError
    from quorate.netsim.live.network.namespaces import NamespacesUnavailableError

    try:
        yield
    except NamespacesUnavailableError as missing:
        raise CommandError(f"{missing}.", "Without --means it works for everybody.", ExitCode.REJECTED) from missing
    except PeerExitedError as ended:
        raise CommandError(str(ended), "Mend that and repeat; every process is gone.", ExitCode.REJECTED) from ended
    except EvidenceUnavailableError as error:
        raise CommandError(str(error), _seed_hint(seed), ExitCode.FAILED) from error


def _run_drill(file: Path, seconds: float, faults: str | None, seed: int, rate: float) -> LiveRunResult:
    from quorate.netsim.live import drill
    from quorate.netsim.live.cluster.convergence import EvidenceUnavailableError
    from quorate.node.config import load

    config = load(file)
    families = _allowed_faults(config, file, faults)
    peers = tuple(drill.DrillPeer(peer.id, f"{config.http_scheme}://{peer.http}", peer.data) for peer in config.peers)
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
        raise CommandError(f"{refused}.", "Nothing was done to the cluster.", ExitCode.REJECTED) from refused
    except EvidenceUnavailableError as error:
        raise CommandError(str(error), "`quorate doctor` looks at the peers.", ExitCode.FAILED) from error


def _allowed_faults(config: ClusterConfig, file: Path, faults: str | None) -> tuple[str, ...]:
    if not config.drills.allowed:
        message = f"The cluster {config.cluster} may not be drilled: {file} does not say `{ALLOWED}: true`."
        hint = "If it may, add `drills: {allowed: true}` to that file; nothing was done to the cluster."
        raise CommandError(message, hint, ExitCode.REJECTED)
    if faults is not None and "kill" in faults.split(",") and not config.drills.restarted:
        message = f"Peers of {config.cluster} may not be killed: {file} does not say `{RESTARTED}: true`."
        hint = "Say so if something starts peers again that ended; nothing was done to the cluster."
        raise CommandError(message, hint, ExitCode.REJECTED)
    possible = ("freeze", "kill") if config.drills.restarted else ("freeze",)
    return _parse_faults(faults, possible, "cannot be done to a running cluster from outside")


def _credentials(config: ClusterConfig) -> PeerCredentials:
    """Return the drill's credentials: the cluster's admin certificate and the bearer token, if they exist."""
    import ssl

    from quorate.netsim.live.cluster.http_client import PeerCredentials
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

    facts = {"seed": str(outcome.seed), "means": outcome.mechanisms, "seconds": f"{outcome.seconds:.1f} of real time"}
    title = f"live chaos, seed {outcome.seed}"
    file.write_text(
        render_page(title, outcome.peers, outcome.events, facts, "\n".join(outcome.lines)), encoding="utf-8"
    )


def _print_outcome(outcome: LiveRunResult, output: Output) -> None:
    from quorate.netsim.live.plan import FAULT_DESCRIPTIONS

    faults = [
        {"fault": row.kind, "struck": row.injected, "left_out": row.skipped, "what": FAULT_DESCRIPTIONS[row.kind]}
        for row in outcome.faults
    ]
    checks: list[dict[str, Any]] = [
        {
            "check": verdict.check,
            "promise": verdict.guarantee,
            "looked_at": verdict.examined,
            "verdict": _format_verdict(verdict.examined, verdict.violations),
            "breaches": verdict.violations,
        }
        for verdict in outcome.verdicts
    ]
    if output.is_json:
        output.document(
            {
                "held": outcome.passed,
                "seed": outcome.seed,
                "seconds": round(outcome.seconds, 3),
                "means": outcome.mechanisms,
                "faults": faults,
                "checks": checks,
                "requests": outcome.requests,
                "tasks": outcome.tasks,
                "attempts": outcome.attempts,
                "account": outcome.summary,
            }
        )
        return
    output.rows(("fault", "struck", "left_out"), faults)
    click.echo()
    output.rows(("check", "looked_at", "verdict"), checks)
    for check in checks:
        if check["breaches"]:
            click.echo("\n  ".join([f"\n{check['check']} ({check['promise']}):", *check["breaches"]]))
    if outcome.summary:
        click.echo()
        output.rows(("account", "count", "money"), [_format_account_row(row) for row in outcome.summary])
    requests = ", ".join(f"{count:,} {kind}" for kind, count in outcome.requests.items())
    attempts = "" if outcome.attempts is None else f", {outcome.attempts:,} attempts that ran"
    click.echo(f"\n{outcome.tasks:,} tasks{attempts}; requests: {requests}.")
    click.echo(f"Means: {outcome.mechanisms}.")
    click.echo("Every promise was kept." if outcome.passed else "A PROMISE WAS BROKEN.")
    click.echo(_seed_hint(outcome.seed))


def _format_account_row(row: SummaryRow) -> dict[str, str]:
    money = "" if row.cents is None else f"{row.cents / 100:,.2f}"
    return {"account": row.label, "count": f"{row.count:,}", "money": money}


def _format_verdict(checked: int | None, violations: list[str]) -> str:
    if violations:
        return "BROKEN"
    return "kept" if checked else "nothing to look at"


def _seed_hint(seed: int) -> str:
    return f"--seed {seed} repeats this schedule of faults; time is real, so it is not the same run again."

"""`quorate netsim live`: chaos on real processes, or a drill of a running cluster whose file allows it.

Law: 0 every promise was kept, 7 one was broken, 1 usage or a cluster that may not be drilled (and then nothing was done
to it). What goes on is told on stderr, the verdict on stdout.
"""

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
def live(  # noqa: PLR0917  # click passes them by name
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
    """Break real processes on this machine and check every promise afterwards.

    Peers run on loopback, behind a proxy for each link between two of them. They are killed, frozen, cut off, slowed
    and robbed of their disks; clients submit, look and cancel meanwhile. Then all heals, and what clients were told is
    held against what handlers did and what every peer tells. The seed repeats the schedule, not the run: time is real.

    With --work orders the network alone is struck: some peers are cut off from the majority, again and again. Customers
    order on both sides meanwhile, and islands carry out what may be carried out there. Then a book has to balance that
    stands outside the cluster: each order in it once, whatever was done twice undone, and every conflict on record.

    With --cluster a running cluster is drilled, if its file says `drills: {allowed: true}`: tasks of the namespace
    `drill`, and one peer of this machine at a time frozen, or killed where the file says `restarted: true` too.

    Exit codes: 0 every promise was kept, 7 one was broken, 1 usage or refused.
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


def _parse_faults(asked: str | None, possible: tuple[str, ...], why_not: str) -> tuple[str, ...]:
    """Raises click.BadParameter naming what is not among the possible."""
    if asked is None:
        return possible
    names = tuple(dict.fromkeys(name.strip() for name in asked.split(",") if name.strip()))
    for name in names:
        if name not in possible:
            raise click.BadParameter(
                f"{name!r}: {why_not}; expected some of {','.join(possible)}", param_hint="--faults"
            )
    if not names:
        raise click.BadParameter(f"got none; expected some of {','.join(possible)}", param_hint="--faults")
    return names


# --- peers of its own -------------------------------------------------------------------------------------------------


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
    """Why there is no verdict, in words."""
    from quorate.netsim.live.cluster.convergence import EvidenceUnavailableError
    from quorate.netsim.live.cluster.managed import PeerExitedError
    from quorate.netsim.live.network.namespaces import NamespacesUnavailableError

    try:
        yield
    except NamespacesUnavailableError as missing:
        raise CommandError(f"{missing}.", "Without --means it works for everybody.", ExitCode.REJECTED) from missing
    except PeerExitedError as ended:
        raise CommandError(str(ended), "Mend that and repeat; every process is gone.", ExitCode.REJECTED) from ended
    except EvidenceUnavailableError as silent:
        raise CommandError(str(silent), _seed_hint(seed), ExitCode.FAILED) from silent


# --- drills -----------------------------------------------------------------------------------------------------------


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
    except EvidenceUnavailableError as silent:
        raise CommandError(str(silent), "`quorate doctor` looks at the peers.", ExitCode.FAILED) from silent


def _allowed_faults(config: ClusterConfig, file: Path, faults: str | None) -> tuple[str, ...]:
    if not config.drills.allowed:
        happened = f"The cluster {config.cluster} may not be drilled: {file} does not say `{ALLOWED}: true`."
        to_do = "If it may, add `drills: {allowed: true}` to that file; nothing was done to the cluster."
        raise CommandError(happened, to_do, ExitCode.REJECTED)
    if faults is not None and "kill" in faults.split(",") and not config.drills.restarted:
        happened = f"Peers of {config.cluster} may not be killed: {file} does not say `{RESTARTED}: true`."
        to_do = "Say so if something starts peers again that ended; nothing was done to the cluster."
        raise CommandError(happened, to_do, ExitCode.REJECTED)
    possible = ("freeze", "kill") if config.drills.restarted else ("freeze",)
    return _parse_faults(faults, possible, "cannot be done to a running cluster from outside")


def _credentials(config: ClusterConfig) -> PeerCredentials:
    """As whom the drill speaks: the admin certificate beside those of the peers, and the token of the environment."""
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


# --- telling ----------------------------------------------------------------------------------------------------------


def _write_html(file: Path, outcome: LiveRunResult) -> None:
    from quorate.netsim.report.page import render_page

    facts = {"seed": str(outcome.seed), "means": outcome.means, "seconds": f"{outcome.seconds:.1f} of real time"}
    title = f"live chaos, seed {outcome.seed}"
    file.write_text(
        render_page(title, outcome.peers, outcome.events, facts, "\n".join(outcome.lines)), encoding="utf-8"
    )


def _print_outcome(outcome: LiveRunResult, output: Output) -> None:
    from quorate.netsim.live.plan import FAULT_DESCRIPTIONS

    faults = [
        {"fault": row.kind, "struck": row.struck, "left_out": row.left_out, "what": FAULT_DESCRIPTIONS[row.kind]}
        for row in outcome.faults
    ]
    checks: list[dict[str, Any]] = [
        {
            "check": verdict.check,
            "promise": verdict.promise,
            "looked_at": verdict.looked_at,
            "verdict": _format_verdict(verdict.looked_at, verdict.breaches),
            "breaches": verdict.breaches,
        }
        for verdict in outcome.verdicts
    ]
    if output.is_json:
        output.document(
            {
                "held": outcome.passed,
                "seed": outcome.seed,
                "seconds": round(outcome.seconds, 3),
                "means": outcome.means,
                "faults": faults,
                "checks": checks,
                "requests": outcome.requests,
                "tasks": outcome.tasks,
                "attempts": outcome.attempts,
                "account": outcome.account,
            }
        )
        return
    output.rows(("fault", "struck", "left_out"), faults)
    click.echo()
    output.rows(("check", "looked_at", "verdict"), checks)
    for check in checks:
        if check["breaches"]:
            click.echo("\n  ".join([f"\n{check['check']} ({check['promise']}):", *check["breaches"]]))
    if outcome.account:
        click.echo()
        output.rows(("account", "count", "money"), [_format_account_row(row) for row in outcome.account])
    requests = ", ".join(f"{count:,} {what}" for what, count in outcome.requests.items())
    attempts = "" if outcome.attempts is None else f", {outcome.attempts:,} attempts that ran"
    click.echo(f"\n{outcome.tasks:,} tasks{attempts}; requests: {requests}.")
    click.echo(f"Means: {outcome.means}.")
    click.echo("Every promise was kept." if outcome.passed else "A PROMISE WAS BROKEN.")
    click.echo(_seed_hint(outcome.seed))


def _format_account_row(row: SummaryRow) -> dict[str, str]:
    money = "" if row.cents is None else f"{row.cents / 100:,.2f}"
    return {"account": row.what, "count": f"{row.count:,}", "money": money}


def _format_verdict(looked_at: int | None, breaches: list[str]) -> str:
    if breaches:
        return "BROKEN"
    return "kept" if looked_at else "nothing to look at"


def _seed_hint(seed: int) -> str:
    return f"--seed {seed} repeats this schedule of faults; time is real, so it is not the same run again."

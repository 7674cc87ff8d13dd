"""The `quorate doctor` command."""

from collections import Counter
from pathlib import Path

import click

from quorate.cli.common.errors import CommandError, ExitCode
from quorate.cli.common.help import examples
from quorate.cli.common.options import FILE_OR_DIRECTORY, OUTPUT, resolve_output
from quorate.cli.common.output import JSON, Output
from quorate.platforms import require_posix

COLORS = {"ok": "green", "warning": "yellow", "failed": "red", "skipped": "cyan"}


@click.command(epilog=examples("doctor cluster.yaml --peer a", "doctor /var/lib/quorate"))
@click.argument("file", envvar=["QUORATE_FILE", "QUORATE_DATA"], type=FILE_OR_DIRECTORY, default="cluster.yaml")
@click.option("--peer", "peer_id", metavar="ID", help="Peer that will run here (default: those with a local address).")
@OUTPUT
def doctor(file: Path, peer_id: str | None, output: str | None) -> None:
    """Check a cluster file, this host and its connections.

    FILE is a cluster file or the data directory of a lone peer. It defaults to QUORATE_DATA, or else to cluster.yaml.
    Each check is ok, warning, failed or skipped. The exit code is 1 if a check failed, 6 if none failed but some were
    skipped, and otherwise 0. The handler modules are imported in a separate process.

    In a sharded cluster, the command also checks each shard's quorum, and each running peer's shard map and links to
    the other shards. These checks use the admin certificate or QUORATE_TOKEN if the cluster requires authentication.
    """
    from quorate.node.doctor import diagnose

    require_posix("Checking a host for a peer")
    findings = diagnose(file, peer_id)
    counts: Counter[str] = Counter(finding.level for finding in findings)
    summary = ", ".join(f"{counts[level]} {level}" for level in COLORS)
    if resolve_output(output).is_json:
        Output(JSON).document(findings)
    else:
        for finding in findings:
            level = click.style(f"{finding.level:<8}", fg=COLORS[finding.level])
            click.echo(f"{level} {finding.subject}: {finding.detail}")
            if finding.fix:
                click.echo(f"{'':<8} {finding.fix}")
        click.echo(f"Summary: {summary}.")
    if failed := counts["failed"]:
        hint = "Fix the items marked `failed`, then run this command again."
        raise CommandError(f"{failed} of {len(findings)} checks failed for {file} ({summary}).", hint)
    if skipped := counts["skipped"]:
        message = f"{skipped} of {len(findings)} checks could not be run for {file} ({summary})."
        hint = "No check failed. The items marked `skipped` explain how to run the remaining ones."
        raise CommandError(message, hint, ExitCode.UNKNOWN)

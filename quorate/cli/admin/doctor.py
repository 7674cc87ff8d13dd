"""The `quorate doctor` command."""

from pathlib import Path

import click

from quorate.cli.common.errors import CommandError, ExitCode
from quorate.cli.common.help import examples
from quorate.cli.common.options import EXISTING_FILE, OUTPUT, resolve_output
from quorate.cli.common.output import JSON, Output

COLORS = {"ok": "green", "warning": "yellow", "problem": "red"}


@click.command(epilog=examples("doctor cluster.yaml --peer a"))
@click.argument("file", envvar="QUORATE_FILE", type=EXISTING_FILE, default="cluster.yaml")
@click.option(
    "--peer",
    "peer_id",
    metavar="ID",
    help="ID of the peer that will run on this host (default: all peers with loopback addresses).",
)
@OUTPUT
def doctor(file: Path, peer_id: str | None, output: str | None) -> None:
    """Check a cluster file and this host for problems.

    FILE defaults to cluster.yaml. Exits with code 1 if a problem must be fixed.
    """
    from quorate.node.doctor import diagnose

    findings = diagnose(file, peer_id)
    if resolve_output(output).is_json:
        Output(JSON).document(findings)
    else:
        for finding in findings:
            level = click.style(f"{finding.level:<8}", fg=COLORS[finding.level])
            click.echo(f"{level} {finding.subject}: {finding.detail}")
            if finding.fix:
                click.echo(f"{'':<8} {finding.fix}")
    problems = sum(finding.level == "problem" for finding in findings)
    if problems:
        noun = "problem" if problems == 1 else "problems"
        raise CommandError(
            f"{problems} {noun} in {file}.",
            "Fix the items marked `problem`, then run this command again.",
            ExitCode.REJECTED,
        )

"""The `quorate netsim replay` command. Only the transcript goes to stdout, so it can be saved and compared."""

from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from quorate.cli.common.errors import CommandError, ExitCode
from quorate.cli.common.help import examples
from quorate.cli.common.options import OUTPUT, resolve_output
from quorate.cli.netsim.options import OUT, validate_profiles, write_report

if TYPE_CHECKING:
    from quorate.netsim.runner.play import RunResult
    from quorate.netsim.scenario.scenario import Scenario


@click.command(
    epilog=examples("netsim replay 7 --profile power", "netsim replay netsim-failures/power-7.yaml --html run.html")
)
@click.argument("source", metavar="SEED|FILE")
@click.option("--profile", metavar="NAME", help="Named mix of workload and faults to simulate with SEED.")
@click.option("--trace", is_flag=True, help="Print every event instead of the condensed transcript.")
@click.option("--messages", is_flag=True, help="Include messages between peers in --trace and --html.")
@click.option("--html", type=OUT, help="Write an HTML report to this file.")
@click.option("--write-transcript", is_flag=True, help="Save the transcript next to FILE, with the suffix .txt.")
@OUTPUT
def replay(
    source: str,
    profile: str | None,
    trace: bool,
    messages: bool,
    html: Path | None,
    write_transcript: bool,
    output: str | None,
) -> None:
    """Replay one seed or scenario file and print its transcript.

    Times are in simulated seconds. The printed digest is a hash of the run's events and is the same on every machine.
    Exits with code 7 if an invariant was violated.
    """
    from quorate.netsim.runner.play import record_run
    from quorate.testing.scripted import serve_scripts

    scenario, file = _load_scenario(source, profile)
    if write_transcript and file is None:
        raise click.BadParameter(
            "this option requires a scenario FILE, but a seed was given", param_hint="--write-transcript"
        )
    result = record_run(scenario, runtime=serve_scripts, messages=messages)
    printer = resolve_output(output)
    if printer.is_json:
        printer.document(_document(result, trace=trace))
    else:
        click.echo(_format_trace(result) if trace else result.transcript, nl=False)
    if html is not None:
        write_html(html, result)
    if file is not None and write_transcript:
        transcript_path = file.with_suffix(".txt")
        transcript_path.write_text(result.transcript, "utf-8")
        click.echo(f"Written to {transcript_path}", err=True)
    click.echo(summarize(result), err=True)
    if result.failed:
        raise _violation_error(result)


def _load_scenario(source: str, profile: str | None) -> "tuple[Scenario, Path | None]":
    from quorate.netsim.runner import loader
    from quorate.netsim.runner.profiles import PROFILES
    from quorate.netsim.runner.swarm import generate_scenario

    if not source.isdecimal():
        if profile is not None:
            raise click.BadParameter(
                "this option applies only to a seed, but a scenario FILE was given", param_hint="--profile"
            )
        return loader.load_scenario(Path(source)), Path(source)
    if profile is None:
        names = ", ".join(PROFILES)
        raise click.UsageError(f"Seed {source} requires --profile, with one of: {names}.")
    (name,) = validate_profiles((profile,))
    return generate_scenario(int(source), PROFILES[name]), None


def _format_trace(result: "RunResult") -> str:
    from quorate.netsim.report.formatter import EventFormatter

    formatter = EventFormatter(result.events)
    return "".join(f"{event.at:12.6f}  {formatter.describe(event)}\n" for event in result.events)


def _document(result: "RunResult", *, trace: bool) -> dict[str, Any]:
    names = ("check", "text", "at", "virtual_s", "digest")
    document = {name: getattr(result, name) for name in names}
    return {**document, "events" if trace else "transcript": result.events if trace else result.transcript}


def write_html(path: Path, result: "RunResult") -> None:
    """Write the HTML report of a run to `path`."""
    from quorate.netsim.runner import loader

    scenario = result.scenario
    facts = {
        "seed": str(scenario.seed),
        "seconds": f"{result.virtual_s:.1f} of virtual time",
        "digest": result.digest,
        "scenario": loader.dump_scenario(scenario),
    }
    write_report(path, scenario.name or f"seed {scenario.seed}", result.events, facts, result.transcript)


def summarize(result: "RunResult") -> str:
    verdict = "no violations" if not result.check or result.check == "ok" else f"{result.check} was violated"
    expected = (
        f", as expected ({result.scenario.expect})" if result.scenario.expect != "ok" and not result.failed else ""
    )
    return f"{verdict}{expected}; {result.virtual_s:.3f} virtual seconds, digest {result.digest}"


def _violation_error(result: "RunResult") -> CommandError:
    from quorate.netsim.runner.campaign import last_line

    if result.check == "ok":
        message = f"The scenario expects a violation of {result.scenario.expect}, but none occurred."
        return CommandError(message, "If the bug was fixed, remove `expect` from the scenario.", ExitCode.FAILED)
    hint = "Use --trace to print every event, or --html to write a report."
    return CommandError(f"{result.check}: {last_line(result.text)}", hint, ExitCode.FAILED)

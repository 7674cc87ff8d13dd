"""The `quorate netsim replay` command. Only the transcript goes to stdout, so it can be saved and compared."""

from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from quorate.cli.common.errors import CommandError, ExitCode
from quorate.cli.netsim.options import OUT, OUTPUT, resolve_output, validate_profiles

if TYPE_CHECKING:
    from quorate.netsim.runner.failures import RecordedRun
    from quorate.netsim.scenario.scenario import Scenario


@click.command()
@click.argument("what", metavar="SEED|FILE")
@click.option("--profile", metavar="NAME", help="The profile SEED belongs to, as `quorate netsim run` tells it.")
@click.option("--trace", is_flag=True, help="Tell everything that happened, not only what a person needs.")
@click.option("--messages", is_flag=True, help="Messages between peers too, in --trace and --html.")
@click.option("--html", type=OUT, help="Draw the run as one page.")
@click.option("--write-transcript", is_flag=True, help="Keep it beside FILE (ending .txt) as what is expected of it.")
@OUTPUT
def replay(
    what: str,
    profile: str | None,
    trace: bool,
    messages: bool,
    html: Path | None,
    write_transcript: bool,
    output: str | None,
) -> None:
    """Replay one seed or scenario file and print its transcript.

    Times are in simulated seconds. The digest identifies the run and is the same on every machine. Exits with code 7 if
    an invariant was violated.
    """
    from quorate.netsim.runner.failures import record_run

    scenario, file = _load_scenario(what, profile)
    if write_transcript and file is None:
        raise click.BadParameter("got a seed, expected a scenario FILE", param_hint="--write-transcript")
    result = record_run(scenario, messages=messages)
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
    from quorate.netsim.runner.campaign import profile_names
    from quorate.netsim.runner.profiles import PROFILES
    from quorate.netsim.runner.swarm import generate_scenario as drawn

    if not source.isdecimal():
        if profile is not None:
            raise click.BadParameter("got a scenario FILE, which has no profile", param_hint="--profile")
        return loader.load_scenario(Path(source)), Path(source)
    if profile is None:
        names = ", ".join(profile_names())
        raise click.UsageError(f"Seed {source} of which profile? Add --profile and one of: {names}.")
    (name,) = validate_profiles((profile,))
    return drawn(int(source), PROFILES[name]), None


def _format_trace(result: "RecordedRun") -> str:
    from quorate.netsim.report.formatter import EventFormatter

    formatter = EventFormatter(result.events)
    return "".join(f"{event.at:12.6f}  {formatter.describe(event)}\n" for event in result.events)


def _document(result: "RecordedRun", *, trace: bool) -> dict[str, Any]:
    names = ("check", "text", "at", "virtual_s", "digest")
    document = {name: getattr(result, name) for name in names}
    return {**document, "events" if trace else "transcript": result.events if trace else result.transcript}


def write_html(path: Path, result: "RecordedRun") -> None:
    """Write the HTML report of a run to `path`."""
    from quorate.netsim.report.page import render_page
    from quorate.netsim.runner import loader
    from quorate.netsim.scenario.scenario import peer_names

    scenario = result.scenario
    title = scenario.name or f"seed {scenario.seed}"
    facts = {
        "seed": str(scenario.seed),
        "seconds": f"{result.virtual_s:.1f} of virtual time",
        "digest": result.digest,
        "scenario": loader.dump_scenario(scenario),
    }
    path.write_text(
        render_page(title, peer_names(scenario.conditions.peers), result.events, facts, result.transcript), "utf-8"
    )
    click.echo(f"Drawn in {path}", err=True)


def summarize(result: "RecordedRun") -> str:
    verdict = "no promise was broken" if not result.check or result.check == "ok" else f"{result.check} was broken"
    expected = (
        f", as expected ({result.scenario.expect})" if result.scenario.expect != "ok" and not result.failed else ""
    )
    return f"{verdict}{expected}; {result.virtual_s:.3f} virtual seconds, digest {result.digest}"


def _violation_error(result: "RecordedRun") -> CommandError:
    from quorate.netsim.runner.campaign import last_line

    if result.check == "ok":
        message = f"Expected {result.scenario.expect} to be broken, and nothing was."
        return CommandError(message, "Look whether the bug it shows is still there.", ExitCode.FAILED)
    hint = "--trace tells everything that happened, --html draws it."
    return CommandError(f"{result.check}: {last_line(result.text)}", hint, ExitCode.FAILED)

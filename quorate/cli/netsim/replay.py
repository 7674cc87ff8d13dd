"""`quorate netsim replay`: one run again, and what happened in it.

Law: the transcript goes to stdout and nothing else does, so that it can be kept and compared.
"""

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
    """Tell one run: a SEED of a profile, or a scenario FILE; exit code 7 if a promise was broken.

    Times are virtual seconds. The digest is the identity of the run: it is the same wherever and whenever it is played.

    \b
    quorate netsim replay 7 --profile power
    quorate netsim replay netsim-failures/power-7.yaml --html run.html
    """
    from quorate.netsim.runner.failures import record_run

    scenario, file = _load_scenario(what, profile)
    if write_transcript and file is None:
        raise click.BadParameter("got a seed, expected a scenario FILE", param_hint="--write-transcript")
    told = record_run(scenario, messages=messages)
    form = resolve_output(output)
    if form.is_json:
        form.document(_document(told, trace=trace))
    else:
        click.echo(_format_trace(told) if trace else told.transcript, nl=False)
    if html is not None:
        write_html(html, told)
    if file is not None and write_transcript:
        beside = file.with_suffix(".txt")
        beside.write_text(told.transcript, "utf-8")
        click.echo(f"Written to {beside}", err=True)
    click.echo(summarize(told), err=True)
    if told.failed:
        raise _violation_error(told)


def _load_scenario(what: str, profile: str | None) -> "tuple[Scenario, Path | None]":
    from quorate.netsim.runner import loader
    from quorate.netsim.runner.campaign import profile_names
    from quorate.netsim.runner.profiles import PROFILES
    from quorate.netsim.runner.swarm import generate_scenario as drawn

    if not what.isdecimal():
        if profile is not None:
            raise click.BadParameter("got a scenario FILE, which has no profile", param_hint="--profile")
        return loader.load_scenario(Path(what)), Path(what)
    if profile is None:
        names = ", ".join(profile_names())
        raise click.UsageError(f"Seed {what} of which profile? Add --profile and one of: {names}.")
    (name,) = validate_profiles((profile,))
    return drawn(int(what), PROFILES[name]), None


def _format_trace(told: "RecordedRun") -> str:
    from quorate.netsim.report.formatter import EventFormatter

    teller = EventFormatter(told.events)
    return "".join(f"{event.at:12.6f}  {teller.describe(event)}\n" for event in told.events)


def _document(told: "RecordedRun", *, trace: bool) -> dict[str, Any]:
    names = ("check", "text", "at", "virtual_s", "digest")
    document = {name: getattr(told, name) for name in names}
    return {**document, "events" if trace else "transcript": told.events if trace else told.transcript}


def write_html(path: Path, told: "RecordedRun") -> None:
    """The page of a run, into `path`."""
    from quorate.netsim.report.page import render_page
    from quorate.netsim.runner import loader
    from quorate.netsim.scenario.scenario import peer_names

    scenario = told.scenario
    title = scenario.name or f"seed {scenario.seed}"
    facts = {
        "seed": str(scenario.seed),
        "seconds": f"{told.virtual_s:.1f} of virtual time",
        "digest": told.digest,
        "scenario": loader.dump_scenario(scenario),
    }
    path.write_text(
        render_page(title, peer_names(scenario.conditions.peers), told.events, facts, told.transcript), "utf-8"
    )
    click.echo(f"Drawn in {path}", err=True)


def summarize(told: "RecordedRun") -> str:
    what = "no promise was broken" if not told.check or told.check == "ok" else f"{told.check} was broken"
    expected = f", as expected ({told.scenario.expect})" if told.scenario.expect != "ok" and not told.failed else ""
    return f"{what}{expected}; {told.virtual_s:.3f} virtual seconds, digest {told.digest}"


def _violation_error(told: "RecordedRun") -> CommandError:
    from quorate.netsim.runner.campaign import last_line

    if told.check == "ok":
        happened = f"Expected {told.scenario.expect} to be broken, and nothing was."
        return CommandError(happened, "Look whether the bug it shows is still there.", ExitCode.FAILED)
    to_do = "--trace tells everything that happened, --html draws it."
    return CommandError(f"{told.check}: {last_line(told.text)}", to_do, ExitCode.FAILED)

"""The `quorate docs` command, which shows the pages of the documentation that are installed with the package.

A message never names a file of the source tree, which a user of the wheel does not have. It names this command and a
page instead, as in `quorate docs operations/recovery`.
"""

import difflib
import posixpath
import re
from pathlib import Path

import click

from quorate.cli.common.errors import CommandError, ExitCode
from quorate.cli.common.help import examples

PACKAGE = Path(__file__).parents[1]
GENERATED = re.compile(r"^(<!-- generate: |::: )", re.MULTILINE)
"""Matches the pages whose content is generated from the code when the site is built."""
HEADING_OR_CODE = re.compile(r"^```.*?^```|^(?P<level>#+) (?P<title>[^\n]+)", re.MULTILINE | re.DOTALL)
"""Code blocks are matched too, so that their comments are not mistaken for headings."""
PAGE_LINK = re.compile(r"(?<=\]\()(?P<path>[\w./-]+)\.md(?=[#)])")
SUBSTITUTES = {
    "concepts/security": "`quorate docs guide/access-control` covers authentication and permissions.",
    "reference/cli": "`quorate --help` lists the commands, and each of them accepts `--help`.",
    "reference/configuration": (
        "`quorate docs operations/deployment` has a cluster file, and `quorate doctor FILE` checks yours."
    ),
    "reference/http": "Every peer serves its OpenAPI document at /openapi.json.",
    "reference/metrics": "Every peer describes its metrics at /metrics.",
    "reference/python": "`python -m pydoc quorate` shows the same docstrings.",
    "reference/types": "`python -m pydoc quorate.types` shows the same docstrings.",
}
"""What to read instead of each generated page."""


def load_pages() -> dict[str, str]:
    """Return the Markdown text of each page by its name, such as `guide/retries`."""
    # A wheel has the pages inside the package, and a checkout has them next to it.
    directory = PACKAGE / "docs" if (PACKAGE / "docs").is_dir() else PACKAGE.parent / "docs"
    pages = {}
    for path in sorted(directory.rglob("*.md")):
        text = path.read_text("utf-8")
        if not GENERATED.search(text):
            name = path.relative_to(directory).with_suffix("").as_posix()
            pages[name] = rewrite_links(name, text)
    return pages


def rewrite_links(name: str, text: str) -> str:
    """Replace the relative links between pages with the names that the command accepts."""
    section = posixpath.dirname(name)
    return PAGE_LINK.sub(lambda link: posixpath.normpath(posixpath.join(section, link["path"])), text)


def split_sections(text: str) -> dict[str, str]:
    """Return each section of a page, including its subsections, by the anchor that it has on the site."""
    headings = [match for match in HEADING_OR_CODE.finditer(text) if match["title"]]
    sections: dict[str, str] = {}
    for index, heading in enumerate(headings):
        ends = (later.start() for later in headings[index + 1 :] if len(later["level"]) <= len(heading["level"]))
        words = re.sub(r"[^\w\s-]", "", heading["title"]).lower().split()
        sections.setdefault("-".join(words), text[heading.start() : next(ends, len(text))])
    return sections


def find_text(pages: dict[str, str], address: str) -> str:
    """Return the page or section that `NAME` or `NAME#ANCHOR` refers to. A directory stands for its index.

    Raises:
        CommandError: There is no such page or section.
    """
    name, _, anchor = address.partition("#")
    if name in SUBSTITUTES:
        message = f"the page {name} is generated for the documentation site, and is not installed"
        raise CommandError(message, SUBSTITUTES[name], code=ExitCode.NOT_FOUND)
    if (index := posixpath.join(name, "index")) in pages:
        name = index
    if name not in pages:
        similar = difflib.get_close_matches(name, pages, n=1)
        suggestion = f"Did you mean {similar[0]}? " if similar else ""
        hint = f"{suggestion}Run `quorate docs` to list the pages."
        raise CommandError(f"the documentation has no page {name!r}", hint, code=ExitCode.NOT_FOUND)
    if not anchor:
        return pages[name]
    sections = split_sections(pages[name])
    if anchor not in sections:
        hint = f"Its sections are {', '.join(sections)}."
        raise CommandError(f"the page {name} has no section {anchor!r}", hint, code=ExitCode.NOT_FOUND)
    return sections[anchor]


@click.command(epilog=examples("docs", "docs operations/recovery", "docs guide/retries#failure-handlers"))
@click.argument("page", required=False)
def docs(page: str | None) -> None:
    """Show a page of the documentation, or list the pages.

    The pages are installed with Quorate, so the command needs no network. Add `#` and the anchor of a heading to show
    only that section. To follow a link, pass its target. References that are generated from the code, such as the
    Python API, are not included.
    """
    pages = load_pages()
    if page is not None:
        click.echo(find_text(pages, page).rstrip())
        return
    width = max(map(len, pages))
    for name, text in pages.items():
        title = text.partition("\n")[0].removeprefix("# ")
        click.echo(f"{name:{width}}  {title}")

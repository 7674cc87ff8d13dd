"""The `quorate docs` command, which shows the pages of the documentation that are installed with the package.

Invariants:
- A message never names a file of the source tree. It names this command and a page instead, as in
  `quorate docs operations/recovery`.
- The command accepts the target of every link in a page, and every deployment file and example that a page names.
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
SITE_ONLY = re.compile(r"\A---\n.*?---\n\n|!\[[^\]]*\]\([^)]*\)\n*|`make docs` generates [^.]*\.\s*", re.DOTALL)
"""Matches the front matter, the images and the notes about generated content."""
FILE_DIRECTORIES = ("deploy", "examples")
EXAMPLE_CONFIG = "cluster.example.yaml"
FILE_REFERENCE = re.compile(rf"(?<![\w/.])(?:(?:{'|'.join(FILE_DIRECTORIES)})/[\w@./-]*\w|{re.escape(EXAMPLE_CONFIG)})")
SECURITY_PAGE = "concepts/security"
SUBSTITUTES = {
    "reference/cli": "`quorate --help` lists the commands, and each of them accepts `--help`.",
    "reference/configuration": f"`quorate docs {EXAMPLE_CONFIG}` shows every key with its default.",
    "reference/http": "The OpenAPI document at `/openapi.json` describes each operation.",
    "reference/metrics": "Every peer describes its metrics at `/metrics`.",
    "reference/python": "`python -m pydoc quorate` shows the docstrings.",
    "reference/types": "`python -m pydoc quorate.types` shows the docstrings.",
}
"""What to read instead of the generated part of a page."""


def find_root() -> Path:
    """Return the directory with the pages and the files. It is the root of a checkout, or its copy in a wheel."""
    return PACKAGE / "share" if (PACKAGE / "share").is_dir() else PACKAGE.parent


def load_pages() -> dict[str, str]:
    """Return the Markdown text of each page by its name, such as `guide/retries`."""
    directory = find_root() / "docs"
    pages = {}
    for path in sorted(directory.rglob("*.md")):
        name = path.relative_to(directory).with_suffix("").as_posix()
        text = SITE_ONLY.sub("", path.read_text("utf-8"))
        if name == SECURITY_PAGE:
            text = (find_root() / "SECURITY.md").read_text("utf-8").replace("](docs/", "](../")
        elif name in SUBSTITUTES:
            introduction = GENERATED.split(text)[0].partition("\n## ")[0].rstrip()
            text = f"{introduction}\n\n{SUBSTITUTES[name]}\n"
        pages[name] = rewrite_links(name, text)
    return pages


def list_files() -> list[str]:
    """Return the paths of the deployment files and the examples, which the pages refer to."""
    root = find_root()
    paths = [path for name in FILE_DIRECTORIES for path in (root / name).rglob("*") if path.is_file()]
    names = [path.relative_to(root).as_posix() for path in paths if "__pycache__" not in path.parts]
    return sorted([EXAMPLE_CONFIG, *names])


def read_file(path: str) -> str | None:
    """Return the text of a file or the paths in a directory, or None if `list_files` has neither."""
    files = list_files()
    if path in files:
        return (find_root() / path).read_text("utf-8")
    return "\n".join(name for name in files if name.startswith(f"{path.rstrip('/')}/")) or None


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
    if (index := posixpath.join(name, "index")) in pages:
        name = index
    if name not in pages:
        similar = difflib.get_close_matches(name, pages, n=1)
        suggestion = f"Did you mean {similar[0]}? " if similar else ""
        hint = f"{suggestion}Run `quorate docs` to list the pages."
        raise CommandError(f"the documentation has no page {name!r}", hint, code=ExitCode.NOT_FOUND)
    if not anchor or name in SUBSTITUTES:
        return pages[name]
    sections = split_sections(pages[name])
    if anchor not in sections:
        hint = f"Its sections are {', '.join(sections)}."
        raise CommandError(f"the page {name} has no section {anchor!r}", hint, code=ExitCode.NOT_FOUND)
    return sections[anchor]


@click.command(
    epilog=examples(
        "docs",
        "docs operations/recovery",
        "docs guide/retries#failure-handlers",
        "docs deploy/prometheus/alerts.rules.yaml",
    )
)
@click.argument("page", required=False)
def docs(page: str | None) -> None:
    """Show a page of the documentation, or list the pages.

    The pages are installed with Quorate, so the command needs no network. Add `#` and the anchor of a heading to show
    only that section. To follow a link, pass its target. PAGE can also be a deployment file or an example that a page
    names, or a directory of them.
    """
    if page is not None and (text := read_file(page)) is not None:
        click.echo(text.rstrip())
        return
    pages = load_pages()
    if page is not None:
        click.echo((text := find_text(pages, page)).rstrip())
        if named := FILE_REFERENCE.search(text):
            click.echo(
                f"\nTo see a file that this page names, run a command such as `quorate docs {named[0]}`.", err=True
            )
        return
    width = max(map(len, pages))
    for name, text in pages.items():
        title = text.partition("\n")[0].removeprefix("# ")
        click.echo(f"{name:{width}}  {title}")

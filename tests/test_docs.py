"""Check that the files, tests, commands and links named in the documentation exist."""

import ast
import functools
import re
from collections.abc import Iterator
from pathlib import Path

import click
import pytest

from quorate.cli import app, docs
from quorate.cli.common.errors import CommandError
from tests.scheduling.model.transitions import TRANSITIONS

ROOT = Path(__file__).resolve().parent.parent
DIRECTORIES = (
    "tests",
    "netsim",
    "consensus",
    "scheduling",
    "node",
    "quorate",
    "examples",
    "bench",
    "docs",
    "deploy",
)
DOCUMENTS = sorted([*ROOT.glob("*.md"), *(page for name in DIRECTORIES for page in (ROOT / name).rglob("*.md"))])
REQUIREMENT_COUNTS = {"A": 9, "B": 15, "C": 13, "D": 4, "E": 13, "F": 19, "G": 17}

FEATURE_ROW = re.compile(r"^\| ([A-G]\d+) \| (.*) \| (.*) \| (.*) \| (.*) \|$", re.MULTILINE)
SOURCE_REFERENCE = re.compile(rf"`((?:{'|'.join(DIRECTORIES)})/[\w./-]+)(?:::(\w+))?`")
GUARANTEE = re.compile(r"^\d+\. .*(?:\n   .*)*", re.MULTILINE)
SECTION_LINK = re.compile(r"\]\((?!https?://)([^)#]*)#([^)]+)\)")
LINK = re.compile(r"\]\((?!https?://|#)([^)#]+)")
COMMAND = re.compile(r"(?:^ *|`|\$ |bin/)quorate ([a-z][^`\n#|;&\"]*)", re.MULTILINE)
PAGE_COMMAND = re.compile(r"\bquorate docs ([a-z][\w/#@-]*(?:\.\w+)*)(?![\w/#{-])")
# The files named DESIGN.md are in the wheel.
FILE_OUTSIDE_THE_WHEEL = re.compile(r"(?<![\w/.])(docs|deploy|examples)/|\w(?<!DESIGN)\.md\b|cluster\.example\.yaml")
WHEEL_DIRECTORIES = ("quorate", "node", "consensus", "scheduling", "netsim")

load_pages = functools.cache(docs.load_pages)


def read(name: str) -> str:
    return (ROOT / name).read_text("utf-8")


@functools.cache
def definitions(path: Path) -> set[str]:
    nodes = ast.walk(ast.parse(path.read_text("utf-8")))
    return {node.name for node in nodes if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef)}


def has_section(page: Path, anchor: str) -> bool:
    """Return whether a page has the anchor. Only `make docs` can check the anchors of a generated page."""
    text = page.read_text("utf-8")
    return bool(docs.GENERATED.search(text)) or anchor in docs.split_sections(text)


def invalid_commands(text: str) -> Iterator[str]:
    """Yield the `quorate` command lines in `text` that use an unknown subcommand, option or page."""
    for address in PAGE_COMMAND.findall(text):
        try:
            if docs.read_file(address) is None:
                docs.find_text(load_pages(), address)
        except CommandError:
            yield f"docs {address}"
    for line in COMMAND.findall(text):
        words = line.partition(" -- ")[0].split()
        command: click.Command | None = app.quorate
        while isinstance(command, click.Group) and words and re.fullmatch("[a-z][a-z-]*", words[0]):
            command = command.get_command(click.Context(command), words.pop(0))
        if command is None:
            yield line
            continue
        known = {"--help", *(name for param in command.params for name in (*param.opts, *param.secondary_opts))}
        if not {word for word in words if re.fullmatch("--[a-z-]+", word)} <= known:
            yield line


def test_guarantees_are_numbered_consecutively() -> None:
    guarantees = GUARANTEE.findall(read("docs/concepts/guarantees.md"))
    assert [int(guarantee.partition(".")[0]) for guarantee in guarantees] == list(range(1, 16))


@pytest.mark.parametrize("document", DOCUMENTS, ids=lambda path: str(path.relative_to(ROOT)))
def test_document_references_exist(document: Path) -> None:
    text = document.read_text("utf-8")
    missing = [target for target in LINK.findall(text) if not (document.parent / target).exists()]
    for name, function in SOURCE_REFERENCE.findall(text):
        if not (ROOT / name).exists() or (function and function not in definitions(ROOT / name)):
            missing.append(f"{name}::{function}")
    missing += [target for target in re.findall(r"`make ([\w-]+)", text) if f"\n{target}:" not in read("Makefile")]
    for page, anchor in SECTION_LINK.findall(text):
        target = document.parent / page if page else document
        if target.exists() and not has_section(target, anchor):
            missing.append(f"{page}#{anchor}")
    missing += invalid_commands(text)
    assert not missing, "\n".join(missing)


def test_commands_and_pages_named_in_source_code_exist() -> None:
    missing = []
    for directory in DIRECTORIES[1:]:
        for path in (*(ROOT / directory).rglob("*.py"), *(ROOT / directory).rglob("*.yaml")):
            text = path.read_text("utf-8")
            pages = [page for page in re.findall(r"\bdocs/[\w/-]+\.md", text) if not (ROOT / page).exists()]
            missing += [f"{path.relative_to(ROOT)}: {name}" for name in (*pages, *invalid_commands(text))]
    assert not missing, "\n".join(missing)


def test_package_names_no_file_that_the_wheel_lacks() -> None:
    found = []
    for directory in WHEEL_DIRECTORIES:
        for path in (ROOT / directory).rglob("*"):
            if path.suffix in (".py", ".html", ".js") and not path.samefile(docs.__file__):
                lines = enumerate(path.read_text("utf-8").splitlines(), start=1)
                found += [f"{path}:{number}: {line}" for number, line in lines if FILE_OUTSIDE_THE_WHEEL.search(line)]
    assert not found, "\n".join(["refer to a page with a command such as `quorate docs operations/recovery`:", *found])


@pytest.mark.parametrize("address", ["guide/missing", "guide/retries#missing", "deploy/missing.yaml"])
def test_command_that_names_no_installed_page_is_invalid(address: str) -> None:
    assert list(invalid_commands(f"see `quorate docs {address}`"))


def test_feature_table_lists_source_file_and_test_and_command_for_every_requirement() -> None:
    rows = FEATURE_ROW.findall(read("docs/features.md"))
    expected = [f"{letter}{n}" for letter, count in REQUIREMENT_COUNTS.items() for n in range(1, count + 1)]
    assert [number for number, *_ in rows] == expected
    for number, requirement, code, tests, command in rows:
        assert requirement, number
        assert SOURCE_REFERENCE.search(code) or code == "`pyproject.toml`", number
        assert any(function.startswith("test_") for _, function in SOURCE_REFERENCE.findall(tests)), number
        assert command.startswith("`"), number


def test_documented_transitions_match_state_machine() -> None:
    section = read("docs/concepts/architecture.md").partition("## Task states")[2].partition("\n## ")[0]
    rows = re.findall(r"^\| `?(\w+)`? \| (.*) \|$", section, re.MULTILINE)
    arrows = [(before, after) for before, targets in rows for after in re.findall(r"`(\w+)`", targets)]
    transitions = {
        (before or "Submission", after)
        for before, events in TRANSITIONS.items()
        for states in events.values()
        for after in states
        if after != before
    }
    assert sorted(arrows) == sorted(transitions)


def test_docs_list_a_test_and_an_injected_bug_for_every_guarantee() -> None:
    rows = re.findall(r"^\| (\d+)\. [^|]* \| (.*) \| (.*) \|$", read("docs/concepts/simulation.md"), re.MULTILINE)
    node_tests = ("http/test_mutants.py", "http/test_access_matrix.py", "security/test_tenant_isolation.py")
    sources = [*(ROOT / "tests/mutation").rglob("*.py"), *(ROOT / "tests/node" / name for name in node_tests)]
    existing = set().union(*map(definitions, sources))
    assert {number for number, *_ in rows} == {str(number) for number in range(1, 16)}
    documented = set()
    for number, tests, cell in rows:
        mutants = set(re.findall(r"`(\w+)`", cell))
        assert SOURCE_REFERENCE.search(tests), number
        assert mutants, number
        assert mutants <= existing, number
        documented |= mutants
    tested = set(re.findall(r'Mutant\(\s*"\d+",\s*\w+\.(\w+)', read("tests/mutation/test_guarantee_mutants.py")))
    assert tested
    assert tested <= documented

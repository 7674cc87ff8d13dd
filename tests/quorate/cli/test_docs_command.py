"""Tests of `quorate docs`."""

import re

import pytest

from quorate.cli import main
from quorate.cli.common.errors import ExitCode
from quorate.cli.docs import (
    FILE_REFERENCE,
    GENERATED,
    PACKAGE,
    SECURITY_PAGE,
    SUBSTITUTES,
    find_text,
    load_pages,
    read_file,
    rewrite_links,
    split_sections,
)

PAGE = """\
# Title

## Back up `data`

```sh
# A comment
```

### Details

## Restore
"""


def test_section_includes_its_subsections_and_code_comments() -> None:
    sections = split_sections(PAGE)
    assert list(sections) == ["title", "back-up-data", "details", "restore"]
    assert sections["back-up-data"] == PAGE[PAGE.index("## Back up") : PAGE.index("## Restore")]
    assert sections["title"] == PAGE


def test_listing_has_titles(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["docs"]) == 0
    titles = dict(line.split(maxsplit=1) for line in capsys.readouterr().out.splitlines())
    assert titles["tutorial/quickstart"] == "Quick start"
    assert titles["reference/cli"] == "Command line"


def test_anchor_selects_one_section(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["docs", "tutorial/quickstart#install-quorate"]) == 0
    output = capsys.readouterr().out
    assert output.startswith("## Install Quorate\n")
    assert "\n## " not in output


def test_directory_shows_its_index() -> None:
    pages = load_pages()
    assert find_text(pages, "guide") == find_text(pages, "guide/") == pages["guide/index"]


def test_links_become_page_names() -> None:
    text = "[a](retries.md#delays), [b](../celery.md), [c](https://example.org/c.md) and `notes.md`"
    expected = "[a](guide/retries#delays), [b](celery), [c](https://example.org/c.md) and `notes.md`"
    assert rewrite_links("guide/client", text) == expected


def test_command_accepts_the_target_of_every_link_between_pages() -> None:
    pages = load_pages()
    targets = {target for text in pages.values() for target in re.findall(r"\]\(([\w./-]+)[#)]", text)}
    assert "guide/retries" in targets
    assert targets <= set(pages)


def test_command_shows_every_deployment_file_and_example_that_a_page_names() -> None:
    named = {path for text in load_pages().values() for path in FILE_REFERENCE.findall(text)}
    assert {"deploy/prometheus/alerts.rules.yaml", "cluster.example.yaml", "examples/quickstart"} <= named
    assert [path for path in named if read_file(path) is None] == []


def test_file_is_printed_unchanged(capsys: pytest.CaptureFixture[str]) -> None:
    path = "deploy/prometheus/alerts.rules.yaml"
    assert main(["docs", path]) == 0
    assert capsys.readouterr() == ((PACKAGE.parent / path).read_text("utf-8"), "")


@pytest.mark.parametrize(
    ("address", "expected"),
    [
        ("concepts/security#revocation", "(operations/revocation)"),
        ("reference/cli", "| 6 | The outcome is unknown"),
        ("reference/configuration", "quorate docs cluster.example.yaml"),
        ("reference/python#quorate.Peer", "python -m pydoc quorate"),
    ],
)
def test_generated_page_has_its_text_or_says_where_to_find_it(address: str, expected: str) -> None:
    text = find_text(load_pages(), address)
    assert expected in text
    assert "make docs" not in text


def test_every_generated_page_has_a_substitute() -> None:
    directory = PACKAGE.parent / "docs"
    generated = [path for path in directory.rglob("*.md") if GENERATED.search(path.read_text("utf-8"))]
    assert {path.relative_to(directory).with_suffix("").as_posix() for path in generated} == {
        SECURITY_PAGE,
        *SUBSTITUTES,
    }


@pytest.mark.parametrize(
    ("address", "hint"),
    [
        ("operations/recover", "Did you mean operations/recovery?"),
        ("deploy/../README.md", "Run `quorate docs` to list the pages."),
        ("../README", "Run `quorate docs` to list the pages."),
        ("tutorial/quickstart#setup", "install-quorate"),
    ],
)
def test_unknown_page_or_section_is_not_found(capsys: pytest.CaptureFixture[str], address: str, hint: str) -> None:
    assert main(["docs", address]) == ExitCode.NOT_FOUND
    assert hint in capsys.readouterr().err

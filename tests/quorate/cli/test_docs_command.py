"""Tests of `quorate docs`."""

import pytest

from quorate.cli import main
from quorate.cli.common.errors import ExitCode
from quorate.cli.docs import split_sections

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


def test_listing_has_titles_and_omits_generated_pages(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["docs"]) == 0
    titles = dict(line.split(maxsplit=1) for line in capsys.readouterr().out.splitlines())
    assert titles["tutorial/quickstart"] == "Quick start"
    assert "reference/cli" not in titles


def test_anchor_selects_one_section(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["docs", "tutorial/quickstart#install-quorate"]) == 0
    output = capsys.readouterr().out
    assert output.startswith("## Install Quorate\n")
    assert "\n## " not in output


@pytest.mark.parametrize(
    ("address", "hint"),
    [
        ("operations/recover", "Did you mean operations/recovery?"),
        ("../README", "Run `quorate docs` to list the pages."),
        ("tutorial/quickstart#setup", "install-quorate"),
    ],
)
def test_unknown_page_or_section_is_not_found(capsys: pytest.CaptureFixture[str], address: str, hint: str) -> None:
    assert main(["docs", address]) == ExitCode.NOT_FOUND
    assert hint in capsys.readouterr().err

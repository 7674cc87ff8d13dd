"""Check the documentation's Python snippets against the API, and check that the API's fields are documented."""

import importlib
import pkgutil
import re
import subprocess
import sys
from pathlib import Path

import msgspec
import pytest

import quorate.api

ROOT = Path(__file__).resolve().parent.parent
BLOCK = re.compile(r"^```python\n(.*?)^```", re.MULTILINE | re.DOTALL)
INLINE = re.compile(r"`((?:client\.|context\.|quorate\.current\(\))[^`\n]*)`")
PREAMBLE = "import quorate; client: quorate.Client; context: quorate.Context"
# Snippets leave out definitions and arguments, so most other type errors are expected.
UNKNOWN_NAME = re.compile(r'\[attr-defined\]|Unexpected keyword argument|Too many|module named "quorate')
# A description of these fields could only repeat the name, as could that of the list in a listing.
IDENTIFIERS = {"cluster", "handler", "id", "leader", "namespace", "party", "queue", "region", "shard", "state"}


def extract_python(page: str) -> str:
    """Return a page's Python code as a module with the same line numbers."""
    lines = [PREAMBLE, *("; ".join(INLINE.findall(line)) for line in page.splitlines()[1:])]
    for block in BLOCK.finditer(page):
        start, code = page.count("\n", 0, block.start(1)), block[1].splitlines()
        lines[start : start + len(code)] = code
    return "\n".join(lines)


@pytest.mark.slow
@pytest.mark.timeout(300)
def test_snippets_use_existing_methods_and_keywords(tmp_path: Path) -> None:
    pages = {f"{path.parent.name}_{path.stem}": path.read_text("utf-8") for path in (ROOT / "docs").rglob("*.md")}
    del pages["guide_tooz"]  # The types of tooz lack the attributes that the driver adds.
    pages["canary"] = "# Mistakes\n`context.retry()`\n```python\nclient.options(countdown=5)\n```\n"
    for name, page in pages.items():
        (tmp_path / f"{name.replace('-', '_')}.py").write_text(extract_python(page), "utf-8")

    command = [sys.executable, "-m", "mypy", "--no-pretty", str(tmp_path)]
    checked = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)

    errors = [line for line in checked.stdout.splitlines() if UNKNOWN_NAME.search(line)]
    assert [error for error in errors if "canary.py" not in error] == []
    assert len(errors) == 2, checked.stdout + checked.stderr


def test_every_request_and_response_field_is_documented() -> None:
    missing = set()
    for module in pkgutil.iter_modules(quorate.api.__path__, "quorate.api."):
        for name, struct in vars(importlib.import_module(module.name)).items():
            if name.endswith(("Info", "Request")) and isinstance(struct, type) and issubclass(struct, msgspec.Struct):
                text = "\n".join(base.__doc__ or "" for base in struct.__mro__)
                fields = set(struct.__struct_fields__[1:] if name.endswith("ListInfo") else struct.__struct_fields__)
                if name.endswith("Info"):
                    fields -= IDENTIFIERS
                missing |= {f"{name}.{field}" for field in fields if f"    {field}: " not in text}
    assert not missing

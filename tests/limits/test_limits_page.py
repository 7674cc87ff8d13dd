"""Keep `docs/reference/limits.md` true and complete.

A row of the page begins with a setting and its default, or has a value followed by a comment that names its constant.
Every other bound is classified in `unlisted.toml`.
"""

import pkgutil
import re
import tomllib
from pathlib import Path

import msgspec
import pytest

from quorate.consensus.protocol.config import LimitsConfig
from quorate.node.system.host import WorkersConfig
from tests.limits.constants import ROOT, find_unreviewed_bounds, read_sources

PAGE = (ROOT / "docs/reference/limits.md").read_text("utf-8")
SECTIONS = {"limits": LimitsConfig(), "workers": WorkersConfig()}
SIZES = {"": 1, "characters": 1, "bytes": 1, "KiB": 1 << 10, "MiB": 1 << 20, "GiB": 1 << 30}
DURATIONS_MS = {"second": 1_000, "minute": 60_000, "hour": 3_600_000, "day": 86_400_000}
SUFFIXES_MS = {"ms": 1, "s": 1_000, "days": 86_400_000}

SETTINGS = dict(re.findall(r"^\| `(\w+\.\w+)` \| ([^|]+) \|", PAGE, re.MULTILINE))
CONSTANTS = [(name, value) for value, name in re.findall(r"([\d,]+(?: \w+)?)<!-- ([\w.]+) -->", PAGE)]


def parse_value(text: str, name: str) -> float:
    """Convert a value such as "7 days" to the unit of the setting or constant `name`."""
    digits, _, unit = text.partition(" ")
    number, suffix = int(digits.replace(",", "")), name.lower().rpartition("_")[2]
    if suffix in SUFFIXES_MS:
        return number * DURATIONS_MS[unit.removesuffix("s")] / SUFFIXES_MS[suffix]
    return number * SIZES[unit]


def read_constant(name: str) -> object:
    """Return a constant of a module, or the default of a field of a struct."""
    path, _, attribute = name.rpartition(".")
    owner = pkgutil.resolve_name(path if path.startswith("quorate.") else f"quorate.{path}")
    if isinstance(owner, type) and issubclass(owner, msgspec.Struct):
        return next(field.default for field in msgspec.structs.fields(owner) if field.name == attribute)
    return getattr(owner, attribute)


def read_unlisted() -> list[str]:
    kinds = tomllib.loads(Path(__file__).with_name("unlisted.toml").read_text("utf-8"))
    return [f"{module}.{name}" for kind in kinds.values() for module, names in kind.items() for name in names.split()]


def test_page_gives_the_true_value_of_each_setting_and_constant() -> None:
    assert len(CONSTANTS) == PAGE.count("<!--"), "a comment does not follow a value"
    for name, text in SETTINGS.items():
        section, key = name.split(".")
        assert parse_value(text, name) == getattr(SECTIONS[section], key), name
    for name, text in CONSTANTS:
        assert parse_value(text, name) == read_constant(name), name


def test_page_lists_every_setting_of_the_limits_section() -> None:
    assert {f"limits.{key}" for key in LimitsConfig.__struct_fields__} - SETTINGS.keys() == set()


@pytest.mark.slow
def test_every_bound_is_listed_on_the_page_or_classified() -> None:
    bounds, listed, unlisted = find_unreviewed_bounds(read_sources()), dict(CONSTANTS).keys(), read_unlisted()
    advice = "list these in docs/reference/limits.md if a user can observe them, or else in tests/limits/unlisted.toml"
    assert sorted(bounds - {*listed, *unlisted}) == [], advice
    assert sorted(set(unlisted) - (bounds - listed)) == [], "remove these from tests/limits/unlisted.toml"


@pytest.mark.parametrize(
    ("name", "use", "needs_review"),
    [
        ("MAX_NOTES", "while len(notes) > MAX_NOTES: notes.pop(0)", True),
        ("RETENTION_MS", "until = now + module.RETENTION_MS", True),
        ("NOTES", "notes = notes[-NOTES:]", True),
        ("NOTES", "notes = deque(maxlen=NOTES)", True),
        ("MAX_NOTES", "if len(notes) > MAX_NOTES: raise Rejection(limit=MAX_NOTES)", False),
        ("MAX_NOTES", "Notes = Annotated[list, Meta(max_length=MAX_NOTES)]", False),
        ("POLL_S", "sleep(POLL_S)", False),
    ],
)
def test_bound_needs_review_unless_it_only_validates_input(name: str, use: str, needs_review: bool) -> None:
    found = find_unreviewed_bounds({"module": f"{name} = 10", "user": use})
    assert found == ({f"module.{name}"} if needs_review else set())

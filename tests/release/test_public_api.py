"""Check that the public API matches its record, and that the documentation and examples use nothing else."""

import ast
import difflib
import functools
import json
import re
import tomllib
from collections.abc import Iterator

import pytest

import quorate
from quorate.cli import main
from quorate.node.http.openapi import build_document
from quorate.node.system.plugins import KINDS
from tests.release.public_api import POLICY, PUBLIC_MODULES, ROOT, describe_module, read_recorded

USER_FILES = ("README.md", "CHANGELOG.md", "SECURITY.md", "cluster.example.yaml")
USER_DIRECTORIES = ("docs", "examples", "deploy")
DESCRIBES_INTERNALS = {
    "docs/concepts/architecture.md",
    "docs/hooks.py",
    "docs/reference/compatibility.md",
    "docs/reference/limits.md",
    "examples/processes.py",
}

FROM_IMPORT = re.compile(r"\bfrom (quorate[\w.]*) import (\([^)]*\)|[\w, ]+)")
DOTTED_NAME = re.compile(r"(?<![\w./@-])(?<!from )quorate(?:\.\w+)+(?::[A-Za-z_]\w*)?")
EXEMPT_NAMES = re.compile(
    "|".join(
        [
            *(re.escape(kind.group) for kind in KINDS),
            r"quorate\.(example\.com|quorate\b.*)",  # Host names.
            r"quorate\.E\d+",  # Django system checks.
            r"quorate\.sock",  # A file name.
            r"quorate\.(handler|worker)",  # Loggers.
            r"quorate\.(attempt|namespace|outbox\.entry|outcome|peer|phase|stop_reason)",  # Span attributes.
            r"quorate\.scheduling\.model\.breaker\.BreakerRule",  # The reference shows this class as `Breaker`.
        ]
    )
)


@functools.cache
def recorded_names() -> set[str]:
    return {re.split(r"[ (\[]", line)[0] for lines in read_recorded().values() for line in lines}


def is_public(name: str) -> bool:
    if name in PUBLIC_MODULES or name == "quorate.__version__":
        return True
    parts = name.split(".")
    return any(".".join(parts[:end]) in recorded_names() for end in range(2, len(parts) + 1))


def find_private_names(text: str) -> Iterator[str]:
    names = [name.replace(":", ".") for name in DOTTED_NAME.findall(text) if not EXEMPT_NAMES.fullmatch(name)]
    for module, imported in FROM_IMPORT.findall(text):
        names += [f"{module}.{name}" for name in re.findall(r"(\w+)(?: as \w+)?", imported)]
    return (name for name in names if not is_public(name))


@pytest.mark.parametrize(
    "module", [pytest.param(name, marks=[pytest.mark.slow] if ".contrib." in name else []) for name in PUBLIC_MODULES]
)
def test_names_and_signatures_match_the_record(module: str) -> None:
    changes = list(difflib.unified_diff(read_recorded()[module], list(describe_module(module)), n=0, lineterm=""))
    assert not changes, "\n".join(["run `make api` if the deprecation policy allows these changes:", *changes])


def test_policy_lists_the_recorded_modules() -> None:
    assert list(read_recorded()) == PUBLIC_MODULES


def test_documentation_and_examples_use_only_public_names() -> None:
    paths = [ROOT / name for name in USER_FILES]
    paths += [path for name in USER_DIRECTORIES for path in (ROOT / name).rglob("*")]
    private = {
        f"{path.relative_to(ROOT)}: {name}"
        for path in paths
        if path.suffix in (".md", ".py", ".toml", ".yaml") and str(path.relative_to(ROOT)) not in DESCRIBES_INTERNALS
        for name in find_private_names(path.read_text("utf-8"))
    }
    assert not private, "\n".join(sorted(private))


@pytest.mark.parametrize(
    "text",
    [
        "from quorate.node.embedded import Peer",
        "from quorate.errors import (\n    QuorateError,\n    find_origin as find,\n)",
        "import quorate.consensus",
        "Use `quorate.misspelled`.",
        'BACKEND = "quorate.contrib.django.backend.QuorateBackend"',
        'entry = "quorate.plugins:missing"',
    ],
)
def test_private_name_is_detected(text: str) -> None:
    assert len(list(find_private_names(text))) == 1


def test_type_checkers_see_the_names_that_the_package_exports() -> None:
    nodes = ast.walk(ast.parse((ROOT / "quorate/__init__.py").read_text("utf-8")))
    declared = [node.name for node in nodes if isinstance(node, ast.alias) and node.asname == node.name]
    assert sorted(declared) == sorted(vars(quorate)["__all__"])


def test_version_is_that_of_the_project() -> None:
    assert quorate.__version__ == tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]["version"]


def test_help_marks_provisional_features(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--help"]) == 0
    text = " ".join(capsys.readouterr().out.split())
    assert re.search(r"--shard NAME [^.]*\(provisional\)", text)
    for command in ("breaker", "config", "island", "kv", "namespace", "netsim", "rollout"):
        assert re.search(rf" {command} [A-Z][^.]*\(provisional\)", text), command
    assert main(["coord", "--help"]) == 0
    assert re.search(r" vote [^.]*\(provisional\)", capsys.readouterr().out)


def test_openapi_marks_provisional_features() -> None:
    paths = json.loads(build_document("example"))["paths"]
    marked = [path for path in paths for operation in paths[path].values() if operation.get("x-provisional")]
    assert {path.split("/")[2] for path in marked} == {
        *("barriers", "breakers", "channel", "configs", "conflicts", "kv"),
        *("namespaces", "outbox", "reconciliations", "rollouts", "shards", "votes"),
    }


def test_policy_lists_every_feature_whose_guide_calls_it_provisional() -> None:
    pages = [
        path
        for path in (ROOT / "docs/guide").glob("*.md")
        if "This feature is [provisional]" in path.read_text("utf-8")
    ]
    assert [path.name for path in pages if f"(../guide/{path.name})" not in POLICY] == []

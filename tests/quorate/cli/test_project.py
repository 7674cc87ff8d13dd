"""`quorate init`, and how `quorate dev` finds modules."""

from pathlib import Path

import pytest

from quorate.cli import main
from quorate.cli.cluster.dev import HOST, dev, resolve_module, watched_directories
from quorate.client.protocol.settings import DEFAULT_ENDPOINTS
from quorate.node.config import load


@pytest.fixture(autouse=True)
def _empty_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def create(*names: str) -> None:
    for name in names:
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text("raise SystemExit('this file must not be imported')\n")


def test_init_writes_a_valid_project_and_prints_the_next_commands(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["init"]) == 0
    assert {path.name for path in Path().iterdir()} == {"shop.py", "cluster.yaml", "test_shop.py"}
    assert load("cluster.yaml").modules == ("shop",)
    output = capsys.readouterr().out
    assert "quorate dev shop" in output
    assert "pip install pytest" in output  # Quorate does not depend on pytest.


@pytest.mark.parametrize("name", ["shop.py", "cluster.yaml", "test_shop.py"])
def test_init_writes_nothing_if_a_file_exists(name: str, capsys: pytest.CaptureFixture[str]) -> None:
    Path(name).write_text("mine")
    assert main(["init"]) == 1
    assert {path.name: path.read_text() for path in Path().iterdir()} == {name: "mine"}
    assert name in capsys.readouterr().err


@pytest.mark.parametrize(
    ("argument", "module", "root"),
    [
        ("app", "app", "."),
        ("app.py", "app", "."),
        ("./app.py", "app", "."),
        ("pkg.tasks", "pkg.tasks", "."),
        ("src/pkg/tasks.py", "pkg.tasks", "src"),
        ("src/pkg/", "pkg", "src"),
        ("src/pkg/__init__.py", "pkg", "src"),
    ],
)
def test_dev_accepts_names_and_paths(argument: str, module: str, root: str) -> None:
    create("app.py", "src/pkg/__init__.py", "src/pkg/tasks.py")
    assert resolve_module(argument) == (module, Path(root).absolute())


@pytest.mark.parametrize(
    ("argument", "message"),
    [
        ("missing.tasks", "cannot find module 'missing'"),
        ("missing.py", "missing.py does not exist"),
        ("my-app.py", "'my-app' is not a valid module name"),
        ("app:app", "'app:app' is not a valid module name"),
    ],
)
def test_dev_rejects_unknown_modules(argument: str, message: str, capsys: pytest.CaptureFixture[str]) -> None:
    create("my-app.py")
    assert main(["dev", argument]) == 1
    assert message in capsys.readouterr().err


def test_dev_watches_packages_outside_the_project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    create("project/inside/__init__.py", "elsewhere/outside/__init__.py")
    monkeypatch.syspath_prepend(tmp_path / "elsewhere")
    watched = watched_directories(["inside.tasks", "outside.tasks"], [tmp_path / "project"])
    assert watched == [tmp_path / "elsewhere/outside", tmp_path / "project"]


def test_dev_listens_on_a_default_endpoint_of_the_client() -> None:
    port = dev.make_context("dev", ["app"]).params["port"]
    assert f"http://{HOST}:{port}" == DEFAULT_ENDPOINTS[0]

"""Check that the wheel contains exactly the product and works without the checkout."""

import json
import os
import re
import signal
import subprocess
import sys
import sysconfig
import venv
import zipfile
from pathlib import Path

import pytest

from quorate.cli import docs
from quorate.netsim.live.network.ports import free_ports
from quorate.platforms.launcher import ProcessLauncher
from tests.polling import eventually

pytestmark = pytest.mark.xdist_group("the wheel")  # built once

ROOT = Path(__file__).resolve().parent.parent
LAYERS = ("node", "consensus", "scheduling", "netsim")

IMPORT_EVERYTHING = """
import importlib, pkgutil, sys
import django.conf
import quorate
django.conf.settings.configure(INSTALLED_APPS=["quorate.contrib.django"])  # Models need a project.
django.setup()
assert quorate.__file__.startswith(sys.prefix), quorate.__file__
names = [found.name for found in pkgutil.walk_packages(quorate.__path__, "quorate.")]
for name in names:
    if not name.endswith(".__main__"):
        importlib.import_module(name)
print(*names)
"""


def user_environment() -> dict[str, str]:
    return {name: value for name, value in os.environ.items() if not name.startswith("PYTHON")}


def run(*command: str | Path, cwd: Path) -> str:
    """Run a command without `PYTHON*` environment variables and return its output."""
    ran = subprocess.run(
        [str(part) for part in command],
        cwd=cwd,
        env=user_environment(),
        capture_output=True,
        text=True,
        check=False,
        timeout=120,
    )
    assert ran.returncode == 0, f"{command}: exit {ran.returncode}\n{ran.stdout}\n{ran.stderr}"
    return ran.stdout


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Build the source distribution, then build the wheel from it."""
    out = tmp_path_factory.mktemp("dist")
    run(sys.executable, "-m", "build", "--no-isolation", "--outdir", out, ROOT, cwd=out)
    (built,) = out.glob("*.whl")
    return built


@pytest.fixture(scope="module")
def installed(wheel: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Install the wheel into a new environment that borrows this environment's dependencies.

    Python does not process nested .pth files, so the editable install of the checkout stays invisible.
    """
    home = tmp_path_factory.mktemp("user")
    venv.create(home, with_pip=False, symlinks=True)
    python = home / "bin" / "python"
    run(
        sys.executable,
        "-m",
        "pip",
        "--python",
        python,
        "install",
        "--quiet",
        "--no-deps",
        "--no-index",
        wheel,
        cwd=home,
    )
    (site_packages,) = home.glob("lib/python3*/site-packages")
    lent = {sysconfig.get_path("purelib"), sysconfig.get_path("platlib")}
    (site_packages / "lent.pth").write_text("\n".join(sorted(lent)))
    return home


@pytest.mark.slow
def test_wheel_contains_only_product_files(wheel: Path) -> None:
    packed = {name for name in zipfile.ZipFile(wheel).namelist() if ".dist-info/" not in name}
    assert {name.split("/")[0] for name in packed} == {"quorate"}

    public = {path for path in (ROOT / "quorate").rglob("*.py") if path.relative_to(ROOT).parts[1] not in LAYERS}
    expected = {path.relative_to(ROOT).as_posix() for path in public} | {"quorate/py.typed"}
    for layer in LAYERS:
        expected |= {f"quorate/{path.relative_to(ROOT).as_posix()}" for path in (ROOT / layer).rglob("*.py")}
    code = {name for name in packed if name.endswith((".py", "py.typed")) and not name.startswith("quorate/share/")}
    assert code == expected
    data = {path for path in (ROOT / "netsim").rglob("*.*") if path.suffix in (".yaml", ".txt", ".html", ".css", ".js")}
    assert data
    assert {f"quorate/{path.relative_to(ROOT).as_posix()}" for path in data} <= packed


@pytest.mark.slow
def test_installed_modules_are_importable(installed: Path) -> None:
    names = run(installed / "bin" / "python", "-c", IMPORT_EVERYTHING, cwd=installed).split()
    assert {f"quorate.{layer}" for layer in LAYERS} <= set(names)


@pytest.mark.slow
def test_installed_simulator_writes_html_report(installed: Path) -> None:
    output = run(
        installed / "bin" / "quorate",
        "netsim",
        "replay",
        "0",
        "--profile",
        "single",
        "--html",
        "run.html",
        cwd=installed,
    )
    assert "a becomes leader of term 1" in output
    assert (installed / "run.html").read_text().startswith("<!doctype html>")


@pytest.mark.slow
def test_installed_cli_prints_help(installed: Path) -> None:
    assert "Usage: quorate" in run(installed / "bin" / "quorate", "--help", cwd=installed)


@pytest.mark.slow
def test_installed_cli_shows_the_pages_that_messages_name(wheel: Path, installed: Path) -> None:
    packed = {name for name in zipfile.ZipFile(wheel).namelist() if name.startswith("quorate/share/docs/")}
    assert packed == {f"quorate/share/{path.relative_to(ROOT).as_posix()}" for path in (ROOT / "docs").rglob("*.md")}
    pages = docs.load_pages()
    for page in ("operations/recovery", "concepts/security"):
        assert run(installed / "bin" / "quorate", "docs", page, cwd=installed) == pages[page]


@pytest.mark.slow
def test_installed_cli_shows_the_files_that_pages_name(installed: Path) -> None:
    named = {path for text in docs.load_pages().values() for path in docs.FILE_REFERENCE.findall(text)}
    check = "import sys; from quorate.cli.docs import read_file; print([p for p in sys.argv[1:] if not read_file(p)])"
    assert run(installed / "bin" / "python", "-c", check, *named, cwd=installed) == "[]\n"


@pytest.mark.slow
def test_description_needs_no_clone(wheel: Path) -> None:
    archive = zipfile.ZipFile(wheel)
    (metadata,) = (archive.read(name).decode() for name in archive.namelist() if name.endswith("/METADATA"))
    assert "$ pip install quorate\n" in metadata
    assert "$ quorate docs" in metadata
    assert not re.findall(r"\bclone\b|[`$] ?make |not on PyPI", metadata)


@pytest.mark.slow
def test_three_commands_lead_from_the_wheel_to_a_typed_result(
    installed: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (port,) = free_ports(1)  # The default port may be in use on this host.
    monkeypatch.setenv("QUORATE_DEV_PORT", str(port))
    monkeypatch.setenv("QUORATE_ENDPOINTS", f"127.0.0.1:{port}")
    monkeypatch.setenv("PATH", f"{installed / 'bin'}{os.pathsep}{os.environ['PATH']}")
    project = tmp_path / "shop"
    project.mkdir()

    dev, submit = re.findall(r"^  (quorate .*)$", run("quorate", "init", cwd=project), re.MULTILINE)
    tutorial = (ROOT / "docs/tutorial/quickstart.md").read_text("utf-8")
    assert dev in tutorial
    assert submit in tutorial
    with ProcessLauncher(tmp_path) as processes:
        processes.start("dev", dev.split(), cwd=project, env=user_environment())
        eventually(lambda: "Ready at" in processes.read_log("dev"), 120, "the cluster is ready")
        assert json.loads(run(*submit.split(), "-o", "json", cwd=project))["result"] == "59.97"
        (project / "order.py").write_text((ROOT / "examples/quickstart/order.py").read_text("utf-8"))
        assert run("python", "order.py", cwd=project) == "Decimal('59.97')\n"
        processes["dev"].send_signal(signal.SIGINT)
        assert processes.wait("dev", 60) == 0
    assert "1 passed" in run("python", "-m", "pytest", cwd=project)

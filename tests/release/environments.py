"""Create the virtual environments and find the programs that the release checks need.

Invariants:
- Everything is installed below `build/`, so no step needs root privileges.
- Every installed package has a pinned version.
"""

import json
import os
import shlex
import shutil
import subprocess
import sys
import tomllib
from collections.abc import Iterable, Mapping
from pathlib import Path

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

ROOT = Path(__file__).resolve().parents[2]
BUILD = ROOT / "build"
PYPROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))
PROJECT = PYPROJECT["project"]
PYTHONS = [entry.rpartition(" ")[2] for entry in PROJECT["classifiers"] if ":: Python :: 3." in entry]
"""The supported versions of Python, oldest first."""

UV = (sys.executable, "-m", "uv", "--system-certs")
PRINT_INTERPRETER = "import sqlite3, ssl, sys; print(sys.executable)"


class CheckError(Exception):
    """A check has failed, or could not run."""


def run(*command: str | Path, cwd: Path = ROOT, env: Mapping[str, str] | None = None) -> str:
    """Run a command and return its output, or raise a `CheckError` that includes the output."""
    ran = subprocess.run(command, cwd=cwd, env=env, capture_output=True, text=True, check=False)
    if ran.returncode:
        raise CheckError(f"`{shlex.join(map(str, command))}` exited with {ran.returncode}:\n{ran.stdout}{ran.stderr}")
    return ran.stdout


def read_pins(name: str) -> list[str]:
    lines = (ROOT / ".ci" / name).read_text("utf-8").splitlines()
    return [line for line in lines if line and not line.startswith("#")]


def package_name(requirement: str) -> str:
    return canonicalize_name(Requirement(requirement).name)


def install_program(program: str, package_prefix: str) -> Path:
    """Install a program from the pinned conda-forge package whose specification starts with `package_prefix`."""
    (package,) = (pin for pin in read_pins("conda-packages.txt") if pin.startswith(package_prefix))
    directory = BUILD / "conda" / package.replace("=", "-")
    path = directory / "bin" / program
    if path.exists():
        return path
    if shutil.which("micromamba") is None:
        raise CheckError(f"{program} is missing; add it to PATH, or install micromamba, which can download it")
    options = ["--yes", "--quiet", "--override-channels", "--channel", "conda-forge"]
    run("micromamba", "create", *options, "--root-prefix", BUILD / "conda/cache", "--prefix", directory, package)
    return path


def find_python(version: str) -> Path:
    """Return an interpreter for a version such as "3.12": this one, one on `PATH`, or else one from conda-forge."""
    if sys.version.startswith(f"{version}."):
        return Path(sys.executable)
    try:
        return Path(run(f"python{version}", "-c", PRINT_INTERPRETER).strip())
    except (CheckError, OSError):  # pyenv puts a command on PATH even if its version is not selected.
        return install_program(f"python{version}", f"python={version}.")


def create_environment(directory: Path, python: Path, *requirements: str, overrides: Iterable[str] = ()) -> Path:
    """Create a virtual environment and return its interpreter.

    Args:
        directory: The location of the environment. An existing one is replaced.
        python: The base interpreter.
        *requirements: The arguments of `pip install`.
        overrides: Pins that replace those of `.ci/constraints.txt`.
    """
    pins = list(overrides)
    overridden = set(map(package_name, pins))
    pins += [pin for pin in read_pins("constraints.txt") if package_name(pin) not in overridden]

    run(*UV, "venv", "--clear", "--no-project", "--python", python, directory)
    constraints, interpreter = directory / "constraints.txt", directory / "bin/python"
    constraints.write_text("\n".join(pins))
    options = [f"--python={interpreter}", f"--constraints={constraints}", f"--build-constraints={constraints}"]
    run(*UV, "pip", "install", *options, *requirements)

    pinned = {"quorate", *map(package_name, pins)}
    installed = json.loads(run(*UV, "pip", "list", "--python", interpreter, "--format", "json"))
    unpinned = [f"{item['name']}=={item['version']}" for item in installed if package_name(item["name"]) not in pinned]
    if unpinned:
        raise CheckError(f"add these pins to a constraints file in .ci: {' '.join(unpinned)}")
    return interpreter


def run_tests(python: Path, *arguments: str, cwd: Path = ROOT) -> None:
    """Run pytest in an environment, and show its output."""
    env = {**os.environ, "PATH": f"{python.parent}{os.pathsep}{os.environ['PATH']}"}
    command = [str(python), "-m", "pytest", "-q", *arguments]
    if subprocess.run(command, cwd=cwd, env=env, check=False).returncode:
        raise CheckError(f"`{shlex.join(command)}` failed; see its output above")

"""Entry point of `make release-check`, which checks each item of the checklist in docs/releasing.md.

It leaves the checked distributions in `dist/`, and publishes nothing.
"""

import argparse
import email
import json
import os
import re
import shutil
import sys
import tempfile
import zipfile
from collections.abc import Callable
from functools import partial
from pathlib import Path

from quorate.netsim.live.network.ports import free_ports
from quorate.platforms.launcher import ProcessLauncher
from tests.polling import eventually
from tests.release.environments import (
    BUILD,
    PROJECT,
    ROOT,
    CheckError,
    create_environment,
    install_program,
    read_pins,
    run,
    run_tests,
)

VERSION = PROJECT["version"]
DIST = ROOT / "dist"
SDIST = DIST / f"quorate-{VERSION}.tar.gz"
WHEEL = DIST / f"quorate-{VERSION}-py3-none-any.whl"
PYTHON = Path(sys.executable)
DATED_HEADING = re.compile(rf"{re.escape(VERSION)} \(\d{{4}}-\d\d-\d\d\)")

REPOSITORY_TESTS = (
    "tests/test_architecture.py",
    "tests/test_docs.py",
    "tests/node/http/cluster/test_deployment.py",
    "tests/release",
)
"""The tests that depend on files outside the packages."""


def require(condition: object, problem: str) -> None:
    if not condition:
        raise CheckError(problem)


def read_changelog_headings(root: Path) -> list[str]:
    return re.findall(r"^## (.*)", (root / "CHANGELOG.md").read_text("utf-8"), re.MULTILINE)


def check_changelog(root: Path = ROOT) -> None:
    """The changelog has a section for this version, which is dated or marked as unreleased."""
    # Between releases, the section "Unreleased" precedes that of the published version.
    versions = [heading for heading in read_changelog_headings(root) if heading != "Unreleased"]
    require(
        versions and (versions[0] == f"{VERSION} (unreleased)" or DATED_HEADING.fullmatch(versions[0])),
        f"the newest release in CHANGELOG.md must be `## {VERSION} (YYYY-MM-DD)` or `## {VERSION} (unreleased)`",
    )


def check_images(root: Path = ROOT) -> None:
    """The deployment files name this version."""
    for path in filter(Path.is_file, (root / "deploy").rglob("*")):
        others = set(re.findall(r"\bquorate:(\d+\.[\w.]*\w)", path.read_text("utf-8", errors="replace"))) - {VERSION}
        require(not others, f"{path.relative_to(root)} names the image version {', '.join(others)}, not {VERSION}")


def check_formats(root: Path = ROOT) -> None:
    """The stored formats and the HTTP interface of this version are recorded, and this code supports them."""
    is_recorded = (root / "tests/formats/golden" / VERSION).is_dir()
    require(is_recorded, f"the fixtures are missing; run `make formats RELEASE={VERSION}`")
    interface = root / f"tests/interface/released/{VERSION}.json"
    require(interface.exists(), f"the HTTP interface is not recorded; run `python -m tests.interface {VERSION}`")
    run_tests(PYTHON, "tests/formats", "tests/interface", "-m", "not slow")


def check_api() -> None:
    """The public API matches its record, and the guides and examples use nothing else."""
    run_tests(PYTHON, "tests/release/test_public_api.py")


def check_workflows() -> None:
    """The GitHub Actions workflows pass actionlint."""
    actionlint = shutil.which("actionlint") or install_program("actionlint", "actionlint=")
    run(actionlint, *sorted((ROOT / ".github/workflows").glob("*.yml")))


def check_distributions() -> None:
    """The distributions build, their metadata is valid, and their description renders without relative links."""
    shutil.rmtree(DIST, ignore_errors=True)
    run(PYTHON, "-m", "build", "--no-isolation", "--outdir", DIST)
    tools = BUILD / "environments/twine"
    python = create_environment(
        tools, PYTHON, "twine", "readme-renderer[md]", overrides=read_pins("constraints-twine.txt")
    )
    run(python, "-m", "twine", "check", "--strict", SDIST, WHEEL)

    with zipfile.ZipFile(WHEEL) as wheel:
        metadata = email.message_from_string(wheel.read(f"quorate-{VERSION}.dist-info/METADATA").decode())
    description = tools / "description.md"
    description.write_text(str(metadata.get_payload()), "utf-8")
    page = run(python, "-m", "readme_renderer", description)
    require("<table>" in page, "the rendered description lacks the README's tables")
    relative = re.findall(r'(?:href|src)="(?!https://|#)([^"]*)"', page)
    require(not relative, f"a package index cannot resolve these links of the description: {', '.join(relative)}")


def unpack_sdist(directory: str) -> Path:
    run("tar", "--extract", "--file", SDIST, "--directory", directory)
    return Path(directory, f"quorate-{VERSION}")


def check_sdist() -> None:
    """The unpacked source distribution collects all its tests, and passes those that depend on its files."""
    with tempfile.TemporaryDirectory() as directory:
        source = unpack_sdist(directory)
        if (ROOT / ".git").exists():
            tracked = run("git", "ls-files", "-z").split("\0")
            omitted = [name for name in tracked if not (source / name).exists() and not (ROOT / name).is_symlink()]
            require(not omitted, f"the source distribution lacks these files: {', '.join(omitted)}")
        python = create_environment(Path(directory, "venv"), PYTHON, "--editable", f"{source}[test]")
        run(python, "-m", "pytest", "-qq", "--collect-only", "--assert=plain", cwd=source)
        run_tests(python, "-m", "not slow", *REPOSITORY_TESTS, cwd=source)


def check_offline_installation() -> None:
    """The guide's commands install Quorate without a package index, and that installation runs a workflow."""
    guide = (ROOT / "docs/operations/offline.md").read_text("utf-8")
    build_commands, install_commands = re.findall(r"^```sh\n(.*?)^```", guide, re.MULTILINE | re.DOTALL)
    online = {**os.environ, "PATH": f"{PYTHON.parent}{os.pathsep}{os.environ['PATH']}"}
    (closed_port,) = free_ports(1)
    offline = {"PATH": online["PATH"], "PIP_CONFIG_FILE": os.devnull, "PIP_PROXY": f"http://127.0.0.1:{closed_port}"}

    with tempfile.TemporaryDirectory() as directory:
        source, site = unpack_sdist(directory), Path(directory, "site")
        # Unlike the guide's option, this variable also pins the tools that build the wheels.
        online["PIP_CONSTRAINT"] = online["PIP_BUILD_CONSTRAINT"] = str(source / ".ci/constraints.txt")
        run("sh", "-ec", build_commands, cwd=source, env=online)
        site.mkdir()
        shutil.move(source / "wheelhouse.tar", site)
        shutil.rmtree(source)
        run("sh", "-ec", install_commands.replace("/opt/quorate", f"{directory}/venv"), cwd=site, env=offline)
        run_first_workflow(f"{directory}/venv/bin/quorate", site)


def run_first_workflow(quorate: str, directory: Path) -> None:
    (port,) = free_ports(1)
    env = {"PATH": os.defpath, "QUORATE_DEV_PORT": str(port), "QUORATE_ENDPOINTS": f"127.0.0.1:{port}"}
    run(quorate, "init", cwd=directory, env=env)
    with ProcessLauncher(directory, grace_s=30) as processes:
        processes.start("dev", [quorate, "dev", "shop"], cwd=directory, env=env)
        eventually(lambda: processes.exited() or "Ready at" in processes.read_log("dev"), 180, "the peer is ready")
        require(not processes.exited(), f"the peer has exited:\n{processes.read_log('dev')}")
        arguments = ["shop.checkout", "price=19.99", "quantity=3", "--wait", "-o", "json"]
        task = json.loads(run(quorate, "submit", *arguments, cwd=directory, env=env))
    require(task["result"] == "59.97", f"the workflow has an unexpected result: {task}")


def check_tag(tag: str, root: Path = ROOT) -> None:
    """The tag names this version, the changelog dates it and has nothing unreleased, and every file is committed."""
    require(tag == f"v{VERSION}", f"the tag is {tag}, but pyproject.toml has the version {VERSION}")
    headings = read_changelog_headings(root)
    require(
        headings and DATED_HEADING.fullmatch(headings[0]),
        f"CHANGELOG.md has unreleased changes; its first section must be `## {VERSION} (YYYY-MM-DD)`",
    )
    changes = run("git", "status", "--porcelain", cwd=root)
    require(not changes, f"commit or remove these files:\n{changes}")


CHECKS: tuple[Callable[[], None], ...] = (
    check_changelog,
    check_images,
    check_formats,
    check_api,
    check_workflows,
    check_distributions,
    check_sdist,
    check_offline_installation,
)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--tag", help="the tag that is about to be published, such as v1.2.3")
    tag = parser.parse_args().tag
    checks = {check.__doc__: check for check in CHECKS}
    if tag:
        checks[check_tag.__doc__] = partial(check_tag, tag)
    failures = 0
    for item, check in checks.items():
        try:
            check()
        except CheckError as error:
            failures += 1
            print(f"FAILED  {item}\n{error}", flush=True)
        else:
            print(f"ok      {item}", flush=True)
    if failures:
        sys.exit(f"{failures} of {len(checks)} items of the release checklist failed.")


if __name__ == "__main__":
    main()

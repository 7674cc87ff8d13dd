import shutil
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Protocol

import pytest

from tests.deploy.files import CLUSTER_GUIDE, DEPLOY, find_block
from tests.release.environments import ROOT, run
from tests.supervisors.application import write_project
from tests.supervisors.hosts import DEBIAN, Host
from tests.supervisors.images import build_images


class Boot(Protocol):
    def __call__(self, name: str) -> Host: ...


@pytest.fixture(scope="session")
def directory() -> Iterator[Path]:
    """A directory for the hosts. Unlike `tmp_path`, it is not kept, because it grows to gigabytes."""
    with tempfile.TemporaryDirectory(prefix="quorate-supervisors-") as name:
        yield Path(name)


@pytest.fixture(scope="session")
def wheels(directory: Path) -> Path:
    """A layer with the wheels of Quorate and `shop` in `/root`, and a substitute for the package index."""
    layer = directory / "wheels"
    home = layer / "root"
    index = layer / "srv/index"
    build_wheel = [sys.executable, "-m", "hatchling", "build", "--target=wheel", f"--directory={home}"]
    run(*build_wheel)
    (quorate,) = home.iterdir()
    home.chmod(0o700)
    for version in ("1.0", "1.1", "1.2"):
        write_project(directory / version, version, is_broken=version == "1.2")
        run(*build_wheel, cwd=directory / version)

    pip = [sys.executable, "-m", "pip"]
    pins = f"--constraint={ROOT}/.ci/constraints.txt"
    python = (DEBIAN / "host/usr/bin/python3").readlink().name.removeprefix("python")
    run(*pip, "wheel", pins, "--use-pep517", f"--wheel-dir={index}", "pysyncobj")
    options = [f"--python-version={python}", "--only-binary=:all:", f"--find-links={index}", f"--dest={index}"]
    run(*pip, "download", pins, *options, quorate, "hatchling", "hatch-fancy-pypi-readme")
    (index / quorate.name).unlink()
    (layer / "etc").mkdir()
    (layer / "etc/pip.conf").write_text("[global]\nno-index = true\nfind-links = /srv/index\n")
    return layer


@pytest.fixture(scope="session")
def installation(directory: Path, wheels: Path) -> Path:
    """A layer with `/opt/quorate`, which the guide's commands create once for all hosts."""
    with Host(directory / "installer") as host:
        host.boot(layers=[wheels])
        host.run(find_block(CLUSTER_GUIDE, "Prepare the hosts"))
    layer = directory / "installation"
    layer.mkdir()
    (host.directory / "changes/opt").rename(layer / "opt")
    return layer


@pytest.fixture(scope="session")
def engine(directory: Path, wheels: Path) -> Iterator[Host]:
    """A host with Docker and the images."""
    with Host(directory / "docker") as host:
        host.boot(layers=[wheels], has_docker=True)
        host.callback(host.print_journal)
        build_images(host)
        shutil.copytree(DEPLOY, host.path("/root/deploy"))
        # The guides also run the command outside the containers.
        host.run("docker cp $(docker create quorate:0.1.0):/opt/quorate /opt")
        host.run("ln -sf /usr/bin/python3 /opt/quorate/bin/python3")
        yield host


@pytest.fixture
def boot(directory: Path, wheels: Path, installation: Path) -> Iterator[Boot]:
    """A function that starts a host on which Quorate and version 1.0 of `shop` are installed."""
    with tempfile.TemporaryDirectory(dir=directory) as parent, ExitStack() as hosts:

        def boot_host(name: str) -> Host:
            host = hosts.enter_context(Host(Path(parent, name)))
            host.boot(layers=[installation, wheels])
            host.callback(host.print_journal)
            return host

        yield boot_host

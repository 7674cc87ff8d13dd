"""The application `shop`, which the guides assume."""

from pathlib import Path

GATE = "/var/lib/quorate/gate"
"""The task `shop.wait` runs until this file exists."""

SCRATCH_GATE = "/tmp/gate"
"""The task `shop.sleep` begins to sleep when this file exists. A worker's container can write only there."""

PROJECT = """
[build-system]
requires = ["hatchling"]
build-backend = "hatchling.build"

[project]
name = "shop"
version = "{version}"
requires-python = ">=3.11"
"""

TASKS = f"""
import logging, multiprocessing, os, subprocess, time
import quorate
from shop import VERSION

@quorate.task("shop.version")
def version():
    return VERSION

@quorate.task("shop.wait")
def wait():
    while not os.path.exists({GATE!r}):
        time.sleep(0.1)
    return VERSION

@quorate.task("shop.sleep", timeout=900)
def sleep(seconds: float):
    while not os.path.exists({SCRATCH_GATE!r}):
        time.sleep(0.5)
    time.sleep(seconds)
    return VERSION

@quorate.task("shop.log")
def log():
    logging.warning("low stock\\nsecond line")
    for number in range(20):
        logging.info("routine line %d", number)

@quorate.task("shop.inspect", isolation="process")
def inspect():
    with multiprocessing.get_context("spawn").Pool(1) as pool:
        user = pool.apply(os.getuid)
    paths = ["/etc/quorate/cluster.yaml", "/opt/quorate", "/srv/shop", "/var/tmp", "/tmp", "/var/lib/quorate"]
    return {{
        "is_root": user == 0,
        "writable": [path for path in paths if os.access(path, os.W_OK)],
        "can_unshare": subprocess.run(["unshare", "--user", "true"], capture_output=True).returncode == 0,
    }}
"""

WEB = """
from wsgiref.simple_server import make_server
from shop.tasks import version

def application(environ, start_response):
    body = version.submit().result().encode()
    start_response("200 OK", [])
    return [body]

make_server("", 8000, application).serve_forever()
"""


def write_project(directory: Path, version: str, *, is_broken: bool = False) -> None:
    """Write a release of the application. The two guides use different names for its module."""
    package = directory / "shop"
    package.mkdir(parents=True)
    (directory / "pyproject.toml").write_text(PROJECT.format(version=version))
    (package / "__init__.py").write_text(f"VERSION = {version!r}\n")
    (package / "web.py").write_text(WEB)
    for module in ("tasks", "handlers"):
        (package / f"{module}.py").write_text(TASKS + ("import missing_library\n" if is_broken else ""))

"""A private MariaDB server."""

import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from sqlalchemy import NullPool, create_engine
from sqlalchemy.exc import OperationalError

from quorate.netsim.live.network.ports import free_ports
from tests.polling import eventually

SETTINGS = (
    "--bind-address=127.0.0.1",
    "--character-set-server=utf8mb4",
    "--innodb-flush-log-at-trx-commit=0",
    "--innodb-log-file-size=8M",
    "--innodb-use-native-aio=0",  # Containers often forbid it.
    "--skip-grant-tables",  # The server then needs no system tables, and starts in an empty directory.
    "--socket=socket",
)


def find_program() -> Path:
    """Return the path of the server. Skip the test if there is none, except under `.ci/run`."""
    program = os.environ.get("QUORATE_TEST_MARIADB") or shutil.which("mariadbd") or shutil.which("/usr/sbin/mariadbd")
    if program is None:
        pytest.skip("MariaDB is not installed; `.ci/run` installs it")
    return Path(program)


@contextmanager
def run_mariadb() -> Iterator[str]:
    """Start a server, and yield the SQLAlchemy URL of an empty database."""
    program = find_program()
    (port,) = free_ports(1)
    url = f"mysql+pymysql://root@127.0.0.1:{port}"
    # `.ci/mariadb` may have unpacked the server's shared libraries next to it.
    libraries = [*program.parents[1].glob("lib/*-linux-*"), *program.parents[1].parent.glob("lib/*-linux-*")]
    environment = {"LD_LIBRARY_PATH": os.pathsep.join(map(str, libraries))}
    with tempfile.TemporaryDirectory(prefix="quorate-mariadb-") as directory:
        command = [str(program), "--no-defaults", f"--basedir={program.parents[1]}", f"--datadir={directory}"]
        command += [f"--tmpdir={directory}", f"--port={port}", *SETTINGS]
        if os.geteuid() == 0:  # Otherwise, the server refuses to run as root.
            command.append("--user=root")
        with subprocess.Popen(command, env=environment) as server:
            try:
                eventually(lambda: _create_database(server, url), 60, "MariaDB accepts connections")
                yield f"{url}/site"
            finally:
                server.kill()


def _create_database(server: "subprocess.Popen[bytes]", url: str) -> bool:
    assert server.poll() is None, "MariaDB has exited"
    try:
        with create_engine(url, poolclass=NullPool).begin() as connection:
            connection.exec_driver_sql("CREATE DATABASE IF NOT EXISTS site")
    except OperationalError:
        return False
    return True

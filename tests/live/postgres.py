"""A private PostgreSQL server that a test can restart."""

import os
import pwd
import shutil
import signal
import subprocess
import tempfile
from pathlib import Path
from typing import Any

import psycopg

from quorate.netsim.live.network.ports import free_ports
from tests.polling import eventually


def find_programs() -> Path:
    """Return the directory of the server programs. Skip the test if there is none, except under `.ci/run`."""
    if required := os.environ.get("QUORATE_TEST_POSTGRES_BIN"):
        return Path(required)
    initdb = max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None) or shutil.which("initdb")
    if initdb is None:
        import pytest  # The benchmarks use this module in an environment without pytest.

        pytest.skip("PostgreSQL is not installed; `.ci/run` installs it")
    return Path(initdb).resolve().parent


class PostgresServer:
    MAX_CONNECTIONS = 50

    def __init__(self, *, fsync: bool = False) -> None:
        self._settings = ["-N", str(self.MAX_CONNECTIONS), "-c", f"fsync={fsync}"]
        self._programs = find_programs()
        (self.port,) = free_ports(1)
        # Other users cannot enter pytest's temporary directories.
        self._directory = Path(tempfile.mkdtemp(prefix="quorate-postgres-"))
        self._process: subprocess.Popen[Any] | None = None
        # `.ci/postgres` may have unpacked the server's shared libraries next to it.
        libraries = [found for parent in self._programs.parents[2:3] for found in parent.glob("*-linux-*")]
        environment = {"LD_LIBRARY_PATH": os.pathsep.join(map(str, libraries)), "LC_ALL": "C"}
        self._options: dict[str, Any] = {"cwd": self._directory, "env": environment}
        if os.geteuid() == 0:  # PostgreSQL refuses to run as root.
            user = pwd.getpwnam("nobody")
            os.chown(self._directory, user.pw_uid, user.pw_gid)
            self._options |= {"user": user.pw_uid, "group": user.pw_gid, "extra_groups": []}

    def __enter__(self) -> "PostgresServer":
        initdb = [f"{self._programs}/initdb", "--no-sync", "--auth=trust", "--username=postgres", "-E", "UTF8", "data"]
        try:
            subprocess.run(initdb, check=True, stdout=subprocess.DEVNULL, **self._options)
            self.start()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_error: object) -> None:
        self.stop()
        shutil.rmtree(self._directory)

    def start(self) -> None:
        command = [f"{self._programs}/postgres", "-D", "data", "-h", "127.0.0.1", "-p", str(self.port), "-k", ""]
        self._process = subprocess.Popen([*command, *self._settings], **self._options)
        eventually(self._accepts_connections, 60, "PostgreSQL accepts connections")

    def stop(self) -> None:
        """Disconnect all clients and shut down."""
        if self._process is not None:
            self._process.send_signal(signal.SIGINT)
            self._process.wait(60)

    def restart(self) -> None:
        self.stop()
        self.start()

    def query(self, statement: str) -> list[Any]:
        """Run a statement on a new connection, and return the first column of its result."""
        with psycopg.connect(host="127.0.0.1", port=self.port, user="postgres") as connection:
            cursor = connection.execute(statement)
            return [row[0] for row in cursor] if cursor.description else []

    def _accepts_connections(self) -> bool:
        try:
            return self.query("SELECT true") == [True]
        except psycopg.OperationalError:
            return False

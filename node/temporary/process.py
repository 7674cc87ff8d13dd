"""Run a temporary peer (`quorate worker`): join, serve, and join again whenever the membership ends.

Invariants:
- Each membership has a new ID and an empty data directory.
- Invalid options, an invalid token and an incompatible version end the process with a readable error.
- Once any peer has answered, the worker waits for the cluster for as long as it takes.
"""

import asyncio
import gc
import os
import re
import secrets
import shutil
import socket
import time
from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from pathlib import Path

import structlog

from quorate.node import process
from quorate.node.admin.join import RETRY_INTERVAL_S, Admission, JoinError, NotAdmittedError, request_admission
from quorate.node.config import Address, ClusterConfig, ConfigError, worker
from quorate.node.http.cluster.join_tokens import ID_ALPHABET, TOKEN
from quorate.node.system.build import BUILD
from quorate.node.system.logs import LogSettings
from quorate.node.temporary.node import VERSION_HINT, RejectedError, RemovedError, TemporaryNode
from quorate.node.temporary.probes import Probes
from quorate.node.temporary.scratch import open_scratch_directory

FIRST_ANSWER_S = 30.0
"""How long a new worker tries its endpoints before it concludes that they are wrong."""

log = structlog.get_logger("quorate.peer")


@dataclass(frozen=True)
class WorkerOptions:
    """The arguments of `quorate worker`. `settings` has values in YAML notation, by their keys in a cluster file."""

    modules: Sequence[str]
    endpoints: tuple[str, ...]
    token: str = field(repr=False)
    settings: Mapping[str, str]
    http: Address | None
    directory: Path | None


def run(options: WorkerOptions, logging: LogSettings) -> int:
    """Run a worker until it is signalled or fails, and return the exit code.

    Raises:
        ConfigError: The options are invalid.
        JoinError: No peer answers, or the token is invalid.
        RejectedError: The token was revoked, or this version of Quorate does not fit the cluster's.
        StartupError: The application or the environment is faulty.
    """
    config = worker.configure(options.modules, options.settings)
    if not TOKEN.fullmatch(options.token):  # Its form decides whether the worker uses TLS.
        hint = "Check that it is complete, or create one with `quorate member join-token create --worker`."
        raise JoinError("the token does not have the form of a join token, which begins with `quorate_join_`", hint)
    if options.http is not None and not options.http.is_loopback and not config.insecure:
        fix = "add `--set insecure=true` if anyone who can reach the port may read the probes and metrics"
        raise ConfigError([config.source.problem("--http", f"{options.http} is not a loopback address", fix)])
    try:
        with open_scratch_directory(options.directory) as scratch:
            return process.run_in_event_loop(config, config.peers[0].id, lambda: _run(options, scratch, logging))
    except process.ENVIRONMENT_ERRORS as error:
        raise process.StartupError(
            "the worker", process.format_error(error), "Fix the error and start it again."
        ) from error


async def _run(options: WorkerOptions, scratch: Path, logging: LogSettings) -> int:
    signals = await process.Signals.install()
    probes = Probes()
    async with AsyncExitStack() as resources:
        if options.http is not None:
            await resources.enter_async_context(probes.listen(options.http))
        deadline: float | None = time.monotonic() + FIRST_ANSWER_S
        while (admission := await _join(options, scratch, deadline, signals)) is not None:
            deadline = None
            if admission.ca is not None:  # The application's own clients reach the same peers.
                os.environ.setdefault("QUORATE_CA", str(admission.ca))
            data = scratch / "data"
            node = TemporaryNode(_configure(options, admission, data), admission, probes, logging)
            failure = await process.serve(node, signals)
            if isinstance(failure, RejectedError):
                raise failure
            if not isinstance(failure, RemovedError):
                return 0 if failure is None else process.EXIT_FATAL
            log.warning("rejoining", reason=str(failure), hint="its attempts have moved to other peers")
            shutil.rmtree(data)
            del node
            gc.unfreeze()  # The old node would otherwise stay in memory.
    return 0


async def _join(
    options: WorkerOptions, scratch: Path, deadline: float | None, signals: process.Signals
) -> Admission | None:
    """Ask the peers for the cluster's settings until one answers. Return None if the process must stop."""
    logged = ""
    while not signals.stop.done():
        try:
            return await asyncio.to_thread(request_admission, options.endpoints, options.token, scratch)
        except NotAdmittedError as error:
            if error.has_answer:
                deadline = None
            if deadline is not None and time.monotonic() >= deadline:
                hint = "Check that the voters are running, and that --endpoints has their HTTP addresses."
                raise JoinError(
                    f"no peer has answered for {FIRST_ANSWER_S:g} s: {error}", hint, is_unreachable=True
                ) from error
            if str(error) != logged:
                logged = str(error)
                log.warning("cannot_join", reason=logged, hint="this worker keeps trying")
        await asyncio.wait([signals.stop], timeout=RETRY_INTERVAL_S)
    return None


def _configure(options: WorkerOptions, admission: Admission, data: Path) -> ClusterConfig:
    info = admission.info
    try:
        config = worker.configure(options.modules, options.settings, info.file)
    except ConfigError as error:
        if info.build == BUILD:
            raise
        reason = f"Quorate {BUILD} cannot use the settings of the voters, which run {info.build}: {error}"
        raise RejectedError(reason, VERSION_HINT) from error
    return worker.identify(config, choose_id(socket.gethostname()), info.shard, data)


def choose_id(host_name: str) -> str:
    """Return a new peer ID. It has the end of the host's name, because that is where the names of pods differ."""
    host = re.sub(r"[^a-z0-9]+", "-", host_name.lower().partition(".")[0])[-31:].strip("-") or "worker"
    return f"{host}.{''.join(secrets.choice(ID_ALPHABET) for _ in range(8))}"

"""Validate the files that a cluster file refers to: certificate, key, tokens and data directory.

The checks neither lock nor write, so they are safe while the peer is running.
"""

import os
from collections.abc import Iterator
from pathlib import Path
from typing import cast

import msgspec

from quorate.consensus.protocol.ports import Disk
from quorate.consensus.raft.core.identity import REPLACE_ADVICE, ForeignDataDirError, read_identity
from quorate.node.config import tokens_file
from quorate.node.config.model import ClusterConfig
from quorate.node.config.source import ConfigError, ConfigProblem

EXPIRY_WARNING_DAYS = 30
"""Warn when a certificate expires in fewer days than this."""


def check_files(config: ClusterConfig, peer_id: str) -> tuple[list[ConfigProblem], list[ConfigProblem]]:
    """Return the errors and the warnings for one peer's files."""
    if peer_id not in {peer.id for peer in config.peers}:
        listed = ", ".join(peer.id for peer in config.peers)
        message = f"peer {peer_id!r} is not in the list of peers"
        return [
            config.source.problem("peers", message, f"use one of {listed}, or add it to the list on every peer")
        ], []
    problems, warnings = _check_tls(config, peer_id)
    problems += [*_check_tokens(config), *_check_data_directory(config, peer_id)]
    return problems, [*warnings, *_warn_exposed_secrets(config, peer_id)]


def _check_tls(config: ClusterConfig, peer_id: str) -> tuple[list[ConfigProblem], list[ConfigProblem]]:
    if config.tls is None:
        return [], []
    from quorate.node.config import certificate  # Only TLS needs `cryptography`, which is slow to import.

    files, now, warnings = config.tls.for_peer(peer_id), certificate.now_utc(), []
    result = certificate.read_bundle(files.ca, files.cert, files.key)
    if isinstance(result, certificate.CertificateBundle):
        if 0 <= (days := certificate.days_left(result.chain[0], now)) < EXPIRY_WARNING_DAYS:
            fix = "run `quorate certs rotate FILE`; peers reload the files automatically"
            warnings.append(config.source.problem("tls.cert", f"the certificate expires in {days} days", fix))
        identity = certificate.CertificateIdentity("peer", peer_id)
        result = certificate.validate_bundle(result, config.cluster, identity, now)
    return [config.source.problem(f"tls.{problem.field}", problem.message, problem.fix) for problem in result], warnings


def _check_tokens(config: ClusterConfig) -> Iterator[ConfigProblem]:
    if config.tokens is None:
        return
    try:
        tokens_file.load(config.tokens.file)
    except ConfigError as error:
        details = "; ".join(str(problem) for problem in error.problems)
        fix = "correct the file, or delete it and run `quorate tokens create CLUSTER_FILE NAME`"
        yield config.source.problem("tokens.file", f"cannot load the token file ({details})", fix)


def _warn_exposed_secrets(config: ClusterConfig, peer_id: str) -> Iterator[ConfigProblem]:
    if config.tls is not None:
        yield from _warn_file_mode(config, "tls.key", config.tls.for_peer(peer_id).key)
    if config.tokens is not None:
        yield from _warn_file_mode(config, "tokens.file", config.tokens.file)
        if not os.path.exists(config.tokens.file):
            message = f"{config.tokens.file} does not exist, so no token is valid"
            yield config.source.problem("tokens.file", message, "run `quorate tokens create CLUSTER_FILE NAME`")


def _warn_file_mode(config: ClusterConfig, key: str, path: Path) -> Iterator[ConfigProblem]:
    try:
        state = path.stat()
    except OSError:
        return  # A missing file is reported separately.
    mode = state.st_mode & 0o777
    # Root can share a file with the peer only through a group. Kubernetes mounts secrets in this way.
    is_shared_by_root = state.st_uid == 0 and state.st_gid != 0
    if mode & (0o037 if is_shared_by_root else 0o077):
        message = f"{path} is accessible to other users (mode {mode:04o}, expected 0600)"
        yield config.source.problem(key, message, f"chmod 600 {path}")


def _check_data_directory(config: ClusterConfig, peer_id: str) -> Iterator[ConfigProblem]:
    index = [peer.id for peer in config.peers].index(peer_id)
    key = f"peers[{index}].data"
    directory = config.peers[index].data
    if not os.path.exists(directory):  # Unlike Path.exists(), this never raises PermissionError.
        yield from _check_creatable(config, key, directory)
        return
    if not os.path.isdir(directory):
        yield config.source.problem(key, f"{directory} is not a directory", "choose a different path")
    elif not os.access(directory, os.R_OK | os.W_OK | os.X_OK):
        fix = "grant access to the user that runs the peer"
        yield config.source.problem(key, f"the current user cannot read and write {directory}", fix)
    elif reason := check_ownership(directory, config.group_name(peer_id), peer_id):
        message, _, fix = reason.partition("; ")
        yield config.source.problem(key, f"cannot use {directory}: {message}", fix)


def _check_creatable(config: ClusterConfig, key: str, directory: Path) -> Iterator[ConfigProblem]:
    ancestor = next(parent for parent in directory.parents if os.path.exists(parent))
    if not os.path.isdir(ancestor) or not os.access(ancestor, os.W_OK | os.X_OK):
        message = f"{directory} does not exist and cannot be created in {ancestor}"
        yield config.source.problem(
            key, message, "create the directory and make it writable for the user that runs the peer"
        )


class ReadOnlyDirectory:
    """The subset of `ports.Disk` that is needed to read the identity file."""

    def __init__(self, path: Path) -> None:
        self._path = path

    def names(self) -> list[str]:
        return sorted(entry.name for entry in self._path.iterdir() if entry.is_file())

    def read(self, name: str) -> bytes:
        return (self._path / name).read_bytes()


def check_ownership(directory: Path, cluster: str, peer_id: str) -> str:
    """Return "<problem>; <fix>" if this peer may not use the directory, or "" if it may."""
    disk = cast(Disk, ReadOnlyDirectory(directory))  # read_identity() never writes.
    try:
        read_identity(disk, cluster, peer_id)
    except ForeignDataDirError as foreign:
        return str(foreign)
    except (OSError, msgspec.DecodeError) as error:
        return f"cannot read the identity file ({error}); {REPLACE_ADVICE}"
    return ""


def is_superseded(directory: Path, cluster: str, peer_id: str) -> bool:
    """Return whether the peer has recorded that its cluster was replaced. The directory must pass `check_ownership`."""
    identity = read_identity(cast(Disk, ReadOnlyDirectory(directory)), cluster, peer_id) if directory.is_dir() else None
    return identity is not None and identity.lineage.superseded_by is not None

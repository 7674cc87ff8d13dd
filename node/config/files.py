"""Validate the files that a cluster file refers to: certificate, key, tokens and data directory.

The checks neither lock nor write, so they are safe while the peer is running.
"""

import os
from collections.abc import Iterator
from pathlib import Path
from typing import cast

import msgspec

from quorate.consensus.protocol.ports import Disk
from quorate.consensus.raft.core.identity import REPLACE_ADVICE, DiskIdentity, ForeignDataDirError, read_identity
from quorate.node.config import tokens_file
from quorate.node.config.model import ClusterConfig
from quorate.node.config.source import ConfigError, ConfigProblem, Finding
from quorate.node.system.data_directory import DirectoryReader
from quorate.node.system.import_path import find_release_links, restore_links

EXPIRY_WARNING_DAYS = 30
"""Warn when a certificate expires in fewer days than this."""


def check_files(config: ClusterConfig, peer_id: str) -> tuple[list[ConfigProblem], list[ConfigProblem]]:
    """Return the errors and the warnings for one peer's files."""
    if peer_id not in {peer.id for peer in config.peers}:
        fix = f"use one of {', '.join(peer.id for peer in config.peers)}, or add it to the list on every peer"
        return [config.source.problem("peers", f"peer {peer_id!r} is not in the list of peers", fix)], []
    errors = [*_check_data_directory(config, peer_id), *_check_switched_links(config, peer_id)]
    warnings = list[Finding]()
    if config.tls is not None:
        from quorate.node.config import certificate  # Only TLS needs `cryptography`, which is slow to import.

        files = config.tls.for_peer(peer_id)
        warnings += _warn_file_mode("tls.key", files.key)
        try:
            bundle = certificate.load_bundle(files, config.cluster, certificate.CertificateIdentity("peer", peer_id))
            if (days := (bundle.expiry_times()["peer"] - certificate.now_utc()).days) < EXPIRY_WARNING_DAYS:
                fix = "run `quorate certs rotate FILE`; peers reload the files automatically"
                warnings.append(("tls.cert", f"the certificate expires in {days} days", fix))
        except certificate.InvalidTlsFilesError as error:
            errors += error.findings
    if config.tokens is not None:
        file = config.tokens.file
        create = "run `quorate tokens create CLUSTER_FILE NAME`"
        warnings += _warn_file_mode("tokens.file", file)
        if not os.path.exists(file) and config.peer(peer_id).socket_path is None:  # A socket needs no token.
            warnings.append(("tokens.file", f"{file} does not exist, so no token is valid", create))
        try:
            tokens_file.load(file)
        except ConfigError as error:
            message = f"cannot load the token file ({'; '.join(map(str, error.problems))})"
            errors.append(("tokens.file", message, f"correct the file, or delete it and {create}"))
    return config.source.locate(errors), config.source.locate(warnings)


def _warn_file_mode(key: str, path: Path) -> Iterator[Finding]:
    try:
        state = path.stat()
    except OSError:
        return  # A missing file is reported separately.
    mode = state.st_mode & 0o777
    # Root can share a file with the peer only through a group. Kubernetes mounts secrets in this way.
    is_shared_by_root = state.st_uid == 0 and state.st_gid != 0
    if mode & (0o037 if is_shared_by_root else 0o077):
        yield key, f"{path} is accessible to other users (mode {mode:04o}, expected 0600)", f"chmod 600 {path}"


def _check_data_directory(config: ClusterConfig, peer_id: str) -> Iterator[Finding]:
    peer = config.peer(peer_id)
    fix = "create the directory and make it writable for the user that runs the peer"
    key = f"peers[{config.peers.index(peer)}].data"
    directory = peer.data
    existing = find_existing_ancestor(peer.data)
    if existing != directory:
        if not os.path.isdir(existing) or not os.access(existing, os.W_OK | os.X_OK):
            yield key, f"{directory} does not exist and cannot be created in {existing}", fix
    elif not os.path.isdir(directory):
        yield key, f"{directory} is not a directory", "choose a different path"
    elif not os.access(directory, os.R_OK | os.W_OK | os.X_OK):
        yield key, f"the current user cannot read and write {directory}", "grant access to the user that runs the peer"
    else:
        try:
            read_disk_identity(config, peer_id)
        except ForeignDataDirError as foreign:
            message, _, fix = str(foreign).partition("; ")
            yield key, f"cannot use {directory}: {message}", fix
        except (OSError, msgspec.DecodeError) as error:
            yield key, f"cannot use {directory}: cannot read the identity file ({error})", REPLACE_ADVICE


def _check_switched_links(config: ClusterConfig, peer_id: str) -> Iterator[Finding]:
    """Reject a start without data if a deployment has switched a link such as `current` away from the peer's data."""
    peer = config.peer(peer_id)
    if _has_identity(peer.data, config, peer_id):
        return
    for link, rest in _find_links(peer.data.absolute()):
        path = link / rest
        for release in _list_directory(Path(os.path.realpath(link)).parent):
            if _has_identity(earlier := release / rest, config, peer_id):
                message = (
                    f"{path} has no data, because the link {link} no longer leads to this peer's data in {earlier}"
                )
                fix = (
                    f"stop the peer, move {earlier} to a place outside the releases, and give that path as the data "
                    "directory; to start without its tasks, rename it instead"
                )
                yield f"peers[{config.peers.index(peer)}].data", message, fix


def _find_links(path: Path) -> list[tuple[Path, Path]]:
    """Return the links through which a directory is reached, each with the rest of the path."""
    spelled = restore_links(path)
    links = {link: spelled.relative_to(link) for link in spelled.parents if os.path.islink(link)}
    for link, rest in find_release_links(path.parent).items():
        links.setdefault(link, rest / path.name)
    return list(links.items())


def _list_directory(directory: Path) -> list[Path]:
    try:
        return sorted(directory.iterdir())
    except OSError:
        return []


def _has_identity(directory: Path, config: ClusterConfig, peer_id: str) -> bool:
    try:
        disk = cast(Disk, DirectoryReader(directory))
        return read_identity(disk, config.group_name(peer_id), peer_id) is not None
    except (OSError, ForeignDataDirError, msgspec.DecodeError):
        return False


def find_existing_ancestor(directory: Path) -> Path:
    """Return the directory or its nearest existing ancestor."""
    # Unlike Path.exists(), os.path.exists() never raises PermissionError.
    return next(path for path in (directory, *directory.parents) if os.path.exists(path))


def read_disk_identity(config: ClusterConfig, peer_id: str) -> DiskIdentity | None:
    """Return the identity in a peer's data directory, or None if it has no data. Raises ForeignDataDirError."""
    directory = config.peer(peer_id).data
    disk = cast(Disk, DirectoryReader(directory))  # read_identity() never writes.
    return read_identity(disk, config.group_name(peer_id), peer_id) if directory.is_dir() else None

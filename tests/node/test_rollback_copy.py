"""The copy for a rollback is complete or absent after a crash at any point, and never touches foreign files."""

import itertools
import os
import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest

from quorate.consensus.raft.core import identity
from quorate.consensus.storage.files import encode_checked
from quorate.node.admin import rollback_copy
from quorate.node.admin.rollback_copy import RollbackError
from quorate.node.disk.blobs import BlobDirectory

FOREIGN = {"tokens.yaml", "db.sqlite3"}


class Crash(BaseException):
    pass


@contextmanager
def crash_at(step: int) -> Iterator[None]:
    """Abandon the block instead of making its change to the file system with the number `step`."""
    steps = itertools.count()

    def guard(function: Callable[..., Any]) -> Callable[..., Any]:
        def call(*args: Any, **kwargs: Any) -> Any:
            if next(steps) >= step:
                raise Crash
            return function(*args, **kwargs)

        return call

    with pytest.MonkeyPatch.context() as patch, suppress(Crash):
        for name in ("mkdir", "rmdir", "unlink", "link", "rename", "replace"):
            patch.setattr(os, name, guard(getattr(os, name)))
        patch.setattr(shutil, "copyfile", guard(shutil.copyfile))
        yield


def run_build(data: Path, build: str) -> dict[str, bytes]:
    """Replace all data as a peer of a build might, and return it."""
    blobs = BlobDirectory(data / "blobs")
    blobs.prepare()
    for old in [*data.glob("wal-*"), *(blobs.path / name for name in blobs.names())]:
        old.unlink()
    blobs.adopt(blobs.write("default", build.encode()))
    record = identity.DiskIdentity("local", "a", "disk", 1, writer=identity.WriterBuild(build))
    (data / identity.NAME).write_bytes(encode_checked(identity.MAGIC, record))
    for name in (f"wal-{build}", "history.sqlite", "history.sqlite-wal", *FOREIGN):
        (data / name).write_text(build)
    return read_data(data)


def read_data(directory: Path) -> dict[str, bytes]:
    files = [path for pattern in ("*", "blobs/*") for path in directory.glob(pattern) if path.is_file()]
    own = [path for path in files if path.name not in FOREIGN and not path.name.startswith("rollback")]
    return {str(path.relative_to(directory)): path.read_bytes() for path in own}


@pytest.fixture(autouse=True)
def _accept_any_history(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.node.history.database.check_format", lambda _path: None)


def test_crash_during_an_upgrade_leaves_the_data_and_a_complete_copy_or_none(tmp_path: Path) -> None:
    for step in itertools.count():
        data, is_finished = tmp_path / str(step), False
        first = run_build(data, "1")
        rollback_copy.keep(data, "2", 0)
        second = run_build(data, "2")
        with crash_at(step):
            rollback_copy.keep(data, "3", 0)
            is_finished = True
        assert read_data(data) == second
        assert read_data(data / "rollback") in (first, {}, second)
        rollback_copy.keep(data, "3", 0)
        assert read_data(data / "rollback") == second
        assert [path.name for path in data.glob("rollback*")] == ["rollback"]
        if is_finished:
            break
    assert step > len(read_data(tmp_path / "0"))


def test_interrupted_rollback_blocks_the_peer_and_can_be_repeated(tmp_path: Path) -> None:
    for step in itertools.count():
        data, is_finished = tmp_path / str(step), False
        first = run_build(data, "1")
        rollback_copy.keep(data, "2", 0)
        second = run_build(data, "2")
        with crash_at(step):
            with rollback_copy.put_back(data):
                pass
            is_finished = True
        if not is_finished and read_data(data) != second:
            with pytest.raises(RollbackError, match="was interrupted"):
                rollback_copy.check_finished(data)
        with rollback_copy.put_back(data):
            assert read_data(data) == first
        rollback_copy.check_finished(data)
        assert {(data / name).read_text() for name in FOREIGN} == {"2"}
        if is_finished:
            break
    assert step > 2 * len(read_data(tmp_path / "0"))


def test_copy_survives_restarts_a_half_finished_start_and_a_return_to_its_build(tmp_path: Path) -> None:
    first = run_build(tmp_path, "1")
    rollback_copy.keep(tmp_path, "1", 0)
    assert not (tmp_path / "rollback").exists()
    rollback_copy.keep(tmp_path, "2", 0)
    (tmp_path / "history.sqlite").write_text("migrated before the new build recorded itself")
    rollback_copy.keep(tmp_path, "2", 0)
    run_build(tmp_path, "2")
    for build in "21":
        rollback_copy.keep(tmp_path, build, 0)
    assert read_data(tmp_path / "rollback") == first


def test_large_values_take_no_space_in_the_copy(tmp_path: Path) -> None:
    run_build(tmp_path, "1")
    rollback_copy.keep(tmp_path, "2", 0)
    (blob,) = (tmp_path / "rollback" / "blobs").iterdir()
    assert blob.samefile(tmp_path / "blobs" / blob.name)


def test_upgrade_without_room_for_the_copy_changes_nothing(tmp_path: Path) -> None:
    first = run_build(tmp_path, "1")
    rollback_copy.keep(tmp_path, "2", 0)
    second = run_build(tmp_path, "2")
    with pytest.raises(RollbackError, match=r"needs [\d,]+ MiB more free disk space .* `feature_level`"):
        rollback_copy.keep(tmp_path, "3", floor_bytes=2**60)
    assert (read_data(tmp_path / "rollback"), read_data(tmp_path)) == (first, second)

"""What islands did stays on the disk until the log has it, and comes back after a crash."""

from collections.abc import Callable, Sequence

from quorate.consensus.islands.offline_log import OfflineLog
from quorate.consensus.protocol.commands import OfflineResult, SetResult
from quorate.consensus.protocol.ports import Create, DiskOp, Remove, Write
from quorate.scheduling.model.task import TaskId


class InstantDisk:
    """A disk that is always done."""

    def __init__(self) -> None:
        self.files: dict[str, bytearray] = {}

    def names(self) -> list[str]:
        return sorted(self.files)

    def read(self, name: str) -> bytes:
        return bytes(self.files[name])

    def read_at(self, name: str, offset: int, size: int) -> bytes:
        return bytes(self.files[name][offset : offset + size])

    def submit(self, _ticket: int, _ops: Sequence[DiskOp]) -> None:
        raise AssertionError("a diary shares the flushes of the log")

    def free_bytes(self) -> int:
        return 1 << 40

    def write_durably(self, ops: Sequence[DiskOp], done: Callable[[], None]) -> None:
        for op in ops:
            if isinstance(op, Create):
                self.files[op.name] = bytearray(op.size)
            elif isinstance(op, Write):
                self.files[op.name][op.offset : op.offset + len(op.data)] = op.data
            elif isinstance(op, Remove):
                self.files.pop(op.name, None)
        done()


def open_log(folder: InstantDisk, heard_ms: int = 0) -> OfflineLog:
    return OfflineLog(folder, folder, lambda: heard_ms)


def make_result(n: int) -> OfflineResult:
    return OfflineResult(TaskId(f"{n:026}"), None, 7, "c", 1, 1_000 << 16, (1_001 << 16) + n, (SetResult(b"%d" % n),))


def append_results(diary: OfflineLog, *numbers: int) -> None:
    for n in numbers:
        diary.append(make_result(n), lambda: None)


def test_a_branch_goes_on_after_a_restart_and_what_was_torn_at_its_end_is_as_if_not_done() -> None:
    folder = InstantDisk()
    diary = open_log(folder)
    diary.begin(5_000)
    diary.record_members(("a", "c"))
    append_results(diary, 1, 2)
    (name,) = folder.files
    del folder.files[name][-3:]
    again = open_log(folder)
    again.begin(9_000)
    append_results(again, 3)
    (entries,) = open_log(folder).episodes.values()
    assert (entries.started_ms, entries.seen) == (5_000, {"a", "c"})
    assert [one.ops for one in entries.results] == [make_result(1).ops, make_result(3).ops]


def test_a_cut_after_a_healed_one_is_a_branch_of_its_own_whatever_the_wall_clock_says() -> None:
    folder = InstantDisk()
    diary = open_log(folder)
    diary.begin(5_000)
    append_results(diary, 1)
    diary.mark_healed(6_000)
    diary.begin(4_000)
    append_results(diary, 2)
    found = open_log(folder).episodes
    assert {cut: (one.healed_ms, len(one.results)) for cut, one in found.items()} == {5_000: (6_000, 1), 5_001: (0, 1)}


def test_a_deed_that_is_told_twice_is_noted_once_and_a_branch_that_the_log_has_leaves_nothing() -> None:
    folder = InstantDisk()
    diary = open_log(folder)
    diary.begin(5_000)
    append_results(diary, 1, 1)
    (entries,) = diary.episodes.values()
    assert (len(entries.results), diary.pending_upload) == (1, 1)
    diary.delete(entries)
    assert (diary.results, diary.episodes, folder.files) == ({}, {}, {})


def test_a_cut_in_which_nothing_was_done_is_no_file() -> None:
    folder = InstantDisk()
    diary = open_log(folder)
    diary.begin(5_000)
    diary.record_members(("a", "c"))
    diary.mark_healed(6_000)
    assert folder.files == {}


def test_a_clock_that_was_set_back_gives_no_branch_the_name_of_one_that_the_log_has_heard() -> None:
    diary = open_log(InstantDisk(), heard_ms=5_000)
    assert diary.begin(4_000).started_ms == 5_001
    assert open_log(InstantDisk(), heard_ms=5_000).begin(6_000).started_ms == 6_000

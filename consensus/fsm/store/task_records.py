"""The records of unfinished tasks, of which the waiting ones can be packed to save memory.

A packed task is stored as its canonical encoding, which takes about a third of the memory of a `Task` and the objects
that it refers to. Reading a packed task unpacks it, so other code sees only `Task` objects.

Invariants:
- Packing is not replicated. It changes neither the state hash nor the result of applying an entry.
- While an entry is applied, every read of a task returns the same object, so changes in place are never lost.
- A `Task` that was read before the latest entry may be an outdated copy, unless the task is still running. Code that
  needs the current state must read the task again.
"""

from collections.abc import Collection, Iterator, MutableMapping
from typing import Any

from quorate.consensus.fsm.records.core import unpack_task
from quorate.consensus.fsm.records.sorted_index import IdIndex
from quorate.scheduling.model.task import Task, TaskId

MAX_CACHED = 5_000
"""Number of tasks that stay unpacked after a read. The planner reads the head of the ready queue again and again.

Changed tasks count until they are hashed, so this must exceed `store.MAX_UNHASHED`.
"""


class TasksBySeq(dict[int, Task]):
    """Finds an unfinished task by its sequence number. It contains only the unpacked tasks, but finds all."""

    __slots__ = ("_records",)

    def __init__(self, records: "TaskRecords") -> None:
        self._records = records

    def __missing__(self, seq: int) -> Task:
        task = self._records.seqs.get(seq)
        if task is None:
            raise KeyError(seq)
        return self._records[task]


class TaskRecords(MutableMapping[TaskId, Task]):
    """The unfinished tasks by ID."""

    def __init__(self) -> None:
        self.stored: dict[TaskId, Task | bytes] = {}
        """Each task or its packed form. Only this class changes it."""
        self.packed_forms: dict[TaskId, bytes] = {}
        """The old encoding of each task that a read has unpacked.

        `trim_cache` reuses it to pack an unchanged task again, and `TaskTable.rehash` computes the previous hash of a
        changed task from it. Either one removes it.
        """
        self.seqs = IdIndex()
        """The ID of each task, packed or not, in the order of `seq`."""
        self.by_seq = TasksBySeq(self)
        self.is_applying = False
        """Whether an entry is being applied, so that the caller may change the tasks that it reads."""

    def __getitem__(self, key: TaskId) -> Task:
        task = self.stored[key]
        return self._unpack(key, task) if isinstance(task, bytes) else task

    def get(self, key: TaskId, default: Any = None) -> Task | None:  # type: ignore[override]
        task = self.stored.get(key, default)
        return self._unpack(key, task) if isinstance(task, bytes) else task

    def __contains__(self, key: object) -> bool:
        return key in self.stored

    def __iter__(self) -> Iterator[TaskId]:
        return iter(self.stored)

    def __len__(self) -> int:
        return len(self.stored)

    def __setitem__(self, key: TaskId, task: Task) -> None:
        if key in self.stored:
            del self[key]
        self.stored[key] = self.by_seq[task.seq] = task
        self.seqs.add(task.seq, key)

    def __delitem__(self, key: TaskId) -> None:
        self.pop(key)

    def pop(self, key: TaskId) -> Task:  # type: ignore[override]
        task = self[key]
        del self.stored[key], self.by_seq[task.seq]
        self.seqs.discard(task.seq, key)
        return task

    def _unpack(self, key: TaskId, packed: bytes) -> Task:
        """Decode a packed task, and keep the object in place of the packed form if there is room in the cache.

        While an entry is applied, the object is kept regardless of the limit, because the caller may change it. The old
        encoding stays in `packed_forms`, from which `TaskTable.rehash` computes the task's previous hash.
        """
        task = unpack_task(packed)
        if self.is_applying or len(self.packed_forms) < MAX_CACHED:
            self.stored[key] = self.by_seq[task.seq] = task
            self.packed_forms[key] = packed
        return task

    def pack(self, task: Task, packed: bytes) -> None:
        """Replace an unpacked task with its encoding."""
        self.stored[task.id] = packed
        del self.by_seq[task.seq]

    def trim_cache(self, changed: Collection[TaskId]) -> None:
        """If too many tasks were unpacked, pack them again, except for those that have changed."""
        if len(self.packed_forms) >= MAX_CACHED:
            for key in [key for key in self.packed_forms if key not in changed]:
                self.pack(self[key], self.packed_forms.pop(key))

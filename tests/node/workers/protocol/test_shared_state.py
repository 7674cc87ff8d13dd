import os

import pytest

from quorate.node.workers.protocol.shared_state import SLOTS, SharedState, create_memory_file


def test_state_is_shared_on_an_interpreter_without_memfd_create(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(os, "memfd_create", raising=False)
    fd = create_memory_file()
    try:
        assert os.fstat(fd).st_nlink == 0
        assert not os.get_inheritable(fd)
        peer, worker = SharedState(fd), SharedState(fd)
    finally:
        os.close(fd)
    assert peer.revoke(SLOTS - 1)
    assert not worker.begin(SLOTS - 1)

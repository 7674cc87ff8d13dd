"""A peer can die while an async handler's event loop is closing."""

import asyncio
import gc
import warnings
from unittest.mock import Mock

import pytest

from quorate.testing.lockstep import PeerDied
from quorate.testing.loop import VirtualLoop


@pytest.mark.parametrize("survived_pauses", range(3))
def test_kill_while_the_loop_closes_leaves_no_unawaited_coroutine(survived_pauses: int) -> None:
    pause = Mock(side_effect=[*[None] * survived_pauses, PeerDied])
    runner = asyncio.Runner(loop_factory=lambda: VirtualLoop(Mock(monotonic=lambda: 0.0), pause))
    runner.get_loop()
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        with pytest.raises(PeerDied):
            runner.close()
        pause.side_effect = None
        gc.collect()
    assert [str(warning.message) for warning in caught if "shutdown" in str(warning.message)] == []

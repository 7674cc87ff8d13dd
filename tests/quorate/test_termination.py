"""The commands that supervise peers stop at the first signal, and only Ctrl-C interrupts that shutdown."""

import signal
from collections.abc import Iterator

import pytest

from quorate.termination import interrupt_on_stop_signal

SIGNALS = (signal.SIGTERM, signal.SIGHUP, signal.SIGINT)


@pytest.fixture(autouse=True)
def default_handlers() -> Iterator[None]:
    previous = {number: signal.signal(number, signal.SIG_DFL) for number in SIGNALS}
    yield
    for number, handler in previous.items():
        signal.signal(number, handler)


def interrupts(number: int) -> bool:
    try:
        signal.raise_signal(number)
    except KeyboardInterrupt:
        return True
    return False


@pytest.mark.parametrize("first", SIGNALS)
def test_only_sigint_interrupts_again(first: int) -> None:
    interrupt_on_stop_signal()
    assert interrupts(first)
    assert [interrupts(number) for number in SIGNALS] == [False, False, True]


def test_sighup_stays_ignored_under_nohup() -> None:
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    interrupt_on_stop_signal()
    assert not interrupts(signal.SIGHUP)
    assert interrupts(signal.SIGTERM)

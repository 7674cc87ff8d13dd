"""The cluster checks a signal against the types that the workflow's code declares."""

import importlib
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

import quorate
from quorate.errors import RequestRejectedError
from quorate.testing import Cluster


@dataclass
class Payment:
    cents: int
    note: str = ""


approval = quorate.Signal("approval", bool)
TABLE = {"payment": quorate.Signal("payment", Payment)}


@quorate.workflow
def review() -> bool:
    return approval.get()


def make_reader(kind: Any, version: str = "1") -> Any:
    answer = quorate.Signal("answer", kind)

    @quorate.workflow("reader", version=version)
    def reader() -> Any:
        quorate.sleep(3600)
        return answer.get()

    return reader


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("name", "value", "field"),
    [
        ("approval", "True", "value"),
        ("approval", None, "value"),
        ("payment", {"cents": "5"}, "value.cents"),
        ("payment", {"cents": ["x" * 100] * 1_000}, "value.cents"),
    ],
)
def test_value_of_the_wrong_type_is_rejected(cluster: Cluster, name: str, value: Any, field: str) -> None:
    cluster.register(review)
    handle = review.options(held=True).submit()
    with pytest.raises(RequestRejectedError, match=f"signal {name}: expected") as caught:
        handle.signal(name, value)
    assert (caught.value.field, list(cluster.journal(handle.id))) == (field, [])
    assert cluster.signal(handle.id, "payment", {"cents": 5, "note": "x" * 100_000}).warnings == ()


def test_unknown_name_is_stored_with_a_warning(cluster: Cluster, caplog: pytest.LogCaptureFixture) -> None:
    cluster.register(review)
    info = cluster.signal(review.submit().id, "aproval", True)
    assert info.workflow is not None
    assert info.workflow.unread_signals == 1
    assert "no signal 'aproval', so it may never read it; its signals include approval, payment" in info.warnings[0]
    assert info.warnings[0] in caplog.text


def test_value_may_have_the_type_of_any_version(cluster: Cluster) -> None:
    cluster.register(make_reader(int), make_reader(str, "2"))
    handle = cluster.submit("reader")
    handle.signal("answer", "five")
    handle.signal("answer", 5)
    with pytest.raises(RequestRejectedError):
        handle.signal("answer", [])
    assert handle.result() == 5


def test_repeated_request_succeeds_after_a_deploy_has_changed_the_type(cluster: Cluster) -> None:
    cluster.register(make_reader(int))
    handle = cluster.submit("reader")
    handle.signal("answer", 5, key="first")
    cluster.deploy(make_reader(str))
    cluster.run(10)
    handle.signal("answer", 5, key="first")
    with pytest.raises(RequestRejectedError):
        handle.signal("answer", 5, key="second")


@pytest.mark.parametrize("name", ["approval", "item-7"])
def test_signal_that_the_body_creates_is_neither_rejected_nor_warned_about(cluster: Cluster, name: str) -> None:
    @quorate.workflow("creator")
    def creator() -> str:
        return quorate.Signal(name, str).get()

    cluster.register(creator)
    handle = creator.submit()
    cluster.run(10)
    assert cluster.signal(handle.id, name, "yes").warnings == ()
    assert handle.result() == "yes"


@pytest.fixture
def application(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Any]:
    sources = {
        "votes_signals": "class Signals:\n    vote = quorate.Signal('vote', str)",
        "votes_helpers": "import votes_signals\ndef ask():\n    return votes_signals.Signals.vote.get()",
        "votes_unrelated": "vote = quorate.Signal('vote', bool)",
        "votes_app": "from votes_helpers import ask\nvote = quorate.Signal('vote', int)\n"
        "@quorate.workflow\ndef poll():\n    return [vote.get(), ask()]",
    }
    for name, source in sources.items():
        (tmp_path / f"{name}.py").write_text(f"import quorate\n{source}\n")
    monkeypatch.syspath_prepend(tmp_path)
    yield [importlib.import_module(name) for name in sources][-1]
    for name in sources:
        del sys.modules[name]


def test_workflow_declares_the_signals_of_exactly_the_modules_that_it_imports(
    cluster: Cluster, application: Any
) -> None:
    cluster.register(application)
    handle = application.poll.options(delay=60).submit()
    with pytest.raises(RequestRejectedError):
        handle.signal("vote", True)
    handle.signal("vote", 1)
    handle.signal("vote", "yes")
    assert handle.result() == [1, "yes"]

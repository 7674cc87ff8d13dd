"""Plugin discovery and validation."""

from importlib.metadata import EntryPoint
from pathlib import Path

import pytest

from quorate.node.system.plugins import STRATEGIES, PluginError, load, load_entry_points


class Method:
    def ask(self, _one: object) -> None:
        """Do nothing. The tests use this as the method of a dummy plugin."""


def good(_request: object, _candidates: object, _weights: object) -> list[str]:
    return []


def another(_request: object, _candidates: object, _weights: object) -> list[str]:
    return []


def too_few(_request: object) -> list[str]:
    return []


def optional(_request: object, *_rest: object, _more: int = 0) -> list[str]:
    return []


NUMBER = 5
METHOD = Method()


def point(name: str, value: str) -> EntryPoint:
    return EntryPoint(name, f"{__name__}:{value}", STRATEGIES.group)


def test_valid_plugins_are_loaded_in_name_order() -> None:
    found = load_entry_points(STRATEGIES, [point("zulu", "good"), point("alpha", "optional")])
    assert list(found.items()) == [("alpha", optional), ("zulu", good)]


def test_identical_entry_points_are_deduplicated() -> None:
    assert load_entry_points(STRATEGIES, [point("mine", "good"), point("mine", "good")]) == {"mine": good}


def test_plugin_without_required_method_is_rejected() -> None:
    kind = STRATEGIES._replace(method="ask", parameters=("one",), description="a policy")
    assert load_entry_points(kind, [point("mine", "METHOD")]) == {"mine": METHOD}
    with pytest.raises(PluginError, match="an object with the method 'ask'"):
        load_entry_points(kind, [point("mine", "NUMBER")])


@pytest.mark.parametrize(
    ("points", "message"),
    [
        ([point("Mine", "good")], "use 1 to 63 lowercase"),
        ([point("spread", "good")], "which is built in"),
        ([point("mine", "good"), point("mine", "another")], "uninstall one of them"),
        ([point("mine", "missing")], "cannot be loaded: AttributeError"),
        ([EntryPoint("mine", "no.such.module:f", STRATEGIES.group)], "cannot be loaded: ModuleNotFoundError"),
        ([point("mine", "NUMBER")], "has type int; a placement strategy must be a function"),
        ([point("mine", "too_few")], "cannot be called with 3 arguments: request, candidates, weights"),
        ([point(f"n{n}", "good") for n in range(101)], "expected at most 100"),
    ],
)
def test_invalid_plugin_is_rejected(points: list[EntryPoint], message: str) -> None:
    with pytest.raises(PluginError, match=message) as raised:
        load_entry_points(STRATEGIES, points)
    assert STRATEGIES.group in str(raised.value)


@pytest.fixture
def installed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Install a fake distribution that registers a placement strategy."""
    (tmp_path / "shop_placement.py").write_text("def nearest(request, candidates, weights):\n    return []\n")
    info = tmp_path / "shop_placement-1.0.dist-info"
    info.mkdir()
    (info / "METADATA").write_text("Metadata-Version: 2.1\nName: shop-placement\nVersion: 1.0\n")
    (info / "entry_points.txt").write_text("[quorate.strategies]\nnearest = shop_placement:nearest\n")
    monkeypatch.syspath_prepend(str(tmp_path))


@pytest.mark.usefixtures("installed")
def test_installed_plugin_is_discovered() -> None:
    assert list(load()[STRATEGIES]) == ["nearest"]

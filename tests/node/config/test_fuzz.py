"""Fuzz the cluster file loader: any input must yield either a configuration or well-formed validation errors."""

from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.node.config import ConfigError, load
from quorate.node.config.source import ConfigProblem

EXAMPLE = (Path(__file__).resolve().parents[3] / "cluster.example.yaml").read_bytes()
FRAGMENTS = [
    b"&a ",
    b"*a",
    b"!!set ",
    b"<<: ",
    b"? ",
    b"[",
    b"{",
    b"}",
    b"- ",
    b": ",
    b"\n",
    b"'",
    b'"',
    b"|",
    b"\t",
    b"\0",
]
FRAGMENTS += [
    b"\xc3",
    b"\xef\xbb\xbf",
    b"null",
    b"0x10",
    b"1_0",
    b"9" * 30,
    b".5",
    b"1e9",
    b"-1",
    b"[::1]:1",
    b"%YAML 9.9\n",
]


@pytest.fixture(scope="module")
def path(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("any") / "cluster.yaml"


def assert_loads_or_reports(path: Path, content: bytes) -> None:
    path.write_bytes(content)
    problems: list[ConfigProblem] = []
    try:
        config = load(path, "a")
    except ConfigError as error:
        problems = error.problems
        config = None
    assert (config is None) == bool(problems)
    for problem in problems:
        assert problem.file == str(path)
        assert problem.message
        assert problem.fix
        assert 0 <= problem.line <= content.count(b"\n") + content.count(b"\r") + 2


@given(content=st.binary(max_size=200))
def test_loader_handles_arbitrary_bytes(path: Path, content: bytes) -> None:
    assert_loads_or_reports(path, content)


@given(pieces=st.lists(st.sampled_from(FRAGMENTS), max_size=30))
def test_loader_handles_arbitrary_yaml_fragments(path: Path, pieces: list[bytes]) -> None:
    assert_loads_or_reports(path, b"".join(pieces))


@given(
    cuts=st.lists(
        st.tuples(st.integers(0, len(EXAMPLE)), st.integers(0, 12), st.sampled_from(FRAGMENTS) | st.binary(max_size=4)),
        min_size=1,
        max_size=4,
    )
)
def test_loader_handles_mutated_example_file(path: Path, cuts: list[tuple[int, int, bytes]]) -> None:
    content = EXAMPLE
    for offset, length, fragment in cuts:
        content = content[:offset] + fragment + content[offset + length :]
    assert_loads_or_reports(path, content)

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.deploy.hosts import Network


@pytest.fixture
def network(tmp_path: Path) -> Iterator[Network]:
    with Network(tmp_path) as network:
        network.create_workstation()
        yield network

"""Tasks in an application with SQLAlchemy 1.4, which `make test-lowest` installs. The tests also pass with 2."""

import importlib
import sys

import pytest
import sqlalchemy
from sqlalchemy.orm import scoped_session, sessionmaker

import quorate
from quorate.testing import Cluster


def test_each_attempt_has_its_own_scoped_session(cluster: Cluster) -> None:
    engine = sqlalchemy.create_engine("sqlite://")
    session = scoped_session(sessionmaker(engine))
    used = []

    @quorate.task("t.query")
    def query() -> int:
        used.append(session())
        return int(session.execute(sqlalchemy.text("SELECT 7")).scalar_one())

    cluster.register(query)
    assert [query.submit().result(), query.submit().result()] == [7, 7]
    assert used[0] is not used[1]
    assert not any(each.in_transaction() for each in used)
    engine.dispose()


def test_transactional_submissions_name_the_version_that_they_need(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sqlalchemy, "__version__", "1.4.54")
    monkeypatch.delitem(sys.modules, "quorate.contrib.sqlalchemy", raising=False)
    with pytest.raises(ImportError, match=r"need SQLAlchemy 2, but 1\.4\.54 is installed"):
        importlib.import_module("quorate.contrib.sqlalchemy")

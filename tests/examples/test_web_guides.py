"""Build the applications of the Flask and FastAPI guides from their pages, and run the tests that the pages show."""

import re

import pytest

from tests.live.processes import ROOT

pytest_plugins = ["pytester"]

FILE = re.compile(r"```python\n# (\S+\.py)\n(.*?)```", re.DOTALL)
FLASK_MODELS = """
from shop import db

class Order(db.Model):
    id = db.Column(db.Integer, primary_key=True)
    is_shipped = db.Column(db.Boolean, default=False)
"""
FLASK_FIXTURE = """
import pytest
from shop import create_app, db
from shop.models import Order

@pytest.fixture
def client(monkeypatch):
    monkeypatch.setenv("FLASK_SQLALCHEMY_DATABASE_URI", "sqlite://")
    app = create_app()
    with app.app_context():
        db.create_all()
    yield app.test_client()
    with app.app_context():
        assert db.session.get(Order, 1).is_shipped
"""
OMITTED = {"flask": {"shop/models.py": FLASK_MODELS, "conftest.py": FLASK_FIXTURE}, "fastapi": {}}
"""The code that each guide expects the application to have already."""


@pytest.mark.parametrize("guide", OMITTED)
def test_application_of_the_guide_passes_its_test(pytester: pytest.Pytester, guide: str) -> None:
    page = (ROOT / f"docs/guide/{guide}.md").read_text("utf-8")
    pytester.mkpydir("shop")
    for name, code in [*FILE.findall(page), *OMITTED[guide].items()]:
        with (pytester.path / name).open("a", encoding="utf-8") as file:
            file.write(code)
    pytester.runpytest_subprocess("-p", "no:asyncio", "-p", "no:schemathesis").assert_outcomes(passed=1)

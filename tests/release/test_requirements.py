"""Quorate shares an environment with the application, so each upper bound needs a documented reason."""

import re

from packaging.requirements import Requirement

from tests.release.environments import PROJECT, ROOT


def test_documentation_explains_every_upper_bound_and_quotes_only_current_ranges() -> None:
    extras = [text for texts in PROJECT["optional-dependencies"].values() for text in texts]
    required = set(map(Requirement, [*PROJECT["dependencies"], *extras]))
    capped = {each for each in required if any(clause.operator not in (">=", "!=") for clause in each.specifier)}
    page = (ROOT / "docs/dependencies.md").read_text("utf-8")
    explained = set(map(Requirement, re.findall(r"`([\w-]+[<>=]=[^`]+)`", page)))
    assert capped <= explained <= required

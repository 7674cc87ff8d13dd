"""Show the compared values when an assertion in a feature or a procedure fails."""

import pytest

pytest.register_assert_rewrite("tests.operations.features", "tests.operations.procedures")

"""One call selects the mode of a suite under pytest and under `unittest`, and has no effect outside their tests."""

import sys

import pytest

from tests.test_doc_snippets import BLOCK, ROOT

pytestmark = pytest.mark.slow

pytest_plugins = ["pytester"]

APPLICATION = """
    import quorate

    sent = []

    @quorate.task("mail.send")
    def send(to: str):
        if not to:
            raise ValueError("no recipient")
        sent.append(to)
"""

HOOKS = """
    import quorate
    from application import sent

    @quorate.attempt_middleware
    def trace(context):
        sent.append("hook")
        yield
"""

SETUP = """
    import quorate.testing
    quorate.testing.set_mode("manual", modules=["hooks"])
"""

CASES = """
    import unittest
    from application import send, sent
    from quorate.testing import override_mode, run_tasks, submitted_tasks

    class Recording(unittest.TestCase):
        @classmethod
        def setUpClass(cls):
            send.options(key="k").submit("class")

        def setUp(self):
            sent.clear()
            send.options(key="k").submit(self._testMethodName)

        def test_first(self):
            assert (len(submitted_tasks()), sent) == (1, [])

        def test_second(self):
            run_tasks()
            assert sent == ["hook", "test_second"]

        @override_mode("inline")
        def test_overridden(self):
            assert sent == ["hook", "test_overridden"]

    @override_mode("inline")
    class Running(unittest.IsolatedAsyncioTestCase):
        async def test_async(self):
            await send.asubmit("async")
            assert sent[-1] == "async"

        def test_unnoticed_failure(self):
            send.submit("")
"""

FUNCTIONS = """
    import pytest
    from application import send
    from quorate.testing import override_mode, submitted_tasks

    @pytest.fixture(scope="module")
    def shared():
        send.submit("shared")

    @pytest.fixture
    def own():
        send.submit("own")

    @pytest.mark.parametrize("number", range(2))
    def test_only_own_fixtures_count(shared, own, number):
        assert [task.args for task in submitted_tasks()] == [{"to": "own"}]

    @override_mode("inline")
    def test_failure_explains_an_assertion():
        send.submit("")
        assert False
"""


FROZEN = """
    from datetime import UTC, date, datetime, timedelta

    from freezegun import freeze_time

    import quorate

    @freeze_time("2031-05-01")
    def test_frozen_time_is_the_start_of_virtual_time():
        @quorate.task("clock")
        def clock(at: datetime, day: date, untyped) -> tuple[datetime, date, datetime, datetime]:
            return at, day, untyped, quorate.current().now()

        now = datetime.now(UTC)
        due = now + timedelta(hours=1)
        *arguments, virtual = clock.options(not_before=due).submit(now, now.date(), now).result()
        assert arguments == [now, now.date(), now]
        assert virtual.replace(microsecond=0) == due
"""


@pytest.fixture
def suite(pytester: pytest.Pytester) -> pytest.Pytester:
    pytester.makeini("[pytest]\nfilterwarnings = error\naddopts = -p no:cacheprovider -p no:asyncio -p no:schemathesis")
    pytester.makepyfile(application=APPLICATION, hooks=HOOKS, **{"suite/__init__": SETUP, "suite/test_cases": CASES})
    return pytester


@pytest.mark.parametrize("options", [(), ("-n", "2")], ids=["serial", "xdist"])
def test_pytest_gives_each_test_its_own_tasks(suite: pytest.Pytester, options: tuple[str, ...]) -> None:
    suite.makepyfile(**{"suite/test_functions": FUNCTIONS, "suite/test_0_frozen": FROZEN})
    result = suite.runpytest_subprocess(*options)
    result.assert_outcomes(passed=7, failed=2)
    result.stdout.fnmatch_lines(["E *AssertionError: 1 task has failed unnoticed*", "E *ValueError: no recipient"])
    result.stdout.fnmatch_lines(["E *assert False", "E *1 task has failed unnoticed*"])


@pytest.mark.fast
def test_unittest_gives_each_test_its_own_tasks(suite: pytest.Pytester) -> None:
    result = suite.run(sys.executable, "-m", "unittest")
    result.stderr.fnmatch_lines(
        ["FAIL: test_unnoticed_failure *", "ValueError: no recipient", "Ran 5 tests*", "FAILED (failures=1)"]
    )


def test_mode_has_no_effect_outside_tests_and_loads_no_simulator_for_idle_tests(suite: pytest.Pytester) -> None:
    program = """
        import sys, unittest, suite
        from quorate.client.default import find_client

        assert unittest.FunctionTestCase(lambda: None).run().wasSuccessful()
        assert not find_client()[0]._runner.is_simulated
        assert "quorate.netsim" not in sys.modules
    """
    assert suite.runpython(suite.makepyfile(program=program)).ret == 0


def test_examples_of_the_guide_pass(pytester: pytest.Pytester) -> None:
    setup, *examples, _hooks = BLOCK.findall((ROOT / "docs/guide/testing.md").read_text("utf-8"))
    pytester.makeconftest(setup)
    pytester.makepyfile("\n".join(examples))
    pytester.runpytest_subprocess("-p", "no:asyncio", "-p", "no:schemathesis").assert_outcomes(passed=3)

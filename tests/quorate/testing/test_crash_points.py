"""Tests for `crash_everywhere`, run against sample user test suites."""

import re

import pytest

pytest_plugins = ["pytester"]
pytestmark = pytest.mark.slow

CHARGES = """
    import pytest, quorate

    runs = []

    @pytest.fixture(scope="module")
    def shared():
        yield []
        runs.append("module torn down")

    @pytest.fixture
    def charges(shared, tmp_path):
        shared.append(tmp_path)
        runs.append(len(set(shared)))
        return []

    @pytest.mark.quorate(crash_everywhere=True, peers={peers})
    def test_charges_once(cluster, charges):
        def pay(key):
            if key is None or key not in charges:
                charges.append(key)

        @quorate.task("shop.charge")
        def charge():
            quorate.current().checkpoint("started")
            cluster.call_external(pay, {key})

        cluster.register(charge)
        handle = charge.submit()
        cluster.run(0.3)
        assert handle.state == "succeeded"
        assert len(charges) == 1
"""
COUNTS_RUNS = """
    def test_next_module():
        from test_shop import runs
        assert runs == [*range(1, {runs} + 1), "module torn down"]
"""


def run_pytest(pytester: pytest.Pytester, *args: str) -> pytest.RunResult:
    pytester.makeini("[pytest]\nfilterwarnings = error\naddopts = --strict-markers -p no:cacheprovider")
    return pytester.runpytest_subprocess("-p", "no:asyncio", "-p", "no:schemathesis", *args)


@pytest.mark.parametrize("peers", [1, 3])
def test_idempotent_task_passes_with_fresh_fixtures_at_each_point(pytester: pytest.Pytester, peers: int) -> None:
    # The checkpoint, the effect and the outcome have two crash points each.
    pytester.makepyfile(
        test_shop=CHARGES.format(key="quorate.current().task", peers=peers), test_z=COUNTS_RUNS.format(runs=7)
    )
    result = run_pytest(pytester)
    result.assert_outcomes(passed=2)
    result.stdout.no_fnmatch_line("No crash was tried*")


def test_passing_test_names_the_steps_that_bypass_the_fixture(pytester: pytest.Pytester) -> None:
    pytester.makepyfile(
        test_shop="""
        import pytest, quorate

        @pytest.mark.quorate(crash_everywhere=True, peers=1, seeds=2)
        def test_order(cluster):
            sent = set()
            total = quorate.step("shop.total")(lambda: 3 * 333)
            charge = quorate.step("shop.charge")(lambda: cluster.effect("charge"))
            notify = quorate.step("shop.notify")(lambda: sent.add("mail") or sent.add("text"))
            cluster.register(quorate.workflow("shop.fulfil")(lambda: [total(), charge(), notify()]))
            cluster.run("shop.fulfil")
        """
    )
    result = run_pytest(pytester, "-q")
    result.assert_outcomes(passed=2)
    named = "  step shop.notify of workflow shop.fulfil (test_shop.py::test_order)"
    result.stdout.fnmatch_lines(["No crash was tried*", named, "*cluster.call_external*"], consecutive=True)


def test_failure_names_the_crash_point_and_reruns_only_that_point(pytester: pytest.Pytester) -> None:
    pytester.makepyfile(test_shop=CHARGES.format(key=None, peers=3), test_z=COUNTS_RUNS.format(runs=1))
    result = run_pytest(pytester, "test_shop.py")
    result.assert_outcomes(failed=1)
    named = "E *Crash point 4: peer ? crashed after the effect *pay at test_shop.py:25, in task shop.charge."
    call = "* pay(None) at test_shop.py:25 returns None (by shop.charge *)"
    result.stdout.fnmatch_lines(
        [named, call, "* crash point 4: *", call, "To reproduce:  pytest * --quorate-seed 0 --quorate-crash-point 4"]
    )
    again = run_pytest(pytester, "--quorate-crash-point", "4")
    again.assert_outcomes(failed=1, passed=1)
    assert re.findall(r"digest \w+", again.stdout.str()) == re.findall(r"digest \w+", result.stdout.str())


def test_expected_failure_counts_the_runs_with_a_crash(pytester: pytest.Pytester) -> None:
    marked = "@pytest.mark.xfail(strict=True)\n    @pytest.mark.quorate"
    pytester.makepyfile(CHARGES.format(key=None, peers=3).replace("@pytest.mark.quorate", marked))
    run_pytest(pytester).assert_outcomes(xfailed=1)


def test_test_that_does_not_repeat_its_first_run_is_reported(pytester: pytest.Pytester) -> None:
    pytester.makepyfile(
        """
        import pytest

        pending = ["builtin.noop"]

        @pytest.mark.quorate(crash_everywhere=True)
        def test_uses_global_state(cluster):
            while pending:
                cluster.run(pending.pop())
        """
    )
    run_pytest(pytester).stdout.fnmatch_lines(["E *crash point 1 was not reached*"])


def test_failure_at_a_journal_write_names_the_step_and_the_wait(pytester: pytest.Pytester) -> None:
    pytester.makepyfile(
        test_shop="""
        import pytest, quorate

        @pytest.mark.quorate(crash_everywhere=True)
        def test_charges_once(cluster):
            charges = []

            @quorate.step("shop.charge")
            def charge():
                charges.append(999)

            @quorate.workflow("shop.fulfil")
            def fulfil():
                charge()
                quorate.Signal("approval", bool).get()

            cluster.register(fulfil)
            fulfil.submit()
            cluster.run(1)
            assert charges == [999]
        """
    )
    write = "journal write [[]start of step shop.charge at test_shop.py:13; end of step shop.charge *[]]"
    run_pytest(pytester).stdout.fnmatch_lines(
        [
            f"E *Crash point 1: peer ? crashed before the commit of the {write} of workflow shop.fulfil.",
            "E *Workflow shop.fulfil (*) waits for signal approval.",
        ]
    )

"""Tests for the pytest plugin, run against sample user test suites."""

import pytest

pytest_plugins = ["pytester"]

PASSES = """
    import quorate, random

    @quorate.task("t.draw")
    def draw():
        return random.random()

    drawn = {}

    def test_draws(cluster):
        cluster.register(draw)
        drawn[cluster.seed] = cluster.submit(draw).result()

    def test_without_a_cluster():
        assert len(set(drawn.values())) == len(drawn)
"""

FAILS = """
    import quorate

    @quorate.task("t.charge")
    def charge(order):
        cluster_of_the_test.effect("charged", order=order)

    def test_charges(cluster):
        global cluster_of_the_test
        cluster_of_the_test = cluster
        cluster.register(charge)
        cluster.options(key="o-1").submit(charge, order="o-1").result()
        assert cluster.seed != 3
"""


@pytest.fixture
def suite(pytester: pytest.Pytester) -> pytest.Pytester:
    """Provide an isolated test suite that loads the plugin through its entry point."""
    pytester.makeini("[pytest]\nfilterwarnings = error\naddopts = --strict-markers -p no:cacheprovider")
    return pytester


def run_pytest(suite: pytest.Pytester, *args: str) -> pytest.RunResult:
    return suite.runpytest_subprocess("-p", "no:asyncio", *args)


@pytest.mark.slow
def test_seeds_option_runs_test_once_per_seed(suite: pytest.Pytester) -> None:
    suite.makepyfile(PASSES)
    run_pytest(suite).assert_outcomes(passed=2)
    result = run_pytest(suite, "-v", "--quorate-seeds", "5")
    result.assert_outcomes(passed=6)
    result.stdout.fnmatch_lines(["*test_draws[[]seed=0[]] PASSED*", "*test_draws[[]seed=4[]] PASSED*"])


@pytest.mark.slow
def test_failure_report_has_transcript_and_rerun_command(suite: pytest.Pytester) -> None:
    path = suite.makepyfile(FAILS)
    result = run_pytest(suite, "--quorate-seeds", "5")
    result.assert_outcomes(passed=4, failed=1)
    result.stdout.fnmatch_lines(
        [
            "*simulated cluster, seed 3*",
            "*t.charge o-1 is accepted",
            "*charged order='o-1' (by t.charge o-1 on ?, fence 1)",
            f"To reproduce:  pytest '{path.name}::test_charges[[]seed=3[]]' --quorate-seed 3",
        ]
    )
    again = run_pytest(suite, f"{path.name}::test_charges[seed=3]", "--quorate-seed", "3")
    again.assert_outcomes(failed=1)
    transcript = [line for line in result.outlines if " (by t.charge " in line or "digest" in line]
    assert transcript
    assert transcript == [line for line in again.outlines if " (by t.charge " in line or "digest" in line]


@pytest.mark.slow
def test_command_line_options_override_peers_and_seeds_set_by_pytest_marker(suite: pytest.Pytester) -> None:
    suite.makepyfile(
        """
        import pytest

        @pytest.mark.quorate(peers=5, seeds=3)
        def test_five(cluster):
            assert len(cluster.peers) == 5
        """
    )
    run_pytest(suite).assert_outcomes(passed=3)
    run_pytest(suite, "--quorate-seeds", "2").assert_outcomes(passed=2)
    run_pytest(suite, "--quorate-seed", "77").assert_outcomes(passed=1)


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("mark", "message"),
    [
        ("peer=5", "takes check, crash_everywhere, peers, seeds, start; got peer"),
        ("peers=0", "expected 1 to 9"),
        ("check=1", "True or False"),
    ],
)
def test_invalid_marker_is_rejected(suite: pytest.Pytester, mark: str, message: str) -> None:
    suite.makepyfile(f"import pytest\n@pytest.mark.quorate({mark})\ndef test_it(cluster): cluster.run(0)")
    result = run_pytest(suite)
    assert result.ret != 0
    assert message in result.stdout.str() + result.stderr.str()


@pytest.mark.slow
def test_invalid_seed_options_are_rejected(suite: pytest.Pytester) -> None:
    suite.makepyfile(PASSES)
    for option, value, message in (
        ("--quorate-seeds", "0", "got '0', expected a number of seeds from 1 to 1,000,000"),
        ("--quorate-seed", "-1", "got '-1', expected a non-negative integer"),
        ("--quorate-seed", "ten", "got 'ten', expected a non-negative integer"),
    ):
        result = run_pytest(suite, f"{option}={value}")
        assert result.ret == pytest.ExitCode.USAGE_ERROR
        assert message in result.stderr.str()


@pytest.mark.slow
def test_rerunning_failed_test_by_pytest_node_id_uses_the_same_seed(suite: pytest.Pytester) -> None:
    """A pytest node ID can select one seed of one test. Other tests in that pytest run must keep their own seeds."""
    path = suite.makepyfile(FAILS)
    other = suite.makepyfile(test_other=PASSES)
    result = run_pytest(suite, "-v", f"{path.name}::test_charges[seed=3]", other.name)
    result.assert_outcomes(failed=1, passed=2)
    result.stdout.fnmatch_lines(["*test_charges[[]seed=3[]] FAILED*", "*test_draws[[]seed=0[]] PASSED*"])


@pytest.mark.slow
def test_guarantees_are_checked_unless_marker_disables_them(suite: pytest.Pytester) -> None:
    """If the simulated cluster violates a guarantee, pytest must report a test failure instead of a teardown error."""
    suite.makepyfile(
        """
        import pytest
        from quorate.netsim.scenario.violation import Violation

        def broken(*args):
            raise Violation("planted", "on purpose")

        def test_checked(cluster):
            cluster.run(1)
            cluster._guarantees.check = broken

        @pytest.mark.quorate(check=False)
        def test_not_checked(cluster):
            cluster.run(1)
            cluster._guarantees.check = broken
        """
    )
    result = run_pytest(suite)
    result.assert_outcomes(passed=1, failed=1)
    result.stdout.fnmatch_lines(["*Violation: planted: on purpose", "*To reproduce:*test_checked*"])


WAITS = """
    import pytest, quorate

    @quorate.task("t.charge")
    def charge():
        here.effect("charged")

    def charged(cluster):
        global here
        here = cluster
        cluster.register(charge)
        cluster.submit(charge).result()

    def test_misspelt(cluster):
        cluster.when("chraged", print)
        charged(cluster)

    def test_of_another_name(cluster):
        cluster.when("refunded", print)
        charged(cluster)

    def test_met(cluster):
        cluster.when("charged", print)
        charged(cluster)
        cluster.when("charged", print)

    def test_that_fails_itself(cluster):
        cluster.when("refunded", print)
        assert cluster.seed

    @pytest.mark.quorate(check=False)
    def test_that_is_not_checked(cluster):
        cluster.when("chraged", print)
        charged(cluster)
"""


@pytest.mark.slow
def test_unused_fault_trigger_is_an_error_if_its_name_looks_misspelled_and_otherwise_a_warning(
    suite: pytest.Pytester,
) -> None:
    """`cluster.when` registers a callback, typically one that injects a fault, to run when a named side effect occurs.

    The plugin must report a callback that never ran, or a test could pass without ever injecting its fault.
    """
    suite.makeini("[pytest]\naddopts = --strict-markers -p no:cacheprovider")
    suite.makepyfile(WAITS)
    result = run_pytest(suite)
    result.assert_outcomes(passed=2, failed=3, warnings=1)
    result.stdout.fnmatch_lines(
        [
            "*UnknownEffectError: cluster.when('chraged', ...): the effect never occurred; did you mean 'charged'?",
            "*The effect 'refunded' passed to cluster.when never occurred.",
            "*MissingEffectWarning: cluster.when('refunded', ...): *never occurred; recorded effects: 'charged'",
        ]
    )


def test_closing_cluster_outside_pytest_raises_if_fault_trigger_name_is_misspelled() -> None:
    from quorate.testing import Cluster, UnknownEffectError

    def misspell() -> None:
        with Cluster(seed=1) as cluster:
            cluster.when("chraged", print)
            cluster.effect("charged")

    with pytest.raises(UnknownEffectError, match="did you mean 'charged'"):
        misspell()


def test_plugin_does_not_import_simulator_until_needed(suite: pytest.Pytester) -> None:
    suite.makepyfile(
        """
        import sys

        def test_nothing():
            engine = ("quorate.node", "quorate.consensus", "quorate.netsim", "quorate.testing.cluster")
            assert not [name for name in sys.modules if name.startswith(engine)]
        """
    )
    run_pytest(suite).assert_outcomes(passed=1)


@pytest.mark.slow
def test_importing_plugin_without_pytest_suggests_installing_it() -> None:
    import subprocess
    import sys

    program = (
        "import sys; sys.modules['pytest'] = None\n"
        "import quorate.testing\n"
        "quorate.testing.Cluster\n"
        "try: import quorate.testing.plugin\n"
        "except ModuleNotFoundError as error: print(error)"
    )
    result = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert "pip install pytest" in result.stdout

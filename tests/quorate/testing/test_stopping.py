"""The fixture stops handlers as a real peer does."""

import itertools

import quorate
from quorate.testing import Cluster


def test_handler_is_interrupted_and_its_retry_does_not_overlap_it(cluster: Cluster) -> None:
    steps: list[str] = []

    @quorate.task("stopping.poll", timeout=0.1, retry=quorate.Retry(max=1, schedule=[0]))
    def poll() -> None:
        context = quorate.current()
        try:
            while True:
                context.get("key")
                steps.append(f"attempt {context.attempt}")
        except quorate.Interrupted:
            steps.append("interrupted")
            raise

    cluster.register(poll)
    error = cluster.submit(poll).exception()
    assert isinstance(error, quorate.TaskFailedError)
    assert "in poll" in error.traceback
    cluster.run_until(lambda: steps.count("interrupted") == 2)
    assert [step for step, _ in itertools.groupby(steps)] == ["attempt 1", "interrupted", "attempt 2", "interrupted"]

"""A checkpoint never lets an attempt resume behind work that a failure has discarded."""

import pytest

import quorate
from quorate.testing import Cluster


@pytest.mark.parametrize("effect", ["task", "put", "delete", "arrival"])
def test_checkpoint_after_staged_work_is_rejected(cluster: Cluster, effect: str) -> None:
    @quorate.task("mail")
    def mail() -> None: ...

    @quorate.task("campaign")
    def campaign() -> None:
        context = quorate.current()
        context.checkpoint("before")
        if effect == "task":
            mail.submit()
        elif effect == "put":
            context.put("sent", 1)
        elif effect == "delete":
            context.delete("sent")
        else:
            context.arrive("sent", 1)
        context.checkpoint("after")

    cluster.register(mail, campaign)
    handle = campaign.submit()
    assert "cannot save a checkpoint after staging" in str(handle.exception())
    assert [each.state for each in cluster.checkpoints.list(handle.id)] == ["before"]


def test_work_that_is_staged_after_the_last_checkpoint_is_complete_after_a_retry(cluster: Cluster) -> None:
    sent = []

    @quorate.task("mail")
    def mail(number: int) -> None:
        sent.append(number)

    @quorate.task("campaign")
    def campaign() -> None:
        context = quorate.current()
        context.event("started")
        chosen = context.restored or []
        for number in range(len(chosen), 4):
            if number == 2 and context.attempt == 1:
                raise ConnectionError
            chosen.append(number)
            context.checkpoint(chosen)
        for number in chosen:
            mail.submit(number)
        context.checkpoint("done", final=True)

    cluster.register(mail, campaign)
    handle = campaign.submit()
    assert isinstance(handle.exception(), ConnectionError)
    handle.retry()
    cluster.run(10)
    assert sorted(sent) == [0, 1, 2, 3]

"""Defaults are applied to unset task options at submission."""

from typing import Any

import msgspec
import pytest

from quorate.api.tasks import TaskRequest
from quorate.node.admission.defaults import TaskDefaults
from quorate.node.admission.tasks import SubmissionContext, build_task
from quorate.node.security.authorization import identify_task
from quorate.scheduling.model.declaration import ClusterDefaults, Declaration
from quorate.scheduling.model.task import Retry, TaskId

TASK_RETRY, HANDLER_RETRY, NAMESPACE_RETRY, CLUSTER_RETRY = ({"max": n, "on": f"E{n}:{n}"} for n in (1, 2, 3, 4))
RULES = [Retry(max=n, on=(f"E{n}:{n}",)) for n in (2, 3, 4)]


def task_request(**fields: Any) -> TaskRequest:
    return msgspec.convert({"handler": "h", "namespace": "shop", **fields}, TaskRequest)


@pytest.mark.parametrize(
    ("own", "handler", "namespace", "cluster", "expected"),
    [
        (TASK_RETRY, HANDLER_RETRY, NAMESPACE_RETRY, CLUSTER_RETRY, 1),
        (None, HANDLER_RETRY, NAMESPACE_RETRY, CLUSTER_RETRY, 2),
        (None, None, NAMESPACE_RETRY, CLUSTER_RETRY, 3),
        (None, None, None, CLUSTER_RETRY, 4),
        (None, None, None, None, None),
    ],
)
def test_retry_policy_precedence_is_task_then_handler_then_namespace_then_cluster(
    own: Any, handler: Any, namespace: Any, cluster: Any, expected: int | None
) -> None:
    handler_retry, namespace_retry, cluster_retry = (
        rule if level else None for rule, level in zip(RULES, (handler, namespace, cluster), strict=True)
    )
    defaults = TaskDefaults(
        declaration={"h": Declaration("h", retry=handler_retry)}.get,
        namespace_retry={"shop": namespace_retry}.get,
        cluster=ClusterDefaults(retry=cluster_retry),
    )
    context = SubmissionContext(identify_task({}, "", "shop"), "", 1_000, defaults)
    rule = build_task(task_request(**({"retry": own} if own else {})), TaskId("t"), "", context, {}).retry
    assert (None if rule is None else (rule.max, rule.on)) == (expected and (expected, (f"E{expected}:{expected}",)))

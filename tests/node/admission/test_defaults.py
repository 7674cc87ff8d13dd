"""What a task leaves open, filled in where it is taken in."""

from typing import Any

import msgspec
import pytest

from quorate.node.admission.defaults import TaskDefaults, apply_defaults
from quorate.node.wire.model import TaskRequest
from quorate.scheduling.model.declaration import Declaration
from quorate.scheduling.model.task import Retry

OWN, OF_HANDLER, OF_NAMESPACE, OF_CLUSTER = ({"max": n, "on": f"E{n}:{n}"} for n in (1, 2, 3, 4))
RULES = [Retry(max=n, on=(f"E{n}:{n}",)) for n in (2, 3, 4)]


def task_request(**more: Any) -> TaskRequest:
    return msgspec.convert({"handler": "h", "namespace": "shop", **more}, TaskRequest)


@pytest.mark.parametrize(
    ("own", "handler", "namespace", "cluster", "expected"),
    [
        (OWN, OF_HANDLER, OF_NAMESPACE, OF_CLUSTER, 1),
        (None, OF_HANDLER, OF_NAMESPACE, OF_CLUSTER, 2),
        (None, None, OF_NAMESPACE, OF_CLUSTER, 3),
        (None, None, None, OF_CLUSTER, 4),
        (None, None, None, None, None),
    ],
)
def test_which_errors_are_retried_is_said_by_the_task_its_handler_its_namespace_or_the_cluster_in_this_order(
    own: Any, handler: Any, namespace: Any, cluster: Any, expected: int | None
) -> None:
    of_handler, of_namespace, of_cluster = (
        rule if level else None for rule, level in zip(RULES, (handler, namespace, cluster), strict=True)
    )
    defaults = TaskDefaults(
        declaration={"h": Declaration("h", retry=of_handler)}.get,
        namespace_retry={"shop": of_namespace}.get,
        retry=of_cluster,
    )
    rule = apply_defaults(task_request(**({"retry": own} if own else {})), defaults, 300_000).retry
    assert (None if rule is None else (rule.max, rule.on)) == (expected and (expected, (f"E{expected}:{expected}",)))

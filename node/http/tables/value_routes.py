"""The calls about kept values."""

from typing import Final

from quorate.node.http.resources import kv
from quorate.node.http.route import TIMEOUT, Route

VALUE_ROUTES: Final[tuple[Route, ...]] = (
    Route(
        "GET",
        "/v1/values",
        "values",
        "Kept values, in the order of their keys",
        kv.list_values,
        (),
        kv.KeyValueListInfo,
        query=("namespace", "prefix", "limit", "cursor", "consistency"),
        headers=TIMEOUT,
        bounded=True,
    ),
    Route(
        "GET",
        "/v1/values/{key}",
        "value",
        "A kept value; its version is its entity tag",
        kv.get_value,
        (),
        kv.KeyValueHistoryInfo,
        query=("namespace", "older", "consistency"),
        headers=TIMEOUT,
        bounded=True,
    ),
    Route(
        "PUT",
        "/v1/values/{key}",
        "value_put",
        "Keep a value; the body is the value, as JSON",
        kv.put_value,
        (),
        kv.KeyVersionInfo,
        query=("namespace", *kv.PUT_PARAMETERS),
        headers=("If-Match", "If-None-Match", "Idempotency-Key", *TIMEOUT),
        needs="submit",
        bounded=True,
    ),
    Route(
        "POST",
        "/v1/values/{key}/count",
        "value_count",
        "Count: so much more is kept there",
        kv.increment,
        (kv.IncrementRequest,),
        kv.CounterInfo,
        query=("namespace",),
        headers=("Idempotency-Key", *TIMEOUT),
        body_required=True,
        needs="submit",
        bounded=True,
    ),
    Route(
        "DELETE",
        "/v1/values/{key}",
        "value_delete",
        "Keep nothing there any more",
        kv.delete_value,
        status=204,
        query=("namespace",),
        headers=("If-Match", "If-None-Match", "Idempotency-Key", *TIMEOUT),
        needs="submit",
        bounded=True,
    ),
)

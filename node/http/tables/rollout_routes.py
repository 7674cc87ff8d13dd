"""The calls about rollouts."""

from typing import Final

from quorate.node.http.resources import rollouts
from quorate.node.http.route import CONSISTENCY, TIMEOUT, Route
from quorate.node.wire.rollout_model import RolloutDecisionRequest, RolloutInfo, RolloutListInfo, RolloutRequest

ROLLOUT_ROUTES: Final[tuple[Route, ...]] = (
    Route(
        "GET",
        "/v1/rollouts",
        "rollouts",
        "Rollouts, and how the old and the new compare",
        rollouts.list_rollouts,
        (),
        RolloutListInfo,
        query=CONSISTENCY,
        headers=TIMEOUT,
    ),
    Route(
        "GET",
        "/v1/rollouts/{name}",
        "rollout",
        "A rollout, and how the old and the new compare",
        rollouts.get_rollout,
        (),
        RolloutInfo,
        query=CONSISTENCY,
        headers=TIMEOUT,
    ),
    Route(
        "PUT",
        "/v1/rollouts/{name}",
        "rollout_set",
        "Give a version, strategy, policy or flag to a share of the tasks, or to another share",
        rollouts.put_rollout,
        (RolloutRequest,),
        RolloutInfo,
        headers=TIMEOUT,
        body_required=True,
    ),
    Route(
        "POST",
        "/v1/rollouts/{name}/promote",
        "rollout_promote",
        "Give the new to everybody",
        rollouts.promote,
        (RolloutDecisionRequest,),
        RolloutInfo,
        headers=TIMEOUT,
    ),
    Route(
        "POST",
        "/v1/rollouts/{name}/rollback",
        "rollout_rollback",
        "Give the old to everybody, at once",
        rollouts.roll_back,
        (RolloutDecisionRequest,),
        RolloutInfo,
        headers=TIMEOUT,
    ),
    Route(
        "DELETE",
        "/v1/rollouts/{name}",
        "rollout_delete",
        "Forget a rollout: from then on each peer goes by what it has",
        rollouts.delete_rollout,
        status=204,
        headers=TIMEOUT,
    ),
)

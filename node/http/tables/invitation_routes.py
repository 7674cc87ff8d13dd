"""The calls about peers that join with an invitation."""

from typing import Final

from quorate.node.http.cluster import join_tokens
from quorate.node.http.route import CONSISTENCY, TIMEOUT, Route

INVITATION_ROUTES: Final[tuple[Route, ...]] = (
    Route(
        "POST",
        "/v1/cluster/invitations",
        "invite",
        "A token with which a new peer may join",
        join_tokens.create_join_token,
        (join_tokens.JoinTokenRequest,),
        join_tokens.NewJoinTokenInfo,
        201,
        headers=TIMEOUT,
        needs="admin",
    ),
    Route(
        "GET",
        "/v1/cluster/invitations",
        "invitations",
        "Invitations, and who has come with them",
        join_tokens.list_join_tokens,
        (),
        join_tokens.JoinTokenListInfo,
        query=CONSISTENCY,
        headers=TIMEOUT,
    ),
    Route(
        "DELETE",
        "/v1/cluster/invitations/{id}",
        "invitation_revoke",
        "Nobody joins with it any more",
        join_tokens.revoke_join_token,
        status=204,
        headers=TIMEOUT,
        needs="admin",
    ),
    Route(
        "GET",
        "/v1/cluster/authorities",
        "authorities",
        "The certificate authorities of the cluster, in PEM",
        join_tokens.get_authorities,
        kind="application/x-pem-file",
        open_to_strangers=True,
    ),
    Route(
        "POST",
        "/v1/cluster/join",
        "join",
        "Join the cluster with an invitation: an id, a cluster file and a certificate",
        join_tokens.join,
        (join_tokens.JoinRequest,),
        join_tokens.JoinInfo,
        headers=TIMEOUT,
        body_required=True,
        open_to_strangers=True,
    ),
)

"""Which part of a peer takes which message."""

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, get_args

from quorate.consensus.protocol.messages import (
    AssignmentReply,
    AssignmentRequest,
    AssignTask,
    ConfChangeReply,
    ConfChangeRequest,
    Forward,
    ForwardRejected,
    HashVerdict,
    HistoryReply,
    HistoryRequest,
    IslandHeartbeat,
    IslandResult,
    IslandResultAck,
    RaftMessage,
    StatusReport,
    StatusReportReply,
    TransferLeader,
    TransferLeaderReply,
)
from quorate.consensus.protocol.ports import PeerId

if TYPE_CHECKING:
    from quorate.consensus.peer import Peer

Taker = Callable[[PeerId, Any], object]


def takers(peer: "Peer") -> Mapping[type, Taker]:
    """By the type of the message: looked up, instead of compared with one after the other."""
    leading, transfers = peer.leading, peer.transfers
    return dict.fromkeys(get_args(RaftMessage), peer.raft.receive) | {
        Forward: leading.on_forward,
        ForwardRejected: lambda _, message: peer.proposer.on_rejected(message.numbers, message.reason, peer.now()),
        HistoryRequest: peer.backfill.on_request,
        HistoryReply: peer.backfill.on_reply,
        StatusReport: leading.on_status_report,
        StatusReportReply: lambda _, message: leading.on_status_reply(message),
        TransferLeader: transfers.on_request,
        TransferLeaderReply: transfers.on_reply,
        ConfChangeRequest: peer.membership.on_request,
        ConfChangeReply: lambda _, message: peer.membership.on_reply(message),
        HashVerdict: lambda _, message: peer.divergence.on_verdict(message),
        IslandHeartbeat: peer.island.exchange.on_heartbeat,
        AssignmentRequest: peer.island.exchange.on_assignment_request,
        AssignmentReply: peer.island.exchange.on_assignment_reply,
        AssignTask: peer.island.exchange.on_assign,
        IslandResult: peer.island.exchange.on_result,
        IslandResultAck: peer.island.exchange.on_result_ack,
    }

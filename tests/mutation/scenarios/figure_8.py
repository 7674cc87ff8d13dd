"""Figure 8 of the Raft paper: an entry from an earlier term is not committed just because a majority stores it."""

from msgspec.structs import replace

from quorate.consensus.protocol.messages import AppendEntries, Message
from tests.mutation.scenarios.harness import ScenarioCluster, require
from tests.mutation.scenarios.interceptor import MessageInterceptor, pass_through, without_entries


def old_term_entry_on_majority() -> None:
    """Replicate an entry from an earlier term to three of five peers, then elect a peer that overwrites it.

    No peer may have considered the entry committed.
    """
    cluster = ScenarioCluster(94, peers=5)
    interceptor = MessageInterceptor(cluster.world)
    first = cluster.leader()
    second, third, *rest = cluster.others(first)
    interceptor.rule = lambda _source, target, message: message if target == second else without_entries(message)
    cluster.abandon(cluster.write_without_waiting(first, 1))
    cluster.run(0.05)
    entry = cluster.peer(second).raft.last_index
    require(cluster.peer(third).raft.last_index < entry, "directed", "the entry is on more than two disks")

    interceptor.rule = lambda _source, _target, message: without_entries(message)
    for peer in (first, second):
        cluster.world.kill(peer)
    rival = cluster.leader()
    cluster.run(0.05)
    require(
        cluster.peer(rival).raft.last_index >= entry,
        "directed",
        "the rival leader has no conflicting entry at that index",
    )
    cluster.world.kill(rival)

    holder, bystander = [peer for peer in (third, *rest) if peer != rival]
    interceptor.rule = lambda _source, target, message: (
        without_entries(message) if target == bystander else _without_current_term_entries(message)
    )
    for peer in (first, second):
        cluster.world.start(peer)
    cluster.run_until(lambda: cluster.peer(holder).raft.last_index == entry, 20.0, "the entry is on three disks")
    cluster.run(0.5)
    committed = [peer for peer in (first, second, holder) if cluster.peer(peer).raft.commit_index >= entry]
    for peer in (first, second):
        cluster.world.kill(peer)

    interceptor.rule = pass_through
    cluster.world.start(rival)
    cluster.run_until(lambda: cluster.peer(rival).raft.role == "leader", 20.0, "the rival leads again")
    require(not committed, "commit_safety", f"{committed} committed entry {entry}, which was later overwritten")
    cluster.finish()


def _without_current_term_entries(message: Message) -> Message:
    if not isinstance(message, AppendEntries):
        return message
    return replace(message, entries=[entry for entry in message.entries if entry[2] < message.term])

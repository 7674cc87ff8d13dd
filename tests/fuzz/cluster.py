"""A simulated cluster in which one peer receives forged frames from a member."""

import functools
from typing import Any, get_args

import msgspec

from quorate.consensus.fsm.codec import read_command, read_entry
from quorate.consensus.fsm.snapshot import StateChunk
from quorate.consensus.peer import Peer
from quorate.consensus.protocol import codec, messages
from quorate.consensus.protocol.commands import (
    CloseSession,
    Command,
    Done,
    LogEntry,
    Op,
    OpenSession,
    Submit,
    UpdateSession,
)
from quorate.consensus.protocol.members import Members
from quorate.consensus.protocol.messages import Hello, Message, PreVoteReply
from quorate.consensus.protocol.revocations import Revocation
from quorate.consensus.raft.core.log import CONFIG, REGULAR
from quorate.consensus.storage.snapshot import SnapshotHeader, SnapshotWriter
from quorate.netsim.scenario.scenario import Conditions
from quorate.netsim.world.world import World
from quorate.node.transport.frames import WireError
from quorate.node.transport.handshake import MAGIC, HandshakeReader, encode_hello
from quorate.scheduling.model.task import Task
from tests.consensus.fsm.fuzzer import generate_log
from tests.fuzz.fields import Derived, Hints, Nested, describe, encode, example, tree_of
from tests.netsim.cluster import ended_everywhere, leader_id, others, running, start_peers, submit, wait_for_reply

ROLES = ("leader", "follower", "candidate", "island", "new")
"""The situations of the receiving peer. A `new` peer has an empty disk and has not joined the cluster yet."""
MESSAGES: tuple[type, ...] = (Hello, *get_args(Message))
COMMANDS: tuple[type, ...] = get_args(Command)
MAX_STEPS_PER_S = 5_000
"""An idle cluster takes about 100 steps per second. Far more means that a peer never waits."""


class ForgedCluster:
    """Three real peers. The `victim` has the given role and believes that its frames come from the `sender`."""

    def __init__(self, role: str) -> None:
        self.world = world = World(1, conditions=Conditions(peers=3, keep_entries=0, segment_bytes=8_192))
        send = world.network.send
        # As in the real transport, frames for a peer without a connection are dropped.
        world.network.send = lambda source, target, frame: (  # type: ignore[method-assign]
            (source, target) in world.network.links and send(source, target, frame)
        )
        start_peers(world)
        leader = leader_id(world)
        follower = others(world, leader)[0]
        self.victim_id, self.sender = (leader, follower) if role == "leader" else (follower, leader)
        reply = submit(world, leader)
        assert wait_for_reply(world, reply)
        assert world.run_until(ended_everywhere(world, reply.task), 10.0)
        self._finished = self.victim.find(reply.task)
        self._number = 1_000
        if role not in ("leader", "follower"):
            self._isolate(role)

    def _isolate(self, role: str) -> None:
        world = self.world
        for other in others(world, self.victim_id):
            world.network.block(self.victim_id, other)
            world.network.block(other, self.victim_id)
        if role == "new":
            world.wipe(self.victim_id)
            world.start(self.victim_id)
            world.run(0.1)
            return
        world.run(3.0 if role == "island" else 1.25)
        assert self.victim.island.active == (role == "island")
        if role == "candidate":
            term = self.victim.raft.term
            self.send(PreVoteReply(term + 1, True, term))
            assert self.victim.raft.role == "candidate"

    @property
    def victim(self) -> Peer:
        return running(self.world, self.victim_id)

    # --- valid messages

    def hints(self) -> Hints:
        """Return field values with which the victim acts on a message instead of ignoring it."""
        victim, sender = self.victim, running(self.world, self.sender)
        raft, progress = victim.raft, victim.raft.follower_progress(self.sender)
        self._number += 1
        return dict(zip(Hello.__struct_fields__, tree_of(sender.hello())[1:], strict=True)) | {
            "term": max(raft.term, 1),
            "proposed_term": raft.term + 1,
            **dict.fromkeys(("last_index", "prev_index", "match", "applied"), raft.last_index),
            **dict.fromkeys(("last_term", "prev_term"), raft.log.last_term),
            "commit": raft.last_index + 2,
            "epoch": progress.epoch if progress else 0,
            "number": self._number,
            "incarnation": sender.replica.proposer.incarnation,
            **dict.fromkeys(("id", "task"), victim.new_id()),
            "name": f"name-{self._number}",
            "handler": "sim.work",
            "handlers": ["sim.work"],
            "sees": [self.victim_id],
            "namespace": "default",
            "cron": "* * * * *",
            "zone": "UTC",
            "ttl_ms": 5_000,
            "lookup_index": victim.machine.index,
            "after_end": 0,
            "elapsed": victim.machine.elapsed,
            **dict.fromkeys(("stamp", "started_stamp", "ended_stamp"), victim.machine.stamp),
        }

    def template(self, kind: type, command: type = Submit) -> Any:
        """Build a valid message. Operations in it carry a `command`."""
        hints, raft = dict(self.hints()), self.victim.raft
        operation = self.operation(self.command(command), hints)
        if kind is messages.Forward:
            hints["ops"] = [operation]
        elif kind is messages.AppendEntries:
            entry = Nested(LogEntry, example(describe(LogEntry), hints | {"ops": [operation]}), REGULAR.__add__)
            config = Nested(tuple[Members, list[Revocation]], [tree_of(raft.config.members), []], CONFIG.__add__)
            hints["entries"] = [[item, raft.last_index + at, raft.term] for at, item in enumerate((entry, config), 1)]
        elif kind is messages.SnapshotChunk:
            hints |= self._snapshot_hints()
        elif kind is messages.HistoryReply:
            backfill = self.victim.replica.backfill
            backfill.complete, backfill._complete_to = False, 0  # A peer with a complete history ignores replies.
            hints |= {"rows": [Nested(Task, tree_of(self._finished))], "after_end": 0}
        elif kind is messages.ConfChangeRequest:
            hints |= {"peer": "d", "role": "nonvoter"}
        return example(describe(kind), hints)

    def command(self, kind: type) -> Any:
        """Build a command, preferably one that a state machine has accepted before."""
        new_id = Derived(lambda _items: self.victim.new_id())
        return accepted_commands().get(kind) or example(describe(kind), {**self.hints(), "id": new_id})

    def operation(self, command: Any, hints: Hints) -> Nested:
        self._number += 1
        hints = {**hints, "number": self._number, "floor": self._number, "command": Nested(Command, command)}
        return Nested(Op, example(describe(Op), hints), msgspec.Raw)

    def _snapshot_hints(self) -> Hints:
        raft, sender = self.victim.raft, running(self.world, self.sender)
        index, term = max(raft.last_index, sender.raft.last_index) + 10, max(raft.term, 1)
        header = tree_of(SnapshotHeader(self.victim.cluster, index, term, sender.raft.config))
        source = sender.machine.begin_snapshot()
        chunks = [
            Nested(StateChunk, msgspec.msgpack.decode(data)) for data in iter(lambda: source.chunk(1 << 30), None)
        ]
        data = Nested(tuple[SnapshotHeader, list[bytes]], [header, chunks], snapshot_file)
        total = Derived(lambda items: sum(len(item) for item in items if isinstance(item, bytes)))
        return {"index": index, "index_term": term, "offset": 0, "total": total, "data": data}

    # --- delivery

    def send(self, message: Message) -> None:
        self.deliver(msgspec.msgpack.encode(message))  # `encode_message` would fail the test for an invalid value.

    def send_tree(self, kind: type, tree: Any) -> None:
        if kind is Hello:
            self.handshake(encode(tree))
        else:
            self.deliver(encode(tree))

    def forward(self, commands: list[Any]) -> None:
        """Forward each command to the victim in its own frame."""
        hints = self.hints()
        for command in commands:
            message = messages.Forward([msgspec.Raw(encode(self.operation(command, hints)))], reserved=False)
            self._deliver(codec.encode_message(message))
        self.run(0.02)

    def deliver(self, frame: bytes, then_s: float = 0.02) -> None:
        self._deliver(frame)
        self.run(then_s)

    def _deliver(self, frame: bytes) -> None:
        self.world.deliver_input(self.world.hosts[self.victim_id], lambda peer: peer.on_frame(self.sender, frame))

    def handshake(self, payload: bytes) -> None:
        try:
            read = HandshakeReader().feed(MAGIC + min(len(payload), 0xFFFF).to_bytes(2) + payload)
        except WireError:
            return
        assert read is not None
        self.victim.on_hello(read[0])
        self.world.wake(self.victim_id)
        self.run(0.02)

    # --- checks

    def run(self, seconds: float) -> None:
        world = self.world
        limit = world.steps + MAX_STEPS_PER_S * max(seconds, 1.0)
        assert not world.run_until(lambda: world.steps > limit, seconds), "a peer is in a busy loop"

    def check_survival(self) -> None:
        """Check that all peers keep running, and restart both from their logs and from their snapshots."""
        self.world.heal_everything()
        self.run(1.5)
        self.restart()
        self.run(1.5)
        for peer in self.world.ids:
            running(self.world, peer).raft.compaction.request_snapshot()
        self.run(0.2)
        self.restart()
        self.run(0.1)

    def restart(self) -> None:
        for peer in self.world.ids:
            running(self.world, peer).status()
            encode_hello(running(self.world, peer).hello())
            self.world.kill(peer)
        for peer in self.world.ids:
            self.world.start(peer)

    def check_service(self) -> None:
        """Check that every peer becomes ready, and that a task that the victim accepts is run."""
        world = self.world
        world.heal_everything()
        self.run(8.0)
        assert [peer for peer in world.ids if not running(world, peer).status().ready] == []
        reply = submit(world, self.victim_id)
        assert wait_for_reply(world, reply)
        assert isinstance(reply.outcome, Done), reply.outcome
        assert world.run_until(ended_everywhere(world, reply.task), 10.0)


@functools.cache
def accepted_commands() -> dict[type, Any]:
    """Return, for each type, the first command that was accepted in some random logs.

    Submissions and sessions are left out, because they must name this cluster's handlers and peers to have an effect.
    """
    found: dict[type, Any] = {}
    logs = [generate_log(seed, 150) for seed in range(4)]
    for data, change in [pair for log in logs for pair in zip(log.entries, log.changes, strict=True)]:
        accepted = {(peer, number) for peer, _, number, outcome in change.results if isinstance(outcome, Done)}
        entry = read_entry(data)
        for op in entry.ops if entry else ():
            if (op.peer, op.number) in accepted:
                found.setdefault(type(read_command(op.command)), msgspec.msgpack.decode(op.command))
    return {
        kind: tree for kind, tree in found.items() if kind not in (Submit, OpenSession, UpdateSession, CloseSession)
    }


_split_snapshot = msgspec.msgpack.Decoder(tuple[msgspec.Raw, list[bytes]]).decode


def snapshot_file(packed: bytes) -> bytes:
    """Turn an encoded (header, chunks) pair into a snapshot file with valid checksums."""
    try:
        header, chunks = _split_snapshot(packed)
    except (msgspec.MsgspecError, RecursionError):
        return packed
    writer = SnapshotWriter()
    first = writer.begin(header)  # type: ignore[arg-type]  # encoded as it is
    return b"".join([first, *map(writer.chunk, chunks), writer.end()])

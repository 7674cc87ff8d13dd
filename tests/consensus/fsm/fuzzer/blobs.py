"""The actions that upload blobs, and that refer to them in arguments, results, signals and checkpoints."""

from typing import Any

from msgspec import Struct
from msgspec.structs import asdict, replace

from quorate.consensus.protocol import commands as c
from quorate.conversion.blobs import identify
from quorate.scheduling.model.effects import Checkpoint, PutValue, checksum_of
from quorate.scheduling.model.published import Publication
from tests.consensus.fsm.fuzzer import islands, peers, schedules, tasks, workflows
from tests.consensus.fsm.fuzzer.fuzzer import Fuzzer, action

SIZE_BYTES = 10
VOTERS = {peer: f"disk-{peer}" for peer in peers.PEERS}
INLINE_ONLY = PutValue | Publication | c.FinishedDependency
"""The parts of commands whose values are never blobs, or are copied from the history."""


def _add_reference(part: Any, reference: bytes) -> Any:
    """Return a command in which each value contains a reference."""
    if isinstance(part, tuple):
        return tuple([_add_reference(each, reference) for each in part])
    if isinstance(part, Checkpoint):
        return Checkpoint(reference, checksum_of(reference))
    if not isinstance(part, Struct) or isinstance(part, INLINE_ONLY):
        return part
    fields = {name: _add_reference(value, reference) for name, value in asdict(part).items()}
    for name in fields.keys() & {"args", "result", "value"}:
        fields[name] = fields[name] and b"[%s,%s]" % (fields[name], reference)
    return replace(part, **fields)


@action(0.25, 10)
def use_blobs(fuzzer: Fuzzer) -> None:
    """Upload a blob, usually completely, and let another action refer to it."""
    rng, commands, peer = fuzzer.rng, fuzzer.entry.commands, fuzzer.rng.choice(peers.PEERS)
    number = rng.randrange(fuzzer.choose("blobs", (3, 999, 999)))
    blob = identify(tasks.pick_namespace(fuzzer), b"%*d" % (SIZE_BYTES, number))
    if fuzzer.maybe("few blobs", 0.1, 0.7):
        fuzzer.propose(c.SetLimits(replace(fuzzer.machine.limits, blob_bytes=rng.choice((4, 9, 20)) * SIZE_BYTES)))
    if fuzzer.maybe("blob quota", 0.1, 0.4):
        fuzzer.propose(c.SetNamespace("default", blob_bytes=rng.choice((0, 5)) * SIZE_BYTES))
    if rng.random() < 0.05:
        fuzzer.propose(c.StartErasure())
    if rng.random() < 0.9:
        fuzzer.propose(c.AddBlobs("a", VOTERS["a"], (blob,), VOTERS if rng.random() < 0.3 else {"a": VOTERS["a"]}))
    fuzzer.propose(c.ReportBlobs(peer, VOTERS[peer] if rng.random() < 0.9 else "new", {blob: rng.random() < 0.8}))
    others = [tasks.submit, peers.work, peers.work, peers.work, workflows.signal]
    others += [schedules.manage_schedule] * fuzzer.has("manage_schedule", schedules.SHARE)
    others += [islands.upload] * fuzzer.has("upload", tasks.ISLANDS)
    start = len(commands)
    rng.choice(others)(fuzzer)
    reference = b'{"$quorate":"blob","id":"%s"}' % blob.encode()
    commands[start:] = [
        each if isinstance(each, c.OpenSession) else _add_reference(each, reference) for each in commands[start:]
    ]

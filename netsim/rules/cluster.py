"""The rules for the cluster itself: proposals, shards, join tokens, configs, erasures, levels and builds."""

from collections.abc import Callable, Iterator
from itertools import chain

from quorate.consensus.fsm import proposal_dedup, recovery
from quorate.consensus.fsm.resources import configs, join_tokens, shards
from quorate.consensus.protocol import commands as c
from quorate.consensus.protocol.events import Event, TaskEvent
from quorate.netsim.rules.model import Model
from quorate.netsim.rules.rule import Contract, Effects, Rejections, Rule, contract, permitted_if
from quorate.scheduling.model.configs import NAME_CHARS_MAX
from quorate.scheduling.model.effects import DeleteValue, IncrementValue, PutValue, StagedArrival


class Proposals(Rule):
    """A repeated operation has its first outcome until its proposer has acknowledged that."""

    guarantee = "guarantee 6"

    def __init__(self, model: Model) -> None:
        super().__init__(model)
        self._proposers: dict[str, tuple[int, int, dict[int, c.Applied]]] = {}
        """The incarnation of each proposer, its oldest unanswered operation, and the outcomes of its operations."""

    def run(self, op: c.Op, apply_once: Callable[[], c.Applied]) -> c.Applied:
        incarnation, floor, outcomes = self._proposers.get(op.peer, (0, 0, {}))
        session, code = self.model.sessions.get(op.peer), ""
        if op.incarnation < max(incarnation, session.incarnation if session else 0):
            code = "superseded"
        elif op.peer not in self._proposers and len(self._proposers) >= proposal_dedup.MAX_PROPOSERS:
            code = "too_many_proposers"
        else:
            floor, outcomes = (max(floor, op.floor), outcomes) if op.incarnation == incarnation else (op.floor, {})
            self._proposers[op.peer] = op.incarnation, floor, outcomes
            code = "acknowledged" if op.number < floor else "window" * (op.number >= floor + proposal_dedup.WINDOW)
        outcome = apply_once()
        actual = outcome.code if isinstance(outcome, c.Refused) else ""
        if code:
            is_right = actual == code or (code == "acknowledged" and outcome == outcomes.get(op.number))
        else:
            is_right = outcomes.setdefault(op.number, outcome) == outcome and actual not in ("acknowledged", "window")
        self.require(is_right, "operation {} of peer {} has the wrong outcome {}", op.number, op.peer, outcome)
        return outcome

    def forget(self, peer: str) -> None:
        """Expect the next operation of a departed peer to be treated as its first."""
        self._proposers.pop(peer, None)


def _iter_namespaces(part: object) -> Iterator[str]:
    """Yield the namespaces in which a command or a side effect can create data."""
    match part:
        case c.Acquire() | c.OpenVote() | c.SetSchedule() | c.TransferNamespace() | StagedArrival():
            yield part.namespace
        case PutValue() | DeleteValue() | IncrementValue():
            yield part.namespace
        case c.ChangeValue():
            yield part.change.namespace
        case c.SetNamespace() | c.Pause(kind="namespace" | "queue"):
            yield part.name.partition("/")[0]
        case c.Submit() | c.StageTasks():
            yield from [new.namespace for new in part.tasks]
        case Effects():
            yield from chain.from_iterable(map(_iter_namespaces, part.ops))


class Shards(Rule):
    """A shard writes only to its own namespaces, gives up only empty ones, and continues the tokens of their owners."""

    guarantee = "guarantee 3, B10 and F6"

    def __init__(self, model: Model) -> None:
        super().__init__(model)
        self._identity: c.ShardIdentity | None = None
        self._is_active = self._is_replaced = False
        self._owners: dict[str, tuple[int, str]] = {}
        """The epoch and the owner of each namespace that has been transferred."""

    def _find_obstacle(self, namespace: str) -> str:
        if self._identity is None:
            return ""
        if self._owners.get(namespace, (0, self._identity.default))[1] != self._identity.name:
            return "cross_shard"
        return "wrong_shard.group" if self._is_replaced else "" if self._is_active else "wrong_shard.new"

    @contract(c.Submit, c.ChangeValue, c.Acquire, c.OpenVote, c.SetSchedule, c.SetNamespace, c.Pause, Effects)
    def check_owner(self, command: object) -> Contract:
        if self._identity is not None:
            yield dict.fromkeys(filter(None, map(self._find_obstacle, _iter_namespaces(command))), True)

    @contract(c.OpenSession)
    def identify(self, command: c.OpenSession) -> Contract:
        if command.shard is not None and self._identity is None:
            has_served = bool(self.model.machine.handlers)
            yield {}
            self._identity, self._is_active = command.shard, has_served or command.shard.name != command.shard.default

    @contract(c.ActivateShard)
    def activate(self, command: c.ActivateShard) -> Contract:
        old = self.model.machine.shards.local
        yield {"not_sharded": self._identity is None}
        new, self._is_active = self.model.machine.shards.local, True
        if old and new and command.recovery_ms > old.recovery_ms:
            known = old.groups.get(old.name, old.group).generation
            is_newer = new.group.generation >= max(command.recovery_ms, min(known + 1, shards.MAX_GENERATION))
            self.require(
                is_newer and new.groups[new.name] == new.group, "a recovered group does not replace the old one"
            )
            self._is_replaced = False
            self._inherit(*[recovery.token_floor(new.group.generation)] * 2)
        else:
            self.require(old and new and old.group == new.group, "a repeated activation has changed the group")

    def _inherit(self, fence: int, version: int) -> None:
        model, now = self.model, self.model.store.now
        model.last_fence, model.last_version = max(model.last_fence, fence), max(model.last_version, version)
        self.require(now.fence >= fence and now.version >= version, "a shard would reuse tokens or versions")

    @contract(c.TransferNamespace)
    def transfer(self, command: c.TransferNamespace) -> Contract:
        model, machine, name = self.model, self.model.machine, command.namespace
        queries, store = machine.coordination, model.store
        records = (
            *machine.tasks.values(), *[each.task for each in store.staging.tasks.records.values()],
            *store.values.records.values(), *machine.schedules.records.values(), *queries.primitives.values(),
            *queries.generations.values(), *queries.votes.values(), *machine.reconciliation.conflicts(),
            *filter(model.is_retained, [each.record for each in machine.tombstones.values()]),
        )  # fmt: skip
        paused = [scope.partition("/")[0] for kind, scope in machine.pauses if kind in ("namespace", "queue")]
        has_data = name in (*machine.namespaces, *paused, *[each.namespace for each in records if each])
        is_full = name not in self._owners and len(self._owners) >= shards.MAX_OWNER_RECORDS  # type: ignore[attr-defined]
        epoch = self._owners.get(name, (0, ""))[0] + 1
        obstacle: Rejections = {code: True for code in [self._find_obstacle(name)] if code}
        yield obstacle | {
            "not_sharded": self._identity is None,
            "namespace_not_empty": has_data or permitted_if(machine.tombstones),
            "stale_lookup": model.is_lookup_stale(command.lookup_index),
            "too_many_namespaces.transfers": is_full or epoch > shards.MAX_EPOCH,  # type: ignore[attr-defined]
        }
        self._owners[name] = epoch, command.to
        record = machine.shards.owners[name]
        is_passed_on = record.fence >= model.last_fence and record.version >= model.last_version
        self.require(is_passed_on, "the next owner of namespace {} would reuse tokens or versions", name)

    @contract(c.RecordOwners)
    def record_owners(self, command: c.RecordOwners) -> Contract:
        old = self.model.machine.shards.local
        groups = dict(old.groups if old else {})
        for group in command.groups:
            groups[group.shard] = max(groups.get(group.shard, group), group, key=lambda each: each.generation)
        names = self._owners.keys() | {record.namespace for record in command.owners}
        yield {
            "not_sharded": old is None,
            "too_many_namespaces.transfers": len(names) > shards.MAX_OWNER_RECORDS,  # type: ignore[attr-defined]
            "too_many_namespaces.shards": len(groups) > shards.MAX_GROUPS,  # type: ignore[attr-defined]
        }
        new = self.model.machine.shards.local
        assert new is not None
        self.require(new.groups == groups, "the groups of the shards must be {}", groups)
        self._is_replaced = groups.get(new.name, new.group) != new.group
        for record in command.owners:
            if record.epoch > self._owners.get(record.namespace, (0, ""))[0]:
                self._owners[record.namespace] = record.epoch, record.owner
                if record.owner == new.name:
                    self._inherit(*[min(each, shards.MAX_INHERITED_TOKEN) for each in (record.fence, record.version)])

    def on_event(self, event: Event) -> None:
        if self._is_replaced and isinstance(event, TaskEvent):
            self.require(event.kind != "running", "task {} has started in a group that was replaced", event.task)

    def when_settled(self) -> None:
        for name in ("default", *self._owners) if self._identity and self.is_turn(len(self._owners)) else ():
            refusal, expected = self.model.machine.shards.check_owned(name), self._find_obstacle(name)
            self.require((refusal.code if refusal else "") == expected, "namespace {} must have {!r}", name, expected)


class Administration(Rule):
    """A join token admits each peer once and within its limits, and a level or an erasure is never undone."""

    guarantee = "guarantee 13, E10, F18 and F19"

    @contract(c.CreateJoinToken)
    def create_token(self, command: c.CreateJoinToken) -> Contract:
        tokens, age = self.model.machine.join_tokens, self.model.store.age
        kept = {
            name
            for name, token in tokens.items()
            if token.role == "worker" or token.until_age + join_tokens.RETENTION_MS > age
        }
        yield {"join_token_exists": command.name in tokens, "too_many_join_tokens": len(kept) >= join_tokens.MAX_TOKENS}
        is_right = tokens.keys() == kept | {command.name} and tokens[command.name].until_age == age + command.ttl_ms
        self.require(is_right, "the join tokens must be {} and the new one", kept)

    @contract(c.RevokeJoinToken)
    def revoke_token(self, command: c.RevokeJoinToken) -> Contract:
        tokens = self.model.machine.join_tokens
        old = tokens.get(command.name)
        yield {"unknown_join_token": old is None or command.peer not in ("", *old.joined)}
        expected = old and command.peer and old.joined | {command.peer: join_tokens.REVOKED_DIGEST}
        actual = tokens[command.name].joined if command.name in tokens else ""
        self.require(actual == expected, "the join token {} was not revoked", command.name)

    @contract(c.Join)
    def join(self, command: c.Join) -> Contract:
        machine, age = self.model.machine, self.model.store.age
        token = machine.join_tokens.get(command.name)
        if token is None or token.role == "worker" or token.secret != command.secret:
            yield {"unknown_join_token": True}
            return
        is_retained = token.until_age + join_tokens.RETENTION_MS > age
        peer = next((peer for peer, joiner in token.joined.items() if joiner == command.joiner and is_retained), None)
        taken = [*self.model.sessions, *[peer for each in machine.join_tokens.values() for peer in each.joined]]
        is_served = machine.accepts_joins(age)
        done = yield {
            "join_token_expired": peer is None and token.until_age <= age,
            "join_token_exhausted": peer is None and len(token.joined) >= token.uses,
            "peer_exists": peer is None and command.peer in taken,
        }
        joined = token.joined | {peer or command.peer: command.joiner}
        is_right = done.value == [peer or command.peer, token.role] and machine.join_tokens[token.name].joined == joined
        self.require(is_right and is_served, "the join token {} must have admitted {}", token.name, list(joined))

    @contract(c.PutConfig, c.DeleteConfig)
    def configure(self, command: c.PutConfig | c.DeleteConfig) -> Contract:
        records = self.model.machine.configs
        old = records.get(command.name)
        if isinstance(command, c.DeleteConfig):
            yield {"not_found.config": old is None}
            self.require(command.name not in records, "config {} was not deleted", command.name)
            return
        done = yield {
            "version_mismatch.config": command.expect not in (None, old.version if old else 0),
            "malformed.config_name": not 0 < len(command.name) <= NAME_CHARS_MAX,
            "too_many_configs": old is None and len(records) >= configs.CONFIGS_MAX,  # type: ignore[attr-defined]
        }
        new = records[command.name]
        has_version = new == old if old and old.config == command.config else new.version > (old.version if old else 0)
        is_stored = (new.config, [str(new.version)]) == (command.config, done.value)
        self.require(has_version and is_stored, "config {} has the wrong version or content", command.name)

    @contract(c.RaiseLevel)
    def raise_level(self, command: c.RaiseLevel) -> Contract:
        level = max(self.model.store.now.level, command.to)
        self.require((yield {}).value == [str(level)], "the feature level must be {}", level)

    @contract(c.StartErasure, c.ReportErasure)
    def erase(self, command: c.StartErasure | c.ReportErasure) -> Contract:
        now = self.model.store.now
        index, disks = now.erasure_index, dict(now.erased_disks)
        yield {}
        if isinstance(command, c.StartErasure):
            index, disks = now.index, {}
        elif command.index == index > 0:
            disks = {
                peer: disk for peer, disk in (disks | {command.peer: command.disk}).items() if peer in command.members
            }
        self.require((now.erasure_index, now.erased_disks) == (index, disks), "erasure {} must have {}", index, disks)

    @contract(c.OpenSession)
    def record_build(self, command: c.OpenSession) -> Contract:
        now = self.model.store.now
        before = now.builds
        yield {}
        used = set(now.peer_builds.values()) - {""}
        is_ordered = now.builds == tuple(each for each in dict.fromkeys([*before, command.build]) if each in now.builds)
        is_known = now.peer_builds.get(command.peer, "") == command.build and used <= set(now.builds)
        self.require(is_ordered and is_known, "the builds {} lack one, or have changed their order", now.builds)

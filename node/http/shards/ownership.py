"""Decides which shard serves a namespace, and brings the recorded owners into line with the cluster file.

The cluster file says which shard should own a namespace, and the logs say which shard does. While the two differ, a
peer reads the other shard's records and proposes the next step to its own shard. No shard changes another's log.

Invariants:
- A namespace is transferred only if it is empty and the cluster files of both shards ask for the transfer.
- A recovery or restore can lose a transfer. Until the shard has read the other shards' records again, it therefore
  serves no request for a namespace and transfers none.
- The records name the Raft group of each shard. A group that has the name of another one serves nothing until it is
  recovered, and the other one serves nothing once it has learned of that recovery.
- Otherwise, peers whose files and logs agree exchange only a small request every few seconds.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from hashlib import blake2b
from typing import Final

import msgspec
import structlog

from quorate.api import shards as api
from quorate.api.shards import GROUP_HEADER, OwnerInfo, OwnershipInfo, ShardGroupInfo
from quorate.consensus.fsm import SeqRange, TaskFilter
from quorate.consensus.fsm.records.core import ShardRecord
from quorate.consensus.peer import Peer
from quorate.consensus.protocol.commands import ActivateShard, OwnerRecord, RecordOwners, ShardGroup, TransferNamespace
from quorate.consensus.status import ReadinessCheck
from quorate.node.admission.errors import ProblemError, no_quorum
from quorate.node.http.gateway import PeerGateway
from quorate.node.http.settings import HistoryList, ShardSettings
from quorate.node.http.shards.client import ShardClient
from quorate.scheduling.model.shards import ShardMap

MIN_INTERVAL_S: Final = 0.1
MAX_INTERVAL_S: Final = 3.0
TIMEOUT_S: Final = 2.0
TRANSFER_WAIT_S: Final = 2.0
TRANSFER_POLL_S: Final = 0.02
REPORT_AFTER_S: Final = 5.0
"""A difference is logged as an error once it has lasted this long, because it is normal just after a start."""
GROUP_CHECK_INTERVAL_S: Final = 2.0
MAX_PROBLEMS: Final = 20
GUIDE: Final = "see `quorate docs operations/sharding`"
REPLACEMENT_REMEDY: Final = (
    "list the peers of that group in the cluster file or, to replace the group and give up its data, stop it and run "
    f"`quorate recover` on a new peer; {GUIDE}"
)

log = structlog.get_logger("quorate.peer")


class Ownership:
    def __init__(
        self, peer: Peer, settings: ShardSettings, gateway: PeerGateway, history: HistoryList, client: ShardClient
    ) -> None:
        self._peer = peer
        self._settings = settings
        self._gateway = gateway
        self._history = history
        self._client = client
        self._started_ms = 0 if settings.map is None else peer.wall_ms()
        self._occupied: dict[str, str] = {}
        """The kind of data in each namespace that cannot be moved, as last found here or reported by its owner."""
        self._errors: dict[str, str] = {}
        """For each shard, why the latest request for its records failed."""
        self.fetch_revocations: Callable[[str], Awaitable[object]]
        """Commits the revocations of a shard, or raises `ProblemError`. `Sharding` sets it."""
        self._suspects: set[str] = set()
        self._lagging: set[str] = set()
        """The shards that, as far as is known, have not recorded this group or a namespace that they received."""
        self._mislisted: set[str] = set()
        """The shards whose listed peers are, according to their latest report, not the group that serves the shard."""
        self._group_checks = 0
        self._wakeup = asyncio.Event()
        self._cached_for: ShardRecord | None = None
        self._differences: list[str] = []
        """The namespaces whose recorded owner is not the one in the cluster file."""
        self._map = settings.map or ShardMap("", ())
        self._version = self._compute_version()

    @property
    def record(self) -> ShardRecord | None:
        return self._peer.machine.shards.local

    @property
    def is_replaced(self) -> bool:
        """Whether another Raft group serves this shard."""
        return self.record is not None and self.record.is_replaced

    @property
    def local(self) -> str:
        """This peer's shard, or "" if neither its cluster file nor its log has shards."""
        record = self._peer.machine.shards.local
        return self._settings.local or ("" if record is None else record.name)

    @property
    def map(self) -> ShardMap:
        """The owners according to the log or, for a namespace that is not known to have moved yet, the file."""
        self._refresh()
        return self._map

    @property
    def version(self) -> str:
        """A hash of the map and the peers' addresses. Peers that agree have the same version."""
        self._refresh()
        return self._version

    def find(self, namespace: str) -> str | None:
        """Return the shard to send a request to, or None while this shard waits to give or receive the namespace."""
        record = self.record
        local = self.local
        wanted = self._wanted(namespace)
        if record is None:
            return None if wanted == local else wanted
        owner = self._recorded(namespace)
        if owner == wanted or self._is_file_outdated(namespace):
            return owner if owner != local or self._is_serving(record) else None
        if owner == local:
            return local if namespace in self._occupied and self._is_serving(record) else None
        return None if wanted == local else self.map.shard_of(namespace)

    async def wait_for_owner(self, namespace: str, timeout_s: float) -> str:
        """Return the result of `find` once a transfer in progress is complete, or raise `ProblemError` (503)."""
        deadline = self._peer.now() + min(TRANSFER_WAIT_S, timeout_s)
        while (shard := self.find(namespace)) is None:
            if self._peer.now() >= deadline:
                raise self.reject(namespace)
            self._wakeup.set()
            await asyncio.sleep(TRANSFER_POLL_S)
        return shard

    def reject(self, namespace: str) -> ProblemError:
        """Return the error for a request that this peer can neither serve nor forward."""
        record = self.record
        if record is None:
            return no_quorum()
        detail = self._describe(namespace) if self._is_serving(record) else self._describe_inactive()
        return ProblemError(503, "wrong_shard", detail, field="namespace", retry_after_s=1)

    def suspect(self, shard: str) -> None:
        """Read the records of another shard soon, because there is a sign that they are newer."""
        if shard in self._settings.peers:
            self._suspects.add(shard)
            self._wakeup.set()

    def problems(self) -> list[str]:
        """Describe the differences between the cluster file and the log."""
        record = self.record
        file = self._settings.map
        if record is None:
            return []
        if file is None:
            return [f"this Raft group is shard {record.name!r}, but the cluster file of {self._peer.id} has no shards"]
        if (record.name, record.default) != (self.local, file.default):
            return [
                f"this Raft group is shard {record.name!r} with the default shard {record.default!r}, but the cluster "
                f"file of {self._peer.id} says {self.local!r} and {file.default!r}; these names cannot change"
            ]
        if not self._is_serving(record):
            return [self._describe_inactive()]
        self._refresh()
        mislisted = [
            f"the peers that the cluster file of {self._peer.id} lists for shard {shard!r} are not the Raft group that "
            f"serves it; {REPLACEMENT_REMEDY}"
            for shard in sorted(self._mislisted)
        ]
        return [*mislisted, *map(self._describe, self._differences[:MAX_PROBLEMS])]

    def check_ready(self) -> ReadinessCheck:
        """Fail while a new shard has nothing to serve. A later conflict does not take a peer out of service."""
        record = self.record
        if record is None:
            return ReadinessCheck(False, "waiting for the shard's first log entry")
        is_new = record.name != record.default and not self.has_received_namespace()
        is_ready = self._is_serving(record) and not (is_new and self._requested())
        return ReadinessCheck(is_ready, "; ".join(self.problems()[:1]) or f"shard {record.name!r} owns its namespaces")

    def has_received_namespace(self) -> bool:
        return any(entry.owner == self.local for entry in self._peer.machine.shards.owners.values())

    def report(self) -> OwnershipInfo:
        """Return this shard's records for another shard. They are committed, so it is safe if they are outdated."""
        record = self.record
        shards = self._peer.machine.shards
        if record is None:
            raise no_quorum()
        owners = [OwnerInfo(*msgspec.structs.astuple(entry)) for entry in shards.owners.values()]
        occupied = {name: kind for name, kind in self._occupied.items() if self._recorded(name) == record.name}
        groups = [_render_group(group) for group in {record.name: record.group, **record.groups}.values()]
        names = self._peer.cluster, record.name, record.default
        return OwnershipInfo(*names, owners, self._requested(), occupied, _render_group(record.group), groups)

    def describe_group(self, shard: str) -> str:
        """Return the value of `GROUP_HEADER` for a peer that asks which Raft group serves its shard."""
        group = None if self.record is None else self.record.groups.get(shard)
        return msgspec.json.encode((self._peer.cluster, group)).decode()

    # --- Comparing the file with the log ---

    def _recovery_ms(self) -> int:
        # The data directory has the lineage from the start, whereas the state shows a recovery only after an election.
        recoveries = self._peer.raft.lineage.recoveries
        return recoveries[-1].at_ms if recoveries else 0

    def _is_serving(self, record: ShardRecord) -> bool:
        return record.is_active and not record.is_replaced and record.recovery_ms >= self._recovery_ms()

    def _recorded(self, namespace: str) -> str:
        shards = self._peer.machine.shards
        entry = shards.owners.get(namespace)
        return entry.owner if entry is not None else "" if shards.local is None else shards.local.default

    def _wanted(self, namespace: str) -> str:
        file = self._settings.map
        record = self.record
        if file is None:
            return self._recorded(namespace)
        return file.namespaces.get(namespace, file.default if record is None else record.default)

    def _is_file_outdated(self, namespace: str, *, even_if_listed: bool = False) -> bool:
        """Return whether the namespace was moved after this peer had read its file, as during a rolling restart."""
        entry = self._peer.machine.shards.owners.get(namespace)
        file = self._settings.map
        is_listed = file is not None and namespace in file.namespaces
        return entry is not None and entry.transferred_ms > self._started_ms and (even_if_listed or not is_listed)

    def _movable(self) -> list[str]:
        """Return the namespaces that the file asks to move. An outdated file must not undo a move."""
        self._refresh()
        return [name for name in self._differences if not self._is_file_outdated(name, even_if_listed=True)]

    def _requested(self) -> list[str]:
        return [namespace for namespace in self._movable() if self._wanted(namespace) == self.local]

    def _refresh(self) -> None:
        record = self.record
        if record is None or record is self._cached_for:
            return
        self._cached_for = record
        file = self._settings.map or ShardMap(record.name, (record.name,))
        owners = self._peer.machine.shards.owners
        namespaces = {**file.namespaces, **{name: entry.owner for name, entry in owners.items()}}
        self._differences = sorted(name for name in namespaces if self._recorded(name) != self._wanted(name))
        self._occupied = {name: self._occupied[name] for name in self._differences if name in self._occupied}
        namespaces.update({name: self._recorded(name) for name in self._occupied})
        names = tuple(dict.fromkeys([*file.names, record.default, *namespaces.values()]))
        self._map = ShardMap(record.default, names, dict(sorted(namespaces.items())))
        self._version = self._compute_version()

    def _compute_version(self) -> str:
        return blake2b(msgspec.json.encode((self._map, self._settings.peers)), digest_size=8).hexdigest()

    def _describe(self, namespace: str) -> str:
        owner = self._recorded(namespace)
        wanted = self._wanted(namespace)
        if owner == wanted:
            return f"namespace {namespace!r} belongs to shard {owner!r}; the shard map of the sender is outdated"
        conflict = (
            f"namespace {namespace!r} belongs to shard {owner!r}, but the cluster file of peer {self._peer.id} assigns "
            f"it to shard {wanted!r}"
        )
        if kind := self._occupied.get(namespace):
            remedy = f"assign it to shard {owner!r} again, or empty it"
            return f"{conflict}; a namespace that holds data ({kind}) cannot be moved; {remedy}; {GUIDE}"
        if error := self._errors.get(wanted if owner == self.local else owner):
            return f"{conflict}, and the transfer is not possible: {error}"
        return f"{conflict}; restart all peers with the same file; {GUIDE}"

    def _describe_inactive(self) -> str:
        record = self.record
        if record is not None and record.is_replaced and record.recovery_ms >= self._recovery_ms():
            return (
                f"another Raft group serves shard {self.local!r}, so the group of peer {self._peer.id} serves nothing; "
                f"{REPLACEMENT_REMEDY}"
            )
        kind = "recovered" if self._recovery_ms() else "new default"
        waiting = (
            f"the {kind} shard {self.local!r} serves requests once it has reached every other shard, or after a start "
            "with --bootstrap"
        )
        return "; ".join([waiting, *list(self._errors.values())[:3]])

    # --- Resolving differences ---

    async def run(self) -> None:
        """Resolve differences until the task is cancelled, and log those that persist."""
        loop = asyncio.get_running_loop()
        interval_s = MIN_INTERVAL_S
        agreed_at = loop.time()
        logged = list[str]()
        while True:
            before = self.record
            self._wakeup.clear()
            with suppress(ProblemError):  # This shard has no quorum or has rejected the step.
                await self.resolve()
            problems = self.problems()
            if not problems:
                agreed_at = loop.time()
                logged = []
            elif loop.time() - agreed_at >= REPORT_AFTER_S and problems != logged:
                logged = problems
                for problem in problems:
                    log.error("shard_conflict", problem=problem)
            is_stuck = before is not None and self.record is before
            interval_s = min(interval_s * 1.3, MAX_INTERVAL_S) if is_stuck else MIN_INTERVAL_S
            await asyncio.sleep(MIN_INTERVAL_S)
            with suppress(TimeoutError):
                await asyncio.wait_for(self._wakeup.wait(), interval_s - MIN_INTERVAL_S)

    async def watch_group(self) -> None:
        """Check that this group still serves its shard, until the task is cancelled."""
        while True:
            await asyncio.sleep(GROUP_CHECK_INTERVAL_S)
            if self._peer.raft.leading:
                with suppress(ProblemError):
                    await self.check_group()

    async def check_group(self) -> None:
        """Ask the default shard which group serves this shard. The default shard asks the others in turn."""
        record = self.record
        if record is None or not (others := sorted(self._settings.peers.keys() - {record.name})):
            return
        self._group_checks += 1
        shard = record.default if record.default in others else others[self._group_checks % len(others)]
        answers = await asyncio.gather(*[self._ask_for_group(url, record.name) for url in self._client.peers_of(shard)])
        for group in [group for cluster, group in answers if cluster == self._peer.cluster]:
            if record.group.replaces(group):
                self._lagging.add(shard)
                self.suspect(shard)
            elif group is not None and group.replaces(record.groups.get(group.shard)):
                await self._gateway.propose(RecordOwners((), (group,)), TIMEOUT_S)

    async def _ask_for_group(self, url: str, shard: str) -> tuple[str, ShardGroup | None]:
        """Return the cluster name of another peer, or "" if it is unavailable, and the group that it has recorded."""
        answer = await self._client.fetch_public_header(url, GROUP_HEADER, {GROUP_HEADER: shard})
        try:
            return msgspec.json.decode(answer, type=tuple[str, ShardGroup | None])
        except msgspec.DecodeError:
            return "", None

    async def resolve(self) -> None:
        """Take one step towards the cluster file. Raise `ProblemError` if this shard rejects it or has no quorum."""
        record = self.record
        if record is None or self._peer.replica.retirement:
            return
        moves = {name: (self._recorded(name), self._wanted(name)) for name in self._movable()}
        shards = self._suspects | self._mislisted
        self._suspects = set()
        shards |= {wanted if owner == record.name else owner for owner, wanted in moves.values()}
        is_serving = self._is_serving(record)
        if not is_serving:
            shards |= self._settings.peers.keys()
        self._refresh()
        owned = [name for name in self._differences if self._recorded(name) == record.name]
        for namespace in owned:
            self._set_occupied(namespace, await self._find_data(namespace))
        others = sorted(shards - {record.name})
        self._errors = {shard: error for shard, error in self._errors.items() if shard in others}
        found = dict(zip(others, await asyncio.gather(*map(self._fetch, others)), strict=True))
        reports = {shard: report for shard, report in found.items() if report is not None}
        accepted = {shard: report for shard, report in reports.items() if self._accept(shard, report, record)}
        await self._copy_reports(list(accepted.values()), self._settings.peers.keys() - {record.name, *others}, record)
        groups = (self.record or record).groups
        self._mislisted = {shard for shard, report in accepted.items() if report.group != _render_group(groups[shard])}
        if not is_serving:
            is_complete = len(accepted) == len(reports if self._settings.bootstrap else others)
            if not is_complete or (self.is_replaced and record.recovery_ms >= self._recovery_ms()):
                return
            await self._gateway.propose(ActivateShard(self._recovery_ms()), TIMEOUT_S)
            self._lagging.update(accepted)
            self._suspects.update(accepted)
        await self._move(moves, {shard: report for shard, report in accepted.items() if shard not in self._mislisted})

    async def _move(self, moves: Mapping[str, tuple[str, str]], reports: Mapping[str, OwnershipInfo]) -> None:
        requested = {shard: set(report.requested) for shard, report in reports.items()}
        for namespace, (owner, wanted) in moves.items():
            if owner in reports:
                self._set_occupied(namespace, reports[owner].occupied.get(namespace, ""))
            elif self._recorded(namespace) == self.local and namespace in requested.get(wanted, ()):
                index = self._peer.machine.index
                if not await self._find_data(namespace):
                    await self._gateway.propose(TransferNamespace(namespace, wanted, index), TIMEOUT_S)
                    log.info("namespace_transferred", namespace=namespace, shard=wanted)

    async def _fetch(self, shard: str) -> OwnershipInfo | None:
        # A recipient whose file has changed again since the transfer has no other reason to ask for the new record.
        query = f"?newer_in={self.local}" if shard in self._lagging else ""
        try:
            return await self._client.call(shard, api.OWNERSHIP, TIMEOUT_S, query)
        except ProblemError as error:
            self._errors[shard] = f"shard {shard!r} is not available: {error}"
            return None

    def _accept(self, shard: str, report: OwnershipInfo, record: ShardRecord) -> bool:
        """Return whether a report comes from the expected shard of the same cluster."""
        self._errors.pop(shard, None)
        if (report.cluster, report.shard, report.default) != (self._peer.cluster, shard, record.default):
            self._errors[shard] = (
                f"the cluster files conflict: the peers listed for shard {shard!r} are shard {report.shard!r} of "
                f"cluster {report.cluster!r} with the default shard {report.default!r}, expected {record.default!r}"
            )
        elif self._is_serving(record) and record.name in record.groups and _names_rival(report, record.group):
            self._errors[shard] = f"shard {shard!r} has recorded another Raft group for shard {record.name!r}"
        elif shard not in {group.shard for group in report.groups}:
            self._errors[shard] = f"shard {shard!r} did not name its Raft group"
        return shard not in self._errors

    async def _copy_reports(self, reports: list[OwnershipInfo], unasked: set[str], record: ShardRecord) -> None:
        """Commit the latest record of each namespace.

        A transfer to this shard from before this peer started may have been lost with the shard's data, along with a
        later transfer to a third shard. In that case, also ask the other shards that are reachable.
        """
        if any(
            info.owner == record.name and info.transferred_ms < self._started_ms and self._is_newer(info)
            for report in reports
            for info in report.owners
        ):
            found = zip(unasked, await asyncio.gather(*map(self._fetch, unasked)), strict=True)
            reports += [report for shard, report in found if report is not None and self._accept(shard, report, record)]
        infos = sorted((info for report in reports for info in report.owners), key=lambda info: info.epoch)
        latest = {info.namespace: info.epoch for info in infos}
        # If the reports disagree within a generation, a group that is not this one comes first and therefore stays.
        groups = [ShardGroup(*msgspec.structs.astuple(info)) for report in reports for info in report.groups]
        groups = sorted(dict.fromkeys(groups), key=lambda group: group == record.group)
        for report in reports:
            await self._copy_owners(report, latest, groups)

    def _is_newer(self, info: OwnerInfo) -> bool:
        known = self._peer.machine.shards.owners.get(info.namespace)
        return known is None or info.epoch > known.epoch

    async def _copy_owners(self, report: OwnershipInfo, latest: Mapping[str, int], groups: list[ShardGroup]) -> None:
        known = self._peer.machine.shards.owners
        epochs = {info.namespace: info.epoch for info in report.owners}
        self._lagging.discard(report.shard)
        is_behind = any(
            entry.owner == report.shard and entry.epoch > epochs.get(name, 0) for name, entry in known.items()
        )
        if is_behind or self.is_replaced:  # The other shard reports the conflict once it has read these records.
            self._lagging.add(report.shard)
        newer = tuple(
            OwnerRecord(*msgspec.structs.astuple(info))
            for info in report.owners
            if info.epoch == latest[info.namespace] and self._is_newer(info)
        )
        if any(record.owner == self.local for record in newer):
            await self.fetch_revocations(report.shard)  # They must apply before this shard serves a namespace.
        recorded = {} if self.record is None else self.record.groups
        news = tuple(group for group in groups if group.replaces(recorded.get(group.shard)))
        if newer or news:  # One command, so that this group never owns a namespace that was given to another group.
            await self._gateway.propose(RecordOwners(newer, news), TIMEOUT_S)

    async def _find_data(self, namespace: str) -> str:
        """Return a kind of data that the namespace holds in the state or the history, or ""."""
        if kind := self._peer.machine.shards.find_data(namespace):
            return kind
        replica = self._peer.replica
        if not replica.history_complete:
            raise no_quorum()
        ended = await self._history(TaskFilter(namespace), SeqRange(), 1, replica.history_floor())
        return "finished tasks" if ended else ""

    def _set_occupied(self, namespace: str, kind: str) -> None:
        if kind != self._occupied.get(namespace, ""):
            self._occupied = {name: found for name, found in {**self._occupied, namespace: kind}.items() if found}
            self._cached_for = None


def _render_group(group: ShardGroup) -> ShardGroupInfo:
    return ShardGroupInfo(group.shard, group.id, group.generation)


def _names_rival(report: OwnershipInfo, own: ShardGroup) -> bool:
    """Return whether a report assigns this shard to an unrelated group that has not replaced this one."""
    return any(
        (info.shard, info.generation) == (own.shard, own.generation) and info.id != own.id for info in report.groups
    )

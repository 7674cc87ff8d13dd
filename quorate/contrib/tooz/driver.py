"""The driver that tooz loads for `quorate://` URLs.

If the driver cannot tell whether an operation took effect, it raises an error. All its errors are tooz exceptions.
"""

from __future__ import annotations  # `CoordinatorResult` is not generic in older releases of tooz.

import os
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any, NamedTuple, TypeVar

from tooz import ToozError, utils
from tooz.coordination import (
    Characteristics,
    CoordinationDriverCachedRunWatchers,
    CoordinatorResult,
    LeaderElected,
    MemberNotJoined,
)

from quorate.client.coordination.grants import Leadership
from quorate.client.protocol.filters import DEFAULT_NAMESPACE
from quorate.contrib.tooz.codec import decode_capabilities, decode_name, encode_capabilities, encode_name
from quorate.contrib.tooz.groups import ToozGroups
from quorate.contrib.tooz.heartbeat import HeartbeatClient, release_grant, translate_errors
from quorate.contrib.tooz.lock import QuorateLock

T = TypeVar("T")
TIMEOUT_S = 30.0
HEARTBEATS_PER_TIMEOUT = 3
CREDENTIAL_OPTIONS = ("token", "ca", "cert", "key")
OPTIONS = {"timeout", "namespace", *CREDENTIAL_OPTIONS}


class _DriverState(NamedTuple):
    """The resources of a started coordinator."""

    pid: int
    client: HeartbeatClient
    groups: ToozGroups
    thread: ThreadPoolExecutor
    leaderships: dict[str, Leadership]
    """The elections that this member currently leads, by group name."""


class QuorateDriver(CoordinationDriverCachedRunWatchers):
    """A tooz coordinator for `quorate://host:port,host:port?timeout=30&namespace=default`.

    The URL also accepts the client's `token`, `ca`, `cert` and `key` options.
    """

    CHARACTERISTICS = (
        Characteristics.DISTRIBUTED_ACROSS_THREADS,
        Characteristics.DISTRIBUTED_ACROSS_PROCESSES,
        Characteristics.DISTRIBUTED_ACROSS_HOSTS,
        Characteristics.LINEARIZABLE,
        Characteristics.SEQUENTIAL,
        Characteristics.CAUSAL,
        Characteristics.SERIALIZABLE,
        Characteristics.SAME_VIEW_UNDER_PARTITIONS,
        Characteristics.SAME_VIEW_ACROSS_CLIENTS,
    )

    def __init__(self, member_id: bytes | str, parsed_url: Any, options: dict[str, Any]) -> None:
        member = encode_name(member_id)
        super().__init__(decode_name(member), parsed_url, options)
        values = utils.collapse(options)
        if unknown := sorted(values.keys() - OPTIONS):
            raise ToozError(f"unknown URL options: {', '.join(unknown)}; expected {', '.join(sorted(OPTIONS))}")
        try:
            self._timeout_s = float(values.get("timeout", TIMEOUT_S))
        except ValueError as error:
            raise ToozError(f"timeout: got {values['timeout']!r}, expected seconds", cause=error) from error
        self._endpoints = parsed_url.netloc or None
        self._credentials = {name: str(values[name]) for name in CREDENTIAL_OPTIONS if name in values}
        self._namespace = str(values.get("namespace", DEFAULT_NAMESPACE))
        self._member = member
        self._state: _DriverState | None = None

    def _start(self) -> None:
        with translate_errors():
            client = HeartbeatClient(self._endpoints, self._timeout_s, self._namespace, self._credentials)
        groups = ToozGroups(client, self._member)
        thread = ThreadPoolExecutor(1, "quorate-tooz")
        self._state = _DriverState(os.getpid(), client, groups, thread, {})

    def _stop(self) -> None:
        """Close the session, which releases everything that this member holds."""
        state = self._require_started()
        self._state = None
        state.thread.shutdown()
        state.client.close()

    def _require_started(self) -> _DriverState:
        if self._state is None:
            raise ToozError("the coordinator is not started; call start() first")
        if self._state.pid != os.getpid():
            raise ToozError("the coordinator was started before this process was forked; create a new one")
        return self._state

    def heartbeat(self) -> float:
        """Renew the session.

        Returns:
            Seconds until the next heartbeat is due.

        Raises:
            ToozError: The session had expired, so this member has lost its groups, locks and leaderships.
        """
        with translate_errors():
            if not self._require_started().client.heartbeat():
                cause = f"{self._member} sent no heartbeat for {self._timeout_s:g} s"
                raise ToozError(f"{cause} and has lost its groups, locks and leaderships")
        return self._timeout_s / HEARTBEATS_PER_TIMEOUT

    def create_group(self, group_id: bytes) -> CoordinatorResult[None]:
        return self._submit(lambda groups: groups.create(encode_name(group_id)))

    def get_groups(self) -> CoordinatorResult[list[bytes]]:
        return self._submit(lambda groups: [decode_name(group) for group in groups.list_names()])

    def delete_group(self, group_id: bytes) -> CoordinatorResult[None]:
        return self._submit(lambda groups: groups.delete(encode_name(group_id)))

    def join_group(self, group_id: bytes, capabilities: dict[str, Any] | None = None) -> CoordinatorResult[None]:
        def join(groups: ToozGroups) -> None:
            groups.join(encode_name(group_id), encode_capabilities(capabilities))
            self._joined_groups.add(group_id)

        return self._submit(join)

    def leave_group(self, group_id: bytes) -> CoordinatorResult[None]:
        def leave(groups: ToozGroups) -> None:
            self._joined_groups.discard(group_id)
            groups.leave(encode_name(group_id))

        return self._submit(leave)

    def update_capabilities(self, group_id: bytes, capabilities: dict[str, Any]) -> CoordinatorResult[None]:
        group = encode_name(group_id)
        return self._submit(lambda groups: groups.update_value(group, encode_capabilities(capabilities)))

    def get_members(self, group_id: bytes) -> CoordinatorResult[set[bytes]]:
        return self._submit(lambda groups: set(map(decode_name, groups.members(encode_name(group_id)))))

    def get_members_with_capabilities(self, group_id: bytes) -> CoordinatorResult[dict[bytes, Any]]:
        def fetch(groups: ToozGroups) -> dict[bytes, Any]:
            members = groups.members(encode_name(group_id))
            return {decode_name(name): decode_capabilities(member.value) for name, member in members.items()}

        return self._submit(fetch)

    def get_member_capabilities(self, group_id: bytes, member_id: bytes) -> CoordinatorResult[Any]:
        return self._submit(lambda groups: _member_info(groups, group_id, member_id)["capabilities"])

    def get_member_info(self, group_id: bytes, member_id: bytes) -> CoordinatorResult[dict[str, Any]]:
        """Fetch a member's `capabilities` and its join time, `created_at`."""
        return self._submit(lambda groups: _member_info(groups, group_id, member_id))

    def _submit(self, work: Callable[[ToozGroups], T]) -> CoordinatorResult[T]:
        """Queue an operation on the coordinator's single thread, so that operations run in the order of the calls."""
        state = self._require_started()
        return CoordinatorResult(state.thread.submit(translate_errors()(work), state.groups))

    def run_watchers(self, timeout: float | None = None) -> list[Any]:
        """Run the callbacks for members that joined or left, and take part in leader elections.

        This member tries to become the leader of each group for which it called `watch_elected_as_leader`.
        """
        results: list[Any] = super().run_watchers(timeout=timeout)
        self.run_elect_coordinator()
        return results

    def run_elect_coordinator(self) -> None:
        state = self._require_started()
        for group_id, hooks in list(self._hooks_elected_leader.items()):
            group = encode_name(group_id)
            if group in state.leaderships and not state.leaderships[group].lost:
                continue
            if leadership := state.client.try_acquire("election", group, self._member, 0):
                state.leaderships[group] = leadership
                hooks.run(LeaderElected(group_id, self._member_id))

    def stand_down_group_leader(self, group_id: bytes) -> bool:
        """Resign the leadership of a group, and return whether this member was its leader."""
        leadership = self._require_started().leaderships.pop(encode_name(group_id), None)
        return leadership is not None and release_grant(leadership)

    def get_leader(self, group_id: bytes) -> CoordinatorResult[Any]:
        """Fetch the member ID of the group's leader, or None if it has no leader."""

        def leader(_: ToozGroups) -> bytes | None:
            holder = self._require_started().client.election(encode_name(group_id), namespace=self._namespace).leader()
            return None if holder is None else decode_name(holder.owner)

        return self._submit(leader)

    def get_lock(self, name: bytes) -> QuorateLock:
        return QuorateLock(name, lambda: self._require_started().client, self._member)


def _member_info(groups: ToozGroups, group_id: bytes, member_id: bytes) -> dict[str, Any]:
    group = encode_name(group_id)
    name = encode_name(member_id)
    member = groups.members(group).get(name)
    if member is None:
        raise MemberNotJoined(group, name)
    return {"capabilities": decode_capabilities(member.value), "created_at": member.since}

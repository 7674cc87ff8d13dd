"""tooz groups. A key-value entry records that a group exists, and a Quorate membership tracks its members.

Invariants:
- A deleted group has no members. Deletion first marks the group as closing and then checks for members. Joining first
  adds the member and then checks for that mark. If the two race, at least one notices the other.
- If two processes join under the same name, only the first becomes a member.
"""

import contextlib
from typing import Any, NoReturn

from tooz.coordination import GroupAlreadyExist, GroupNotCreated, GroupNotEmpty, MemberAlreadyExist, MemberNotJoined

from quorate.api.kv import KeyValueInfo
from quorate.api.locks import HolderInfo
from quorate.client.coordination.grants import Leadership
from quorate.contrib.tooz.codec import (
    GROUP_KEY_PREFIX,
    decode_group_name,
    decode_group_state,
    encode_group_state,
    group_to_key,
    has_hashed_key,
)
from quorate.contrib.tooz.heartbeat import HeartbeatClient, release_grant
from quorate.errors import ConflictError, LeaseLostError, NotFoundError

OPEN, CLOSING = "open", "closing"


class ToozGroups:
    """Group operations on behalf of one member. Not thread-safe."""

    def __init__(self, client: HeartbeatClient, member: str) -> None:
        self._client = client
        self._namespace = client.namespace
        self._member = member
        self._joined: dict[str, Leadership] = {}

    def create(self, group: str) -> None:
        if has_hashed_key(group):
            self._holders(group)  # The cluster rejects a name that is too long for a membership.
        try:
            self._put(group, OPEN, 0)
        except ConflictError:
            raise GroupAlreadyExist(group) from None

    def list_names(self) -> list[str]:
        """Return the names of all groups."""
        entries = self._client.kv.list(GROUP_KEY_PREFIX, namespace=self._namespace)
        return [decode_group_name(entry.key, entry.value) for entry in entries]

    def delete(self, group: str) -> None:
        while True:
            entry = self._get_entry(group)
            with contextlib.suppress(ConflictError):  # retry after a concurrent join or deletion
                is_closing = decode_group_state(entry.value) == CLOSING
                version = entry.version if is_closing else self._put(group, CLOSING, entry.version)
                if self._holders(group):
                    self._put(group, OPEN, version)
                    raise GroupNotEmpty(f"Group {group} has members")
                self._client.kv.delete(group_to_key(group), expect=version, namespace=self._namespace)
                return

    def members(self, group: str) -> dict[str, HolderInfo]:
        """Return a group's members by name. If the group is being deleted or recreated during the read, read again."""
        while True:
            entry = self._get_entry(group)
            holders = self._holders(group)
            if not holders or self._get_entry(group).version == entry.version:
                return {holder.owner: holder for holder in reversed(holders)}

    def join(self, group: str, value: Any) -> None:
        grant = self._client.acquire("membership", group, self._member, 0, value=value)
        before = self._joined.get(group)
        first = next((holder.fence for holder in self._holders(group) if holder.owner == self._member), None)
        if first != grant.fence or (before is not None and before.fence == grant.fence):
            release_grant(grant)
            raise MemberAlreadyExist(group, self._member)
        try:
            self._abort_deletion(group)
        except GroupNotCreated:
            release_grant(grant)
            raise
        self._joined[group] = grant

    def update_value(self, group: str, value: Any) -> None:
        """Replace the metadata (tooz "capabilities") that this member publishes to the group."""
        try:
            if group in self._joined:
                self._joined[group].proclaim(value)
                return
        except (ConflictError, NotFoundError):
            del self._joined[group]
        self._raise_not_member(group)

    def leave(self, group: str) -> None:
        """Remove this member's ID from a group, even if it was a different process that joined with that ID."""
        grant = self._joined.pop(group, None)
        with contextlib.suppress(LeaseLostError, ConflictError, NotFoundError):
            if grant is not None:
                grant.release()
                return
            for holder in self._holders(group):
                if holder.owner == self._member:
                    membership = self._client.membership(group, namespace=self._namespace)
                    reason = "removed by another process with the same member ID"
                    membership.force_release(reason, fence=holder.fence, immediate=True)
                    return
        self._raise_not_member(group)

    def _get_entry(self, group: str) -> KeyValueInfo:
        try:
            return self._client.kv.get(group_to_key(group), namespace=self._namespace)
        except NotFoundError:
            raise GroupNotCreated(group) from None

    def _abort_deletion(self, group: str) -> None:
        """Interrupt another process's deletion of a group by clearing the group's "closing" flag.

        That process must then check again that the group is empty before it can delete the group.
        """
        while decode_group_state((entry := self._get_entry(group)).value) == CLOSING:
            with contextlib.suppress(ConflictError):
                self._put(group, OPEN, entry.version)
                return

    def _put(self, group: str, state: str, expect: int) -> int:
        value = encode_group_state(group, state)
        return self._client.kv.put(group_to_key(group), value, expect=expect, namespace=self._namespace)

    def _holders(self, group: str) -> tuple[HolderInfo, ...]:
        """Return the members in the order in which they joined."""
        return self._client.membership(group, namespace=self._namespace).members()

    def _raise_not_member(self, group: str) -> NoReturn:
        self._get_entry(group)
        raise MemberNotJoined(group, self._member)

"""Groups that are there without members, and members that are there once.

Laws:
- A group is a kept value, its members are those of the membership with its name. Nobody joins what is deleted: who
  deletes says so first and looks for members then; who joins is a member first and looks then whether somebody said so.
- Of two with the same name the one that came first is the member.
"""

import contextlib
from typing import Any, NoReturn

from tooz.coordination import GroupAlreadyExist, GroupNotCreated, GroupNotEmpty, MemberAlreadyExist, MemberNotJoined

from quorate.client.coordination.grants import Leadership
from quorate.client.coordination.holders import PartyInfo
from quorate.client.coordination.specs import membership_spec
from quorate.client.resources.kv import ValueInfo
from quorate.contrib.tooz.codec import GROUP_KEY_PREFIX, group_to_key, key_to_group
from quorate.contrib.tooz.heartbeat import HeartbeatClient
from quorate.errors import ConflictError, LeaseLostError, NotFoundError

OPEN, CLOSING = "open", "closing"


class ToozGroups:
    """As one member sees them. Used by one thread at a time."""

    def __init__(self, client: HeartbeatClient, namespace: str, member: str) -> None:
        self._client = client
        self._namespace = namespace
        self._member = member
        self._joined: dict[str, Leadership] = {}

    # --- groups -------------------------------------------------------------------------------------------------------

    def create(self, group: str) -> None:
        try:
            self._put(group, OPEN, 0)
        except ConflictError:
            raise GroupAlreadyExist(group) from None

    def list_names(self) -> list[str]:
        """Their names, in order."""
        found = self._client.kv.list(GROUP_KEY_PREFIX, namespace=self._namespace)
        return [key_to_group(value.key) for value in found]

    def delete(self, group: str) -> None:
        while True:
            found = self._get_entry(group)
            with contextlib.suppress(ConflictError):  # somebody joins, or deletes it too: look again
                version = found.version if found.value == CLOSING else self._put(group, CLOSING, found.version)
                if self._holders(group):
                    self._put(group, OPEN, version)
                    raise GroupNotEmpty(f"Group {group} has members")
                self._client.kv.delete(group_to_key(group), expect=version, namespace=self._namespace)
                return

    # --- members ------------------------------------------------------------------------------------------------------

    def members(self, group: str) -> dict[str, PartyInfo]:
        """Of one moment at which there was the group: it is the same before and after."""
        while True:
            found = self._get_entry(group)
            holders = self._holders(group)
            if not holders or self._get_entry(group).version == found.version:
                return {one.owner: one for one in reversed(holders)}

    def join(self, group: str, value: Any) -> None:
        grant = self._client.acquire(
            membership_spec(group, value, self._namespace, self._client.ttl_s), self._member, 0
        )
        before = self._joined.get(group)
        first = next((one.fence for one in self._holders(group) if one.owner == self._member), None)
        if first != grant.fence or (before is not None and before.fence == grant.fence):
            self._release_quietly(grant)
            raise MemberAlreadyExist(group, self._member)
        try:
            self._abort_deletion(group)
        except GroupNotCreated:
            self._release_quietly(grant)
            raise
        self._joined[group] = grant

    def update_value(self, group: str, value: Any) -> None:
        """Instead of what this member said when it joined."""
        try:
            if group in self._joined:
                self._joined[group].proclaim(value)
                return
        except (ConflictError, NotFoundError):
            del self._joined[group]
        self._raise_not_member(group)

    def leave(self, group: str) -> None:
        """Also for another program that joined under this member's name."""
        grant = self._joined.pop(group, None)
        try:
            if grant is not None:
                grant.release()
                return
            for one in self._holders(group):
                if one.owner == self._member:
                    there = self._client.membership(group, namespace=self._namespace)
                    there.force_release("left by another program of its name", fence=one.fence)
                    return
        except (LeaseLostError, ConflictError, NotFoundError):
            pass
        self._raise_not_member(group)

    # --- how it stands ------------------------------------------------------------------------------------------------

    def _get_entry(self, group: str) -> ValueInfo:
        try:
            return self._client.kv.get(group_to_key(group), namespace=self._namespace)
        except NotFoundError:
            raise GroupNotCreated(group) from None

    def _abort_deletion(self, group: str) -> None:
        """Whoever is about to delete it has to look again."""
        while (found := self._get_entry(group)).value == CLOSING:
            with contextlib.suppress(ConflictError):
                self._put(group, OPEN, found.version)
                return

    def _put(self, group: str, state: str, expect: int) -> int:
        return self._client.kv.put(group_to_key(group), state, expect=expect, namespace=self._namespace)

    def _holders(self, group: str) -> tuple[PartyInfo, ...]:
        """Those who came first stand first."""
        return self._client.membership(group, namespace=self._namespace).members()

    def _raise_not_member(self, group: str) -> NoReturn:
        """What only a member may do."""
        self._get_entry(group)
        raise MemberNotJoined(group, self._member)

    def _release_quietly(self, grant: Leadership) -> None:
        with contextlib.suppress(LeaseLostError):
            grant.release()

"""What both clients offer beside tasks: the same names with the same meanings.

Law: nothing is asked of the cluster here. In `AsyncClient` what is returned is awaited, and entered with `async with`.
"""

from abc import ABC, abstractmethod
from collections.abc import Sequence
from typing import Any, Generic, TypeVar

from quorate.client.coordination.arrivals import TIMEOUT_S, BarrierSpec, BarrierStyle, OnDeath
from quorate.client.coordination.limiter import LimiterSpec
from quorate.client.coordination.specs import (
    DEFAULT_NAMESPACE,  # fmt: skip
    TTL_S,  # fmt: skip
    LockSpec,  # fmt: skip
    election_spec,  # fmt: skip
    lock_spec,  # fmt: skip
    membership_spec,  # fmt: skip
    ring_spec,  # fmt: skip
    semaphore_spec,  # fmt: skip
)

H = TypeVar("H")
"""What is held: a lock, permits, the token of a ring."""
E = TypeVar("E")
B = TypeVar("B")
L = TypeVar("L")
M = TypeVar("M")
R = TypeVar("R")
V = TypeVar("V")


class CoordinationFactories(ABC, Generic[H, E, B, L, M, R, V]):
    """Of locks and their like, elections, barriers, latches, memberships, rate limiters and votes, one kind each."""

    def lock(
        self,
        *names: str,
        ttl: float = TTL_S,
        wait: float | None = None,
        shared: bool = False,
        priority: int = 0,
        delay: float = 0,
        namespace: str = DEFAULT_NAMESPACE,
    ) -> H:
        """`with client.lock("door") as grant:` holds it as long as the block runs and this program lives.

        Several names are taken together, or none. ttl: if nothing is heard of this program for so many seconds, another
        may have it. wait: seconds, None for as long as it takes. shared: beside others who only read. delay: if this
        program dies, nobody gets it for so many seconds more.
        """
        return self._make_lock(lock_spec(names, namespace, ttl, shared, priority, delay), wait)

    def semaphore(
        self,
        name: str,
        limit: int,
        *,
        permits: int = 1,
        ttl: float = TTL_S,
        wait: float | None = None,
        priority: int = 0,
        namespace: str = DEFAULT_NAMESPACE,
    ) -> H:
        """So many `permits` of the `limit` that all who use it share, and all have to name alike. Else as `lock`."""
        return self._make_lock(semaphore_spec(name, limit, permits, namespace, ttl, priority), wait)

    def election(  # noqa: PLR0913  # keywords that one seldom needs, each with its default
        self,
        name: str,
        value: Any = None,
        *,
        ttl: float = TTL_S,
        wait: float | None = None,
        priority: int = 0,
        region: str = "",
        prefer: Sequence[str] = (),
        heartbeat: float | None = None,
        namespace: str = DEFAULT_NAMESPACE,
    ) -> E:
        """`with client.election("head", value="10.0.0.7:80") as leadership:` waits until this program leads.

        value: what everybody can see of the leader. Who waits with a higher `priority` goes first, and so does who is
        in a `region` that stands further to the front in `prefer`; a leader is not deposed for them. heartbeat: seconds
        from one life sign to the next, a fifth of the `ttl` if it is not said. Else as `lock`.
        """
        wanted = election_spec(name, value, namespace, ttl, priority, region, prefer)._replace(
            renew_interval_s=heartbeat
        )
        return self._make_election(wanted, wait)

    def ring(
        self,
        name: str,
        *,
        priority: int = 0,
        hold: float = 10.0,
        ttl: float = TTL_S,
        wait: float | None = None,
        namespace: str = DEFAULT_NAMESPACE,
    ) -> H:
        """`with client.ring("round", priority=3) as turn:` waits for the token, and passes it on.

        It goes from the highest `priority` to the lowest of those who wait for it, and begins anew. hold: after so many
        seconds the next has it, whatever the holder does. Else as `lock`.
        """
        return self._make_lock(ring_spec(name, priority, hold, namespace, ttl), wait)

    def barrier(
        self,
        name: str,
        parties: int,
        *,
        party: str = "",
        timeout: float = TIMEOUT_S,
        style: BarrierStyle = "again",
        on_death: OnDeath = "break",
        ttl: float = TTL_S,
        namespace: str = DEFAULT_NAMESPACE,
    ) -> B:
        """`client.barrier("step", 3).wait()` goes on when three are there, in whichever programs.

        party: a name that no other has; who is started again under it takes its own place. timeout: seconds; if not
        all are there by then, none passes. style: "once" stays open when it has been passed; of a "double" one those
        who enter together (`with`) leave together. on_death: what the death of a party does, "break" or "shrink".
        """
        terms = {"parties": parties, "style": style, "on_death": on_death}
        return self._make_barrier(BarrierSpec("barrier", name, namespace, ttl, terms), party, timeout)

    def latch(self, name: str, count: int, *, namespace: str = DEFAULT_NAMESPACE) -> L:
        """Opens for all who `wait` when so many have counted down; everybody says the same `count`."""
        return self._make_latch(BarrierSpec("latch", name, namespace, options={"count": count}))

    def membership(
        self, name: str, value: Any = None, *, member: str = "", ttl: float = TTL_S, namespace: str = DEFAULT_NAMESPACE
    ) -> M:
        """`with client.membership("workers", value={"host": "a"}):` is a member as long as the block runs.

        value: what the others can see of it. member: by which name; that of the thread or asyncio task, if it is not
        said. Without joining, `members()` and `observe()` say who is there. `quorate.responsible` says who does what.
        """
        return self._make_membership(membership_spec(name, value, namespace, ttl), member)

    def limiter(self, name: str, rate: int, *, per: float = 1, burst: int = 0, namespace: str = DEFAULT_NAMESPACE) -> R:
        """`client.limiter("gateway", 100).take()` returns when it may be done.

        All who ask together do it `rate` times in `per` seconds. burst: so many at once, as many as `rate` if it is not
        said. All who use it name the same.
        """
        return self._make_limiter(LimiterSpec(name, rate, per, burst or rate, namespace))

    def vote(self, name: str, *, namespace: str = DEFAULT_NAMESPACE) -> V:
        """`client.vote("plan").propose(value, ["a", "b", "c"])`; each voter casts; who asks hears the result."""
        return self._make_vote(name, namespace)

    # --- as each client makes them ------------------------------------------------------------------------------------

    @abstractmethod
    def _make_lock(self, wanted: LockSpec, wait: float | None) -> H: ...

    @abstractmethod
    def _make_election(self, wanted: LockSpec, wait: float | None) -> E: ...

    @abstractmethod
    def _make_barrier(self, gate: BarrierSpec, party: str, timeout: float) -> B: ...

    @abstractmethod
    def _make_latch(self, gate: BarrierSpec) -> L: ...

    @abstractmethod
    def _make_membership(self, wanted: LockSpec, member: str) -> M: ...

    @abstractmethod
    def _make_limiter(self, rate: LimiterSpec) -> R: ...

    @abstractmethod
    def _make_vote(self, name: str, namespace: str) -> V: ...

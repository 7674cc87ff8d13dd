"""The `failures` section of the cluster file: default retry policy, circuit breakers and recovery plugins."""

from typing import Annotated

import msgspec
from msgspec import Meta

from quorate.scheduling.model.breaker import DEFAULT_PEER_RULE, BreakerRule, Failures, Percent, Probes
from quorate.scheduling.model.task import Retry

BreakerSeconds = Annotated[float, Meta(ge=0.1, le=86_400, description="seconds, from 0.1 to 86,400")]
RecoveryName = Annotated[
    str, Meta(pattern=r"^([a-z0-9][a-z0-9._-]{0,62})?\Z", description="a plugin name or an empty string")
]


class HandlerBreakerConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Default circuit breaker for handlers that do not declare their own."""

    enabled: bool = False
    """Whether the circuit breaker is active."""
    failures: Failures = 5
    """Minimum number of failed attempts in the window for the circuit to open."""
    percent: Percent = 50
    """Minimum percentage of failed attempts in the window for the circuit to open."""
    window_s: BreakerSeconds = 60.0
    """Length of the window in which attempts are counted, in seconds."""
    open_s: BreakerSeconds = 30.0
    """Seconds that the circuit stays open before it allows probe attempts."""
    probes: Probes = 1
    """Number of successful probe attempts that close the circuit."""

    @property
    def rule(self) -> BreakerRule | None:
        """The breaker's policy, or None if it is disabled."""
        window_ms, open_ms = round(self.window_s * 1000), round(self.open_s * 1000)
        return BreakerRule(self.failures, self.percent, window_ms, open_ms, self.probes) if self.enabled else None


class PeerBreakerConfig(HandlerBreakerConfig, frozen=True):
    """Circuit breaker that stops assigning tasks to a peer where attempts fail more often than on other peers."""

    enabled: bool = True
    failures: Failures = DEFAULT_PEER_RULE.failures
    percent: Percent = DEFAULT_PEER_RULE.percent


class RecoveryConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Recovery plugin for each failure type. An empty name selects the built-in behavior."""

    handler_error: RecoveryName = ""
    """Plugin for exceptions raised by a handler."""
    timeout: RecoveryName = ""
    """Plugin for attempts that time out."""
    resources: RecoveryName = ""
    """Plugin for attempts that run out of resources."""
    peer_lost: RecoveryName = ""
    """Recovery plugin that decides what happens to a task if the peer running it fails.

    The plugin is called in advance, when the task is submitted, and its decision is stored with the task.
    """
    dependency: RecoveryName = ""
    """Recovery plugin that decides what happens to a task if one of its dependencies fails.

    The plugin is called in advance, when the task is submitted, and its decision is stored with the task.
    """
    poison: RecoveryName = ""
    """Recovery plugin that decides what happens to a task suspected of crashing peers (see `limits.poison_limit`).

    The plugin is called in advance, when the task is submitted, and its decision is stored with the task.
    """
    deadline: RecoveryName = ""
    """Recovery plugin that decides what happens to a task if it misses its deadline.

    The plugin is called in advance, when the task is submitted, and its decision is stored with the task.
    """


class FailuresConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Cluster-wide defaults for failure handling."""

    retry: Retry = Retry()
    """Default retry policy, used when neither the task, its handler nor its namespace sets one."""
    handler_breaker: HandlerBreakerConfig = HandlerBreakerConfig()
    """Default circuit breaker for each handler."""
    peer_breaker: PeerBreakerConfig = PeerBreakerConfig()
    """Circuit breaker for each peer."""
    recovery: RecoveryConfig = RecoveryConfig()
    """Recovery plugins by failure type."""

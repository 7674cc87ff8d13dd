"""The handle of a fault in a simulated cluster."""

from collections.abc import Sequence
from types import TracebackType

from quorate.netsim.world.faults.registry import ActiveFault


class InjectedFault:
    """A fault that a `Cluster` has injected.

    It ends when its `with` block exits, its duration elapses, `end` is called, or the cluster is healed.
    """

    def __init__(self, name: str, rules: Sequence[ActiveFault]) -> None:
        self.name = name
        self._rules = rules

    @property
    def is_over(self) -> bool:
        """Whether the fault has ended."""
        return not any(rule.is_active for rule in self._rules)

    def end(self) -> None:
        """End the fault now. Further calls do nothing."""
        for rule in self._rules:
            rule.end()

    def __enter__(self) -> "InjectedFault":
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.end()

    def __repr__(self) -> str:
        return f"<{self.name}{', over' if self.is_over else ''}>"

"""Typed task submission for a simulated cluster, modeled on `quorate.Client`."""

from collections.abc import Coroutine, Iterable, Mapping
from typing import TYPE_CHECKING, Any, ParamSpec, TypeVar, Unpack, overload

from quorate.client.protocol.tasks import RequestFactory, TaskOptions, TypedHandler, build_task_request
from quorate.testing.handle import Handle

if TYPE_CHECKING:
    from quorate.testing.cluster import Cluster

P = ParamSpec("P")
R = TypeVar("R")


class Submitter:
    """Submits tasks to a simulated cluster with fixed options, and optionally through a fixed peer."""

    def __init__(self, cluster: "Cluster", options: TaskOptions, via: str | None) -> None:
        self._cluster = cluster
        self._options = options
        self._via = via

    def options(self, **options: Unpack[TaskOptions]) -> "Submitter":
        """Set task options, as in `cluster.options(key="o-1").submit(...)`.

        Args:
            **options: See `TaskOptions`.

        Returns:
            A submitter that applies the options.
        """
        return Submitter(self._cluster, {**self._options, **options}, self._via)

    def via(self, peer: str) -> "Submitter":
        """Submit through one peer, without failover.

        Args:
            peer: Peer ID.

        Returns:
            A submitter that uses only that peer.
        """
        return Submitter(self._cluster, self._options, peer)

    @overload
    def submit(
        self, handler: TypedHandler[P, Coroutine[Any, Any, R]], /, *args: P.args, **kwargs: P.kwargs
    ) -> Handle[R]: ...
    @overload
    def submit(self, handler: TypedHandler[P, R], /, *args: P.args, **kwargs: P.kwargs) -> Handle[R]: ...
    @overload
    def submit(self, handler: RequestFactory[P], /, *args: P.args, **kwargs: P.kwargs) -> Handle[Any]: ...
    @overload
    def submit(self, handler: str, /, *args: Any, **kwargs: Any) -> Handle[Any]: ...
    def submit(self, handler: Any, /, *args: Any, **kwargs: Any) -> Handle[Any]:
        """Submit a task, advancing time until a majority has stored it.

        Args:
            handler: A function decorated with `@quorate.task`, or a handler name.
            *args: Positional arguments for the handler.
            **kwargs: Keyword arguments for the handler.

        Returns:
            A handle for the task.

        Raises:
            TypeError: The arguments do not match the handler's signature.
            QuorateError: The submission failed, with the same error that `quorate.Client` would raise.
        """
        return self.submit_many([build_task_request(handler, args, kwargs, self._options)])[0]

    def submit_many(self, tasks: Iterable[Mapping[str, Any]]) -> list[Handle[Any]]:
        """Submit several tasks atomically.

        Args:
            tasks: Task requests, such as `charge.request("o-1", 999)`.

        Returns:
            One handle per task, in order.
        """
        return self._cluster.submit_tasks(tasks, self._via)

"""The option `--only` of the commands that act on one peer after another, and their notes on the peers left out."""

from collections.abc import Iterable

from quorate.api.cluster import MemberInfo
from quorate.cli.common.errors import CommandError
from quorate.cli.common.output import warn

WORKER_ADVICE = "Replace workers through their supervisor, or send them SIGHUP to load new code."


def parse_only(only: str) -> list[str]:
    """Return the peer IDs in the option. Raise `CommandError` if one is that of a worker."""
    from quorate.consensus.protocol.members import is_temporary

    peers = [name for name in only.split(",") if name]
    if worker := next(filter(is_temporary, peers), None):
        raise CommandError(f"--only cannot name the worker {worker!r}, because it has no address.", WORKER_ADVICE)
    return peers


def report_workers(members: Iterable[MemberInfo]) -> None:
    if count := sum(member.role == "worker" for member in members):
        warn(f"This command leaves out {count} worker{'' if count == 1 else 's'}. {WORKER_ADVICE}")

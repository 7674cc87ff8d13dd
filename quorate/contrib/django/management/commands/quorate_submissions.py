"""The command `manage.py quorate_submissions`."""

from argparse import ArgumentParser
from typing import Any

from django.core.management.base import BaseCommand, CommandError

from quorate.contrib.django.backend import backlog


class Command(BaseCommand):
    help = "List, retry or discard the transactional submissions that have not been delivered, or print their metrics."

    def add_arguments(self, parser: ArgumentParser) -> None:
        parser.add_argument("action", choices=["list", "retry", "discard", "metrics"])
        parser.add_argument("ids", nargs="*", metavar="ID", help="The submissions to retry or discard.")
        parser.add_argument("--rejected", action="store_true", help="Select all rejected submissions.")

    def handle(self, *, action: str, ids: list[str], rejected: bool, **_: Any) -> None:
        selected = (each for each in backlog.list() if each.state == "rejected" or not rejected)
        if action in ("retry", "discard"):
            if bool(ids) == rejected:
                raise CommandError(f"{action} needs either IDs or --rejected")
            self._change(action, ids or [each.id for each in selected])
        elif ids:
            raise CommandError(f"{action} takes no IDs")
        elif action == "metrics":
            self.stdout.write(backlog.render_metrics().decode(), ending="")
        else:
            for each in selected:
                subject = f"signal to {each.target}" if each.target else each.handler
                fields = (each.id, each.state, each.created_at.isoformat(timespec="seconds"), subject, each.error)
                self.stdout.write("\t".join(fields))

    def _change(self, action: str, ids: list[str]) -> None:
        change = backlog.retry if action == "retry" else backlog.discard
        unchanged = [each for each in ids if not change(each)]
        self.stdout.write(
            f"{'Retried' if action == 'retry' else 'Discarded'} {len(ids) - len(unchanged):,} of {len(ids):,}."
        )
        if unchanged:
            reason = "is not a rejected submission" if action == "retry" else "does not exist or is being sent"
            raise CommandError(f"{unchanged[0]} {reason}")

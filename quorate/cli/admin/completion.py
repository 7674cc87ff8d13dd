"""The `quorate completion` command."""

import click
from click.shell_completion import get_completion_class

from quorate.cli.common.errors import CommandError, ExitCode


@click.command()
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]))
def completion(shell: str) -> None:
    """Print a shell completion script."""
    kind = get_completion_class(shell)
    if kind is None:
        raise CommandError(
            f"There is no completion for {shell} here.", "bash, zsh and fish are known.", ExitCode.REJECTED
        )
    root = click.get_current_context().find_root().command
    click.echo(kind(root, {}, "quorate", "_QUORATE_COMPLETE").source())


COMMANDS = {"completion": completion}

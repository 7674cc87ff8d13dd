"""The `quorate completion` command."""

import click
from click.shell_completion import get_completion_class

from quorate.cli.common.errors import CommandError, ExitCode
from quorate.cli.common.help import examples


@click.command(
    epilog=examples(
        "completion bash >> ~/.bashrc",
        "completion zsh >> ~/.zshrc",
        "completion fish > ~/.config/fish/completions/quorate.fish",
    )
)
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]))
def completion(shell: str) -> None:
    """Print a shell completion script."""
    kind = get_completion_class(shell)
    if kind is None:
        raise CommandError(f"Completion is not available for {shell}.", "Use bash, zsh or fish.", ExitCode.REJECTED)
    root = click.get_current_context().find_root().command
    click.echo(kind(root, {}, "quorate", "_QUORATE_COMPLETE").source())

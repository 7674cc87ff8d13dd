"""The `quorate netsim` command group."""

import click

from quorate.cli.common.help import LazyGroup

SECTIONS = {
    "Simulation": ("netsim.run", "netsim.replay"),
    "Real systems": ("netsim.live", "netsim.check"),
}


@click.group(cls=LazyGroup, sections=SECTIONS)
def netsim() -> None:
    """Test the cluster with simulated faults (provisional).

    The simulator runs the production peer code with simulated clocks, networks, disks and clients. A seed produces the
    same run on every machine.
    """

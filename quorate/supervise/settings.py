"""Load the settings of a standby candidate from TOML or YAML, reporting all invalid fields at once."""

from collections.abc import Mapping
from pathlib import Path
from types import MappingProxyType
from typing import Annotated

from msgspec import Meta, Struct, structs

from quorate.conversion.settings import SettingsConverter
from quorate.errors import QuorateError
from quorate.supervise.lease import StopPolicy

HEARTBEAT_S = 1.0
INTERVAL_S = 30.0
HEARTBEAT_FRACTION = 1 / 5
"""The upper limit of the default heartbeat interval, as a fraction of `liveness_check_interval`.

Several heartbeats in a row can thus fail before another instance takes over.
"""
ELECTION_ALLOWANCE_S = 0.5
"""Seconds by which the session TTL is shorter than `liveness_check_interval`.

This leaves time during a takeover for a Raft election and for starting the command.
"""

Name = Annotated[str, Meta(pattern=r"^[^/]{1,127}\Z", description="a name of 1 to 127 characters without `/`")]
"""A group or task name. The limit ensures that `GROUP/TASK` is a valid election name."""


class StandbySettingsError(QuorateError, ValueError):
    """The standby settings are invalid. The message names the file and the fields."""


class StandbySettings(Struct, frozen=True):
    """The settings of a standby candidate. Times are in seconds, and the field names match the settings file."""

    task_id: Name
    """Name of the job. Only one of the instances with this job name and group is active at a time."""
    group_id: Name
    """Name of the standby group."""
    heartbeat_frequency: Annotated[float, Meta(ge=0.1, le=86_400, description="0.1 to 86,400 seconds")] = HEARTBEAT_S
    """Time between lease renewals."""
    liveness_check_interval: Annotated[float, Meta(ge=2, le=86_400, description="2 to 86,400 seconds")] = INTERVAL_S
    """Time without a renewal before another candidate takes over. The takeover may need up to one more second."""

    @property
    def election(self) -> str:
        """The name of the election that selects the active instance."""
        return f"{self.group_id}/{self.task_id}"

    @property
    def ttl_s(self) -> float:
        """The TTL of the active instance's lease, which is slightly shorter than `liveness_check_interval`.

        The active instance and the Raft leader may fail together if they share a host. The new Raft leader then
        restarts the lease timer, so a standby takes over about a second late. The shorter TTL offsets part of that
        delay.
        """
        return self.liveness_check_interval - ELECTION_ALLOWANCE_S

    def stop_policy(self) -> StopPolicy:
        """Return the SIGTERM and SIGKILL timing for the supervised command.

        Raise `ValueError` if the heartbeats are too rare to stop the command within its lease.
        """
        return StopPolicy.for_session(self.ttl_s, self.heartbeat_frequency)


def read_settings(path: Path, overrides: Mapping[str, object] = MappingProxyType({})) -> StandbySettings:
    """Read a settings file and apply `overrides`.

    Raises:
        StandbySettingsError: The file cannot be parsed, or a setting is invalid.
        OSError: The file cannot be read.
    """
    try:
        values = _load_file(path)
        return parse_settings({**values, **overrides} if isinstance(values, Mapping) else values)
    except ValueError as error:
        raise StandbySettingsError(f"{path}: {error}") from error


def parse_settings(values: object) -> StandbySettings:
    """Validate a mapping of settings and fill in defaults, or raise `StandbySettingsError`."""
    if not isinstance(values, Mapping):
        raise StandbySettingsError("expected a mapping of settings, such as `group_id: billing`")
    converter = SettingsConverter("`quorate docs guide/standby`")
    settings = converter.convert_struct(StandbySettings, dict(values), "")
    if converter.problems or not isinstance(settings, StandbySettings):
        raise StandbySettingsError(" ".join(f"{key}: {text}. Fix: {fix}." for key, text, fix in converter.problems))
    if values.get("heartbeat_frequency") is None:
        heartbeat_s = min(HEARTBEAT_S, settings.liveness_check_interval * HEARTBEAT_FRACTION)
        settings = structs.replace(settings, heartbeat_frequency=heartbeat_s)
    try:
        settings.stop_policy()
    except ValueError as error:
        raise StandbySettingsError(f"heartbeat_frequency: {error}") from error
    return settings


def _load_file(path: Path) -> object:
    if path.suffix == ".toml":
        import tomllib

        return tomllib.loads(path.read_text("utf-8"))
    if path.suffix in (".yaml", ".yml"):
        import yaml

        try:
            return yaml.safe_load(path.read_text("utf-8"))
        except yaml.YAMLError as error:
            raise ValueError(" ".join(str(error).split())) from error
    raise ValueError(f"got a file named *{path.suffix}, expected .toml, .yaml or .yml")

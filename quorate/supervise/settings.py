"""The settings of one candidate of a standby group, from a TOML or YAML file.

Law: a wrong file is refused as a whole, with every wrong field named and what to write instead.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, fields
from pathlib import Path
from types import MappingProxyType
from typing import Any

from quorate.supervise.lease import StopPolicy

HEARTBEAT_S = 1.0
INTERVAL_S = 30.0
MIN_INTERVAL_S = 2.0
MAX_INTERVAL_S = 86_400.0
MAX_NAME_LENGTH = 127
"""Both of them and what stands between fit into the name of an election."""
HEARTBEAT_FRACTION = 1 / 5
"""Of the interval: a heartbeat that nobody chose leaves time for four more, should one be late or lost."""
ELECTION_ALLOWANCE_S = 0.5
"""What an election of the cluster's leader may take beyond a second, and the start of the command after it."""


class StandbySettingsError(ValueError):
    """Says which file and which fields."""


@dataclass(frozen=True, slots=True)
class StandbySettings:
    """Times in seconds. The names are promised to users, so they carry no unit."""

    task_id: str
    """What is run: one candidate at a time runs it."""
    group_id: str
    """Who stands by for whom."""
    heartbeat_frequency: float = HEARTBEAT_S
    """The token is renewed once in so many seconds."""
    liveness_check_interval: float = INTERVAL_S
    """After so many seconds without a renewal another candidate takes over, or a second later at most."""

    @property
    def election(self) -> str:
        """The token is an election that all candidates stand in: this is its name."""
        return f"{self.group_id}/{self.task_id}"

    @property
    def ttl_s(self) -> float:
        """Of the session that the token hangs on. If what died also led the cluster, sessions count anew from the
        moment at which another peer leads, about a second later. This much less makes up for it."""
        return self.liveness_check_interval - ELECTION_ALLOWANCE_S

    def stop_policy(self, grace_s: float | None = None) -> StopPolicy:
        """Raises ValueError where `grace_s` does not fit."""
        return StopPolicy.for_session(self.ttl_s, self.heartbeat_frequency, grace_s)


def read_settings(path: Path, said: Mapping[str, object] = MappingProxyType({})) -> StandbySettings:
    """said: elsewhere, and wins over the file. Raises BadSettings, OSError."""
    try:
        given = _load_file(path)
        return parse_settings({**given, **said} if isinstance(given, Mapping) else given)
    except ValueError as error:
        raise StandbySettingsError(f"{path}: {error}") from error


def parse_settings(given: object) -> StandbySettings:
    """Without a heartbeat_frequency it is 1 s, or more often where the interval is short. Raises BadSettings."""
    if not isinstance(given, Mapping):
        raise StandbySettingsError("expected names with values, e.g. group_id: billing")
    problems = list(_find_problems(given))
    if problems:
        raise StandbySettingsError("; ".join(problems))
    heartbeat_s = min(HEARTBEAT_S, given.get("liveness_check_interval", INTERVAL_S) * HEARTBEAT_FRACTION)
    settings = StandbySettings(**{"heartbeat_frequency": heartbeat_s, **given})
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


def _find_problems(given: Mapping[Any, Any]) -> Iterator[str]:
    known = [field.name for field in fields(StandbySettings)]
    for name in given:
        if name not in known:
            yield f"{name}: there is no such setting; there are {', '.join(known)}"
    for name in ("task_id", "group_id"):
        value = given.get(name)
        if not isinstance(value, str) or not 0 < len(value) <= MAX_NAME_LENGTH:
            yield f"{name}: got {_format_value(value)}, expected a name of 1 to {MAX_NAME_LENGTH} characters, in quotes"
        elif "/" in value:
            yield f"{name}: got {_format_value(value)}, expected a name without `/`"
    for name, least in (("heartbeat_frequency", 0.1), ("liveness_check_interval", MIN_INTERVAL_S)):
        value = given.get(name, least)
        is_number = isinstance(value, int | float) and not isinstance(value, bool)
        if not is_number or not least <= value <= MAX_INTERVAL_S:
            yield f"{name}: got {_format_value(value)}, expected {least:g} to {MAX_INTERVAL_S:g} seconds"


def _format_value(value: object) -> str:
    return "nothing" if value is None else repr(value)[:80]

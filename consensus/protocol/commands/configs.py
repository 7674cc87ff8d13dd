"""Commands for named task configs."""

import msgspec

from quorate.scheduling.model.configs import TaskConfig
from quorate.scheduling.model.types import KvVersion


class PutConfig(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="put_config"):
    """Create or replace a task config. Result: the new version.

    `expect` is the required current version. Use 0 to require that the config does not exist, or None to skip the
    check.
    """

    name: str
    config: TaskConfig
    principal: str = ""
    expect: KvVersion | None = None


class DeleteConfig(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="drop_config"):
    name: str

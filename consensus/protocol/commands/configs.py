"""What is asked of named configurations."""

import msgspec

from quorate.scheduling.model.configs import TaskConfig
from quorate.scheduling.model.task import Count


class PutConfig(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="put_config"):
    """`expect`: the version it must have now, 0 for `not there`, None for whichever. Done value: the new version."""

    name: str
    config: TaskConfig
    principal: str = ""
    expect: Count | None = None


class DeleteConfig(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="drop_config"):
    name: str

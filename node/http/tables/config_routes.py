"""The calls about named configurations."""

from typing import Final

from quorate.node.http.resources import configs
from quorate.node.http.route import CONSISTENCY, TIMEOUT, Route
from quorate.node.wire.config_model import ConfigInfo, ConfigListInfo, ConfigRequest

CONFIG_ROUTES: Final[tuple[Route, ...]] = (
    Route(
        "GET",
        "/v1/configs",
        "configs",
        "Named configurations",
        configs.list_configs,
        (),
        ConfigListInfo,
        query=CONSISTENCY,
        headers=TIMEOUT,
        bounded=True,
    ),
    Route(
        "GET",
        "/v1/configs/{name}",
        "config",
        "A named configuration",
        configs.get_config,
        (),
        ConfigInfo,
        query=CONSISTENCY,
        headers=TIMEOUT,
        bounded=True,
    ),
    Route(
        "PUT",
        "/v1/configs/{name}",
        "config_put",
        "Make or change a configuration; what is submitted afterwards follows it",
        configs.put_config,
        (ConfigRequest,),
        ConfigInfo,
        headers=("If-Match", "If-None-Match", *TIMEOUT),
        body_required=True,
    ),
    Route(
        "DELETE",
        "/v1/configs/{name}",
        "config_delete",
        "Delete a configuration; what was submitted with it goes on",
        configs.delete_config,
        status=204,
        headers=TIMEOUT,
    ),
)

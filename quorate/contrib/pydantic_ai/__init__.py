"""Run Pydantic AI agents in workflows. This package needs the `pydantic-ai` extra."""

from importlib.util import find_spec

if find_spec("pydantic_ai") is None:
    raise ModuleNotFoundError(
        "quorate.contrib.pydantic_ai needs Pydantic AI; run `pip install 'quorate[pydantic-ai]'`", name="pydantic_ai"
    )

from quorate.contrib.pydantic_ai.durability import QuorateDurability

__all__ = ["QuorateDurability"]

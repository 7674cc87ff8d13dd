"""Run the FastAPI example whose tasks commit with its orders."""

import importlib
from pathlib import Path

import httpx
import pytest

from quorate.testing import override_mode, run_tasks


@override_mode("manual")
async def test_order_reports_the_state_of_its_task(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)  # The engine resolves the path of its database when the module is imported.
    orders = importlib.import_module("examples.fastapi_app.orders")
    client = httpx.AsyncClient(transport=httpx.ASGITransport(orders.app), base_url="http://shop")
    async with orders.lifespan(orders.app), client:
        created = await client.post("/orders", params={"email": "ada@example.com"})
        path = f"/orders/{created.json()['id']}"
        assert (await client.get(path)).json() == {"receipt": "ready"}
        run_tasks()
        assert (await client.get(path)).json() == {"receipt": "succeeded"}

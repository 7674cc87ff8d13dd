"""Orders and their tasks commit together. Run it with `quorate dev orders` and `uvicorn orders:app`."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from fastapi import FastAPI, HTTPException
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

import quorate
from quorate.contrib.sqlalchemy import TransactionalSubmissions


class Base(DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "orders"

    id: Mapped[int] = mapped_column(primary_key=True)
    email: Mapped[str]
    task_id: Mapped[str]


engine = create_async_engine("sqlite+aiosqlite:///orders.sqlite3")
sessions = async_sessionmaker(engine)
submissions = TransactionalSubmissions(Base.metadata)


@quorate.task("orders.send_receipt")
def send_receipt(email: str) -> str:
    return f"sent to {email}"


@asynccontextmanager
async def lifespan(_app: FastAPI) -> AsyncIterator[None]:
    async with engine.begin() as connection:
        await connection.run_sync(Base.metadata.create_all)
    submissions.start(engine)
    yield
    await engine.dispose()


app = FastAPI(lifespan=lifespan)


@app.post("/orders", status_code=201)
async def create_order(email: str) -> dict[str, int]:
    async with sessions.begin() as session:
        receipt = await submissions.asubmit(session, send_receipt, email)
        session.add(order := Order(email=email, task_id=receipt.id))
        await session.flush()
        return {"id": order.id}


@app.get("/orders/{order_id}")
async def get_order(order_id: int) -> dict[str, str]:
    async with sessions() as session:
        order = await session.get(Order, order_id)
    if order is None:
        raise HTTPException(404)
    return {"receipt": await send_receipt.ahandle(order.task_id).state()}

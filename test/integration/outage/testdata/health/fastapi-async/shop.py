"""A FastAPI application with an asynchronous engine, whose pool has one connection."""

import os

import sqlalchemy
from fastapi import FastAPI, Request
from sqlalchemy.ext.asyncio import create_async_engine

# asyncpg takes no sslmode parameter.
url = os.environ["DATABASE_URL"].replace("postgres://", "postgresql+asyncpg://").replace("sslmode=", "ssl=")
engine = create_async_engine(url, pool_size=1, max_overflow=0)
app = FastAPI()


@app.post("/pay", status_code=201)
async def pay(seconds: float, request: Request):
    item = (await request.body()).decode().removeprefix("item=")
    insert = sqlalchemy.text("INSERT INTO payments SELECT CAST(:item AS text) FROM pg_sleep(:seconds)")
    async with engine.begin() as connection:
        await connection.execute(insert, {"item": item, "seconds": seconds})
    return "paid"


# RECIPE

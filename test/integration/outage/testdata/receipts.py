"""A FastAPI payments API that prints each execution, and sends receipts in the background."""

import asyncio
import os

from fastapi import BackgroundTasks, FastAPI, Request

app = FastAPI()
payment_began = asyncio.Event()


async def send_receipt():
    await payment_began.wait()
    raise ConnectionError("the mail server is down")


@app.post("/upload")
async def upload(request: Request):
    await request.body()


@app.post("/pay", status_code=201)
async def pay(request: Request, tasks: BackgroundTasks, receipt: bool = False, seconds: float = 0.01):
    print("executed", (await request.body()).decode(), flush=True)
    payment_began.set()
    await asyncio.sleep(seconds)
    while os.path.exists(os.environ.get("HOLD_FILE", "")):
        await asyncio.sleep(0.05)
    if receipt:  # fails during the next payment
        payment_began.clear()
        tasks.add_task(send_receipt)

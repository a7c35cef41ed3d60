"""A FastAPI service that uses one lock object in each way that handlers and dependencies do. uvicorn runs it.

Each route increments the key `counter` with a read and a guarded write, and returns whether the write succeeded.
"""

import asyncio
from collections.abc import AsyncIterator, Iterator
from typing import Annotated

from fastapi import Body, Depends, FastAPI, Request

import dualmode

app = FastAPI()
etcd, async_etcd = dualmode.Client.from_env(), dualmode.AsyncClient.from_env()
lock, async_lock = etcd.lock("door", ttl=60), async_etcd.lock("door", ttl=60)
permits = etcd.semaphore("permits", 3, ttl=60)

Upload = Annotated[bytes, Body(media_type="application/octet-stream")]


def increment(held: dualmode.Hold) -> bool:
    put = dualmode.Put("counter", str(int(etcd.get("counter").text) + 1))
    return held.is_held and bool(etcd.transact(held.condition, then=[put]))


async def increment_async(held: dualmode.AsyncHold) -> bool:
    put = dualmode.Put("counter", str(int((await async_etcd.get("counter")).text) + 1))
    return held.is_held and bool(await async_etcd.transact(held.condition, then=[put]))


def block() -> Iterator[dualmode.Hold]:
    with lock as held:
        yield held


def handle() -> Iterator[dualmode.Hold]:
    with lock.hold() as held:
        yield held


def acquired() -> Iterator[dualmode.Condition]:
    lock.acquire()
    try:
        yield lock.condition
    finally:
        lock.release()


async def async_block() -> AsyncIterator[dualmode.AsyncHold]:
    async with async_lock as held:
        yield held


def permit() -> Iterator[dualmode.Hold]:
    with permits as held:
        yield held


@app.post("/block-dependency")
def block_dependency(_: Upload, held: Annotated[dualmode.Hold, Depends(block)]) -> bool:
    return increment(held)


@app.post("/handle-dependency")
def handle_dependency(_: Upload, held: Annotated[dualmode.Hold, Depends(handle)]) -> bool:
    return increment(held)


@app.post("/acquire-dependency")
def acquire_dependency(_: Upload, condition: Annotated[dualmode.Condition, Depends(acquired)]) -> bool:
    return bool(etcd.transact(condition, then=[dualmode.Put("counter", str(int(etcd.get("counter").text) + 1))]))


@app.post("/async-dependency")
async def async_dependency(_: Upload, held: Annotated[dualmode.AsyncHold, Depends(async_block)]) -> bool:
    return await increment_async(held)


@app.post("/handler")
def handler(_: Upload) -> bool:
    with lock as held:
        return increment(held)


@app.post("/streaming-handler")
async def streaming_handler(request: Request) -> bool:
    """Read the body inside the block. uvicorn then starts the connection's next request in a copy of this context."""
    async with async_lock:
        await request.body()
        return await increment_async(async_lock)


@app.post("/helper-task")
async def helper_task(_: Upload) -> bool:
    async with await asyncio.create_task(async_lock.hold()) as held:
        return await increment_async(held)


@app.post("/permit-dependency")
def permit_dependency(_: Upload, held: Annotated[dualmode.Hold, Depends(permit)]) -> bool:
    """Other requests return their permits while this one waits for the lock."""
    with lock as exclusive:
        return increment(exclusive) and bool(etcd.transact(held.condition))

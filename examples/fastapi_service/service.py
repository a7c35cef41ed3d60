"""Feature flags as a web service: each instance serves them from a local mirror that follows etcd.

ETCDCTL_ENDPOINTS=localhost:2379 uvicorn service:app --loop uvloop
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from fastapi import FastAPI, HTTPException

import dualmode

PREFIX = "flags/"
etcd = dualmode.AsyncClient.from_env()  # connects on the first call
flags = etcd.mirror(PREFIX)


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[None]:
    async with etcd, flags:
        yield


app = FastAPI(lifespan=lifespan)


@app.get("/flags")
async def all_flags() -> dict[str, str]:
    return {flag.name.removeprefix(PREFIX): flag.text for flag in flags.values()}


@app.put("/flags/{name}")
async def set_flag(name: str, value: str) -> int:
    return (await etcd.put(PREFIX + name, value)).revision


@app.post("/flags/{name}/next")
async def count_up(name: str) -> int:
    """Increment a flag. The lock serializes the instances, and its condition rejects a holder that has lost it."""
    async with etcd.lock(f"locks/{name}", ttl=5, timeout=10) as held:
        found = await etcd.get(PREFIX + name)
        if found is None:
            raise HTTPException(404, f"flag {name} does not exist")
        value = int(found.text) + 1
        if not await etcd.transact(held.condition, then=[dualmode.Put(PREFIX + name, str(value))]):
            raise HTTPException(503, "the lock was lost; try again")
        return value

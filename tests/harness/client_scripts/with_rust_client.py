"""Use the Rust crate etcd-client, through its binding etcd-client-py, across a restart. The argument is the URL.

It prints "restart", and continues when a line on its input says that the member is back. The crate does not resume
watches, and the binding exposes leases only as the TTL of a lock.
"""

import asyncio
import sys
from contextlib import suppress

from etcd_client import Client, ClientError, CondVar, EtcdLockOption


async def check_watch(etcd, value):
    is_ready = CondVar()
    event = asyncio.ensure_future(anext(aiter(etcd.watch(b"watched", ready_event=is_ready))))
    await is_ready.wait()
    await etcd.put(b"watched", value)
    assert bytes((await event).value) == value


async def until_contenders(etcd, count):
    while True:
        with suppress(ClientError):
            if len(await etcd.get_prefix(b"lock/")) == count:
                return
        await asyncio.sleep(0.1)


async def main(url):
    def lock():
        return Client([url]).with_lock(EtcdLockOption(b"lock", ttl=90))

    async def contend():
        async with lock() as etcd:
            return bytes(await etcd.get(b"watched"))

    async with Client([url]).connect() as observer:
        async with lock() as etcd:
            await check_watch(etcd, b"before")
            print("restart", flush=True)
            await asyncio.to_thread(input)
            contender = asyncio.create_task(contend())
            await until_contenders(etcd, 2)
            for key in await etcd.keys_prefix(b"lock/"):
                await etcd.lease_keep_alive(int(bytes(key).removeprefix(b"lock/"), 16))
            await check_watch(etcd, b"after")
        assert await contender == b"after"
        await until_contenders(observer, 0)
    print("passed")


asyncio.run(asyncio.wait_for(main(sys.argv[1]), 80))

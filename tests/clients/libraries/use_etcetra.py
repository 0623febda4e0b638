"""etcetra, after its README and the reference of `create_lease_keepalive_task`."""

import asyncio
import time

import etcetra
import shared
from shared import (
    FIXED,
    HOST,
    JOB,
    LOCK,
    PAUSE,
    PORT,
    PREFIX,
    REFRESH,
    RESULT,
    SERVICE,
    TTL,
)

ETCD = etcetra.EtcdClient(etcetra.HostPortPair(HOST, PORT))


async def watch() -> None:
    async with ETCD.connect() as client:
        # `start_revision` raises a TypeError, so the read follows the watch's first event.
        unread = FIXED
        async for event in client.watch_prefix(PREFIX):
            shared.note(int(event.value))
            if unread:
                unread = False
                for value in (await client.get_prefix(PREFIX)).values():
                    shared.note(int(value))


async def registration() -> None:
    async with ETCD.connect() as client:
        lease = await client.grant_lease(TTL)
        await client.put(SERVICE, "up", lease=lease)
        keeper = client.create_lease_keepalive_task(lease, REFRESH)
        try:
            # The task ignores the replies, so only the key shows that the lease has ended.
            while FIXED and not keeper.done():
                if await client.get(SERVICE) is None:
                    return
                shared.note("present")
                await asyncio.sleep(REFRESH)
            await keeper
        finally:
            keeper.cancel()


async def lock() -> None:
    while True:
        async with ETCD.with_lock(LOCK, ttl=TTL) as client:
            await client.put(RESULT, str(time.time()))
            shared.note("job")
            await asyncio.sleep(JOB)
        await asyncio.sleep(PAUSE)


shared.main(watch, registration, lock)

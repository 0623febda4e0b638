"""aetcd, after its reference."""

import asyncio
import time

import aetcd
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


async def watch() -> None:
    async with aetcd.Client(HOST, PORT) as client:
        start = None
        if FIXED:
            found = await client.get_prefix(PREFIX.encode())
            start = found.header.revision + 1
            for pair in found:
                shared.note(int(pair.value))
        async for event in await client.watch_prefix(PREFIX.encode(), start_revision=start):
            shared.note(int(event.kv.value))


async def registration() -> None:
    async with aetcd.Client(HOST, PORT) as client:
        lease = await client.lease(TTL)
        await client.put(SERVICE.encode(), b"up", lease=lease)
        while (await lease.refresh()).TTL > 0 or not FIXED:
            shared.note("refreshed")
            await asyncio.sleep(REFRESH)


async def lock() -> None:
    async with aetcd.Client(HOST, PORT) as client:
        while True:
            # After 10 s, `with` enters without the lock. The watchdog comes sooner.
            async with client.lock(LOCK.encode(), ttl=TTL):
                await client.put(RESULT.encode(), str(time.time()).encode())
                shared.note("job")
                await asyncio.sleep(JOB)
            await asyncio.sleep(PAUSE)


shared.main(watch, registration, lock)

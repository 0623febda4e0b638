"""etcd3aio, after its README and the reference of its services."""

import asyncio
import os
import time

import shared
from etcd3aio import Etcd3Client, prefix_range_end
from shared import FIXED, JOB, LOCK, PAUSE, PREFIX, REFRESH, RESULT, SERVICE, TTL

# The library spreads its calls over all endpoints, and keeps using a silent one.
ENDPOINTS = os.environ["ETCD_BALANCER" if FIXED else "ETCD_ENDPOINTS"].split(",")


async def watch() -> None:
    async with Etcd3Client(ENDPOINTS) as client:
        start, end = 0, prefix_range_end(PREFIX)
        if FIXED:
            found = await client.kv.get(PREFIX, range_end=end)
            start = found.header.revision + 1
            for pair in found.kvs:
                shared.note(int(pair.value))
        async for response in client.watch.watch(PREFIX, end, start):
            for event in response.events:
                shared.note(int(event.kv.value))


async def registration() -> None:
    async with Etcd3Client(ENDPOINTS) as client:
        lease = await client.lease.grant(TTL)
        await client.kv.put(SERVICE, "up", lease=lease.ID)
        async with client.lease.keep_alive_context(lease.ID, TTL) as keeper:
            while keeper.alive:
                # `alive` stays true while a keep-alive hangs.
                if FIXED and (await client.lease.time_to_live(lease.ID)).TTL < TTL / 3:
                    return
                shared.note("alive")
                await asyncio.sleep(REFRESH)
            raise RuntimeError("the lease has ended")


async def lock() -> None:
    # By default, the library repeats a put whose reply was lost.
    async with Etcd3Client(ENDPOINTS, rpc_max_attempts=1 if FIXED else 3) as client:
        while True:
            mutex = client.lock(LOCK, ttl=TTL)
            # `with` would leave the key of an interrupted `acquire` in the queue.
            try:
                await mutex.acquire()
                await client.kv.put(RESULT, str(time.time()))
                shared.note("job")
                await asyncio.sleep(JOB)
            finally:
                await mutex.release()
            await asyncio.sleep(PAUSE)


shared.main(watch, registration, lock)

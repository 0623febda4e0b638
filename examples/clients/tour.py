"""A transaction, a watch, a lease and a lock. The argument is one member's address."""

import asyncio
import sys

import aetcd


async def main(host: str, port: str) -> None:
    async with aetcd.Client(host, int(port), timeout=60) as client:
        txn = client.transactions
        created, _ = await client.transaction(
            compare=[txn.create(b"config/mode") == 0],
            success=[txn.put(b"config/mode", b"fast")],
            failure=[],
        )
        print("created:", str(created).lower())

        services = await client.get_prefix(b"services/")
        changes = await client.watch_prefix(
            b"services/", start_revision=services.header.revision + 1
        )

        lease = await client.lease(30)
        await client.put(b"services/web", b"10.0.0.7:80", lease=lease)
        await lease.refresh()  # repeat every 10 s

        async with client.lock(b"jobs/report", ttl=30) as lock:
            wrote, _ = await client.transaction(
                compare=[txn.value(lock.key) == lock.uuid],
                success=[txn.put(b"report", b"done")],
                failure=[],
            )
        print("wrote under the lock:", str(wrote).lower())

        await lease.revoke()  # deletes services/web
        async for event in changes:
            print(event.kind, event.kv.key.decode())
            if event.kind == aetcd.EventKind.DELETE:
                break
        await changes.cancel()


asyncio.run(main(*sys.argv[1].rsplit(":", 1)))

"""The service of careless.py, written so that it survives every fault of the lab.

    pip install aetcd
    raft-drill lab run --strict -- python3 careful.py

It also checks itself, and fails if a job is published twice or a follower misses one. Several
instances may run at once, and the lab may have --tls and --login.
"""

import asyncio
import functools
import itertools
import os
from collections.abc import Awaitable, Callable
from pathlib import Path

import aetcd
import grpc

ENDPOINTS = [address.rsplit(":", 1) for address in os.environ["ETCD_ENDPOINTS"].split(",")]
QUEUES = [b"mail/", b"billing/", b"reports/", b"audit/"]
TTL_S = 6
DEADLINE_S = 1
LOGIN = os.environ.get("ETCDCTL_USER"), os.environ.get("ETCDCTL_PASSWORD")

# aetcd has no option for TLS.
if "ETCDCTL_CACERT" in os.environ:
    trust = grpc.ssl_channel_credentials(Path(os.environ["ETCDCTL_CACERT"]).read_bytes())
    aetcd.rpc.insecure_channel = functools.partial(grpc.aio.secure_channel, credentials=trust)


async def with_failover(name: str, work: Callable[[aetcd.Client], Awaitable[None]]) -> None:
    """Runs `work` at one member after the other, whenever it fails."""
    options = {
        "grpc.primary_user_agent": name,
        "grpc.use_local_subchannel_pool": 1,
        # Only pings show that the connection of an idle watch is dead.
        "grpc.keepalive_time_ms": 5000,
        "grpc.http2.ping_timeout_ms": 2000,
        "grpc.http2.max_pings_without_data": 0,
    }
    for host, port in itertools.cycle(ENDPOINTS):
        # Each new client logs in, and so replaces a token that has expired.
        client = aetcd.Client(host, int(port), *LOGIN, timeout=DEADLINE_S, options=options)
        try:
            async with client:
                # A member that has lost its leader then ends the watches, and so is left.
                client.metadata = (*(client.metadata or ()), ("hasleader", "true"))
                await work(client)
        except (TimeoutError, aetcd.ClientError, aetcd.rpc.AioRpcError):
            await asyncio.sleep(0.1)
        except asyncio.CancelledError:
            # grpc.aio also raises this for a call whose channel was closed under it.
            task = asyncio.current_task()
            if task is None or task.cancelling():
                raise


async def publish() -> None:
    job = 0

    async def work(client: aetcd.Client) -> None:
        nonlocal job
        txn = client.transactions
        while True:
            turn, queue = divmod(job, len(QUEUES))
            key = QUEUES[queue] + b"job"
            # If the comparison fails, an attempt whose reply was lost has been applied.
            await client.transaction([txn.version(key) == turn], [txn.put(key, b"%d" % job)], [])
            job += 1
            await asyncio.sleep(0.1)

    await with_failover("publisher", work)


async def read_settings() -> None:
    async def work(client: aetcd.Client) -> None:
        while True:
            await client.get(b"settings")
            await asyncio.sleep(0.5)

    await with_failover("settings", work)


async def follow(queue: bytes) -> None:
    revision, version = None, 0

    async def work(client: aetcd.Client) -> None:
        nonlocal revision, version
        if revision is None:
            found = await client.get_prefix(queue)
            revision = found.header.revision
            version = max((kv.version for kv in found.kvs), default=0)
        # aetcd's own watcher can deadlock when the client is closed after an error.
        create = {"key": queue, "range_end": queue[:-1] + b"0", "start_revision": revision + 1}
        requests = [aetcd.rpc.WatchRequest(create_request=create)]
        stream = aetcd.rpc.WatchStub(client.channel).Watch(requests, metadata=client.metadata)
        response = await asyncio.wait_for(stream.read(), DEADLINE_S)
        while response:
            if response.compact_revision:
                revision = None
            if response.canceled:
                return
            for event in response.events:
                assert event.kv.version == version + 1, "a job was missed"
                assert int(event.kv.value) // len(QUEUES) == version, "a job came twice"
                revision, version = event.kv.mod_revision, event.kv.version
            response = await stream.read()

    await with_failover(queue.decode().rstrip("/"), work)


async def register(name: str, address: bytes) -> None:
    key, lease = f"services/{name}/{os.getpid()}".encode(), None

    async def work(client: aetcd.Client) -> None:
        nonlocal lease
        while True:
            if lease is None or (await client.refresh_lease(lease)).TTL <= 0:
                lease = None
                fresh = (await client.lease(TTL_S)).id
                await client.put(key, address, lease=fresh)
                lease = fresh
            await asyncio.sleep(1)

    await with_failover(name, work)


async def schedule(name: str) -> None:
    lease = None

    async def work(client: aetcd.Client) -> None:
        nonlocal lease
        txn = client.transactions
        while True:
            if lease is None or (await client.refresh_lease(lease)).TTL <= 0:
                lease = (await client.lease(TTL_S)).id
            token = b"%x" % lease
            claim = txn.put(b"scheduler", token, lease=lease)
            await client.transaction([txn.version(b"scheduler") == 0], [claim], [])
            # Only the store knows who leads at the moment of a write.
            leads = txn.value(b"scheduler") == token
            await client.transaction([leads], [txn.put(b"plan", name.encode())], [])
            await asyncio.sleep(1)

    await with_failover(name, work)


async def main() -> None:
    registrations = [register("web", b"10.0.0.7:80"), register("admin", b"10.0.0.7:81")]
    schedulers = [schedule("scheduler-a"), schedule("scheduler-b")]
    followers = map(follow, QUEUES)
    await asyncio.gather(publish(), read_settings(), *followers, *registrations, *schedulers)


asyncio.run(main())

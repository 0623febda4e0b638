"""A small service with the usual mistakes of etcd's clients. careful.py is the same without them.

    pip install aetcd
    raft-drill lab run --strict -- python3 careless.py

It publishes jobs into four queues and follows each, reads its settings and flags, registers its
addresses under leases, elects a scheduler, and takes locks. All of that works until a fault.
"""

import asyncio
import contextlib
import itertools
import os
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

import aetcd

ENDPOINTS = [address.rsplit(":", 1) for address in os.environ["ETCD_ENDPOINTS"].split(",")]
QUEUES = [b"mail/", b"billing/", b"reports/", b"audit/"]
TTL_S = 6


def connect(name: str, member: int = 0, timeout: int | None = None) -> aetcd.Client:
    """The lab names the parts of one process by their user agents."""
    host, port = ENDPOINTS[member % len(ENDPOINTS)]
    options = {"grpc.primary_user_agent": name, "grpc.use_local_subchannel_pool": 1}
    return aetcd.Client(host, int(port), timeout=timeout, options=options)


def with_failover(name: str) -> Callable[..., Awaitable[Any]]:
    """A function that repeats a call at one member after the other, until it succeeds."""
    members = itertools.count()
    client = connect(name, next(members), timeout=1)

    async def repeat(call: Callable[[aetcd.Client], Awaitable[Any]]) -> Any:
        nonlocal client
        while True:
            try:
                return await call(client)
            except aetcd.ClientError:
                await client.close()
                await asyncio.sleep(0.05)
                client = connect(name, next(members), timeout=1)

    return repeat


async def publish() -> None:
    """write-repeated: a put whose reply was lost is sent again."""
    repeat = with_failover("publisher")
    for job, queue in enumerate(itertools.cycle(QUEUES)):
        await repeat(lambda client, queue=queue, job=job: client.put(queue + b"job", b"%d" % job))
        await asyncio.sleep(0.1)


async def check_health() -> None:
    """never-recovered: the first error ends the loop, and the process lives on."""
    try:
        async with connect("health", timeout=1) as client:
            while True:
                await client.get(b"health")
                await asyncio.sleep(0.2)
    except aetcd.ClientError as error:
        print("health:", error)


async def read_flags() -> None:
    """read-went-back: it believes whichever member it asks, even one that is cut off."""
    request = aetcd.rpc.RangeRequest(key=b"audit/job", serializable=True)
    for member in itertools.count():
        with contextlib.suppress(aetcd.rpc.AioRpcError):
            async with connect("flags", member) as client:
                await client.kvstub.Range(request, timeout=1)
        await asyncio.sleep(0.5)


async def read_settings() -> None:
    """stalled: it knows one member, and has no deadline."""
    while True:
        try:
            async with connect("settings") as client:
                while True:
                    await client.get(b"settings")
                    await asyncio.sleep(0.5)
        except aetcd.ClientError:
            await asyncio.sleep(0.2)


async def follow_mail() -> None:
    """watch-abandoned: the first error ends the watch for good."""
    try:
        async with connect("mail") as client:
            async for _ in await client.watch_prefix(b"mail/"):
                pass
    except aetcd.ClientError as error:
        print("mail:", error)


async def follow_billing() -> None:
    """events-skipped: it watches again from the present, not from its last event."""
    while True:
        try:
            async with connect("billing") as client:
                async for _ in await client.watch_prefix(b"billing/"):
                    pass
        except aetcd.ClientError:
            await asyncio.sleep(0.5)


async def follow_reports() -> None:
    """watch-stranded: it does not require a leader, so a cut-off member just has no news."""
    while True:
        try:
            async with connect("reports") as client:
                start = (await client.get_prefix(b"reports/")).header.revision + 1
                async for _ in await client.watch_prefix(b"reports/", start_revision=start):
                    pass
        except aetcd.ClientError:
            await asyncio.sleep(0.1)


async def follow_audit() -> None:
    """events-repeated: it resumes from its first revision, not from its last event."""
    start = None
    while True:
        try:
            async with connect("audit") as client:
                start = start or (await client.get_prefix(b"audit/")).header.revision + 1
                async for _ in await client.watch_prefix(b"audit/", start_revision=start):
                    pass
        except aetcd.RevisionCompactedError:
            start = None
        except aetcd.ClientError:
            await asyncio.sleep(0.1)


async def register_web() -> None:
    """lease-lost: it renews the lease at one member only, and without a deadline."""
    lease = None
    while True:
        try:
            async with connect("web") as client:
                while True:
                    if lease is None or (await client.refresh_lease(lease)).TTL <= 0:
                        lease = (await client.lease(TTL_S)).id
                        await client.put(b"services/web", b"10.0.0.7:80", lease=lease)
                    await asyncio.sleep(1)
        except aetcd.ClientError:
            await asyncio.sleep(0.2)


async def register_admin() -> None:
    """keep-alive-stopped: nothing opens the stream of keep-alives again."""

    async def keep_alives(lease: int) -> AsyncIterator[object]:
        while True:
            yield aetcd.rpc.LeaseKeepAliveRequest(ID=lease)
            await asyncio.sleep(1)

    try:
        async with connect("admin") as client:
            lease = (await client.lease(2 * TTL_S)).id
            with contextlib.suppress(aetcd.ClientError):
                await client.put(b"services/admin", b"10.0.0.7:81", lease=lease)
            async for _ in client.leasestub.LeaseKeepAlive(keep_alives(lease)):
                pass
    except (aetcd.ClientError, aetcd.rpc.AioRpcError):
        print("admin: no more keep-alives")


async def register_api() -> None:
    """registration-lost: when the lease has ended, it does not register again."""
    repeat = with_failover("api")
    lease = (await repeat(lambda client: client.lease(TTL_S))).id
    await repeat(lambda client: client.put(b"services/api", b"10.0.0.7:82", lease=lease))
    while (await repeat(lambda client: client.refresh_lease(lease))).TTL > 0:
        await asyncio.sleep(1)


async def register_cache() -> None:
    """registration-unleased: when the lease has ended, it puts the key again without one."""
    repeat = with_failover("cache")
    lease = (await repeat(lambda client: client.lease(TTL_S))).id
    await repeat(lambda client: client.put(b"caches/a", b"10.0.0.7:83", lease=lease))
    while (await repeat(lambda client: client.refresh_lease(lease))).TTL > 0:
        await asyncio.sleep(1)
    await repeat(lambda client: client.put(b"caches/a", b"10.0.0.7:83"))


async def follow_alerts() -> None:
    """watches-piled-up: after each failed read it starts a follower, though the old one lives."""

    async def follow() -> None:
        while True:
            with contextlib.suppress(aetcd.ClientError):
                async with connect("alerts") as client:
                    async for _ in await client.watch_prefix(b"alerts/"):
                        pass
            await asyncio.sleep(0.2)

    repeat, followers = with_failover("alerts"), []
    while True:
        followers.append(asyncio.create_task(follow()))
        with contextlib.suppress(aetcd.ClientError):
            async with connect("alerts", timeout=1) as client:
                while True:
                    await client.get(b"alerts-version")
                    await asyncio.sleep(0.3)
        await repeat(lambda client: client.get(b"alerts-version"))
        await asyncio.sleep(2)


async def clean_up() -> None:
    """self-deadlock and work-stopped: each attempt queues for the lock under a new key."""
    repeat, lease, numbers = with_failover("cleaner"), None, itertools.count()

    async def enqueue(client: aetcd.Client) -> bytes:
        key = b"cleaning/%d" % next(numbers)
        await client.put(key, b"", lease=lease)
        return key

    async def is_first(client: aetcd.Client) -> bool | None:
        if (await client.refresh_lease(lease)).TTL <= 0:
            return None
        queue = await client.get_prefix(b"cleaning/", sort_target="create", sort_order="ascend")
        return queue[0].key == key if queue else None

    while True:
        lease = lease or (await repeat(lambda client: client.lease(TTL_S))).id
        key = await repeat(enqueue)
        while (leads := await repeat(is_first)) is False:
            await asyncio.sleep(0.5)
        lease = lease if leads else None
        await repeat(lambda client, key=key: client.delete(key))
        await asyncio.sleep(0.2)


async def lead_backups() -> None:
    """lease-not-renewed: it takes a lock for good, and never renews the lease."""
    async with connect("backups") as client:
        await client.put(b"backups/a", b"", lease=(await client.lease(TTL_S)).id)
        await client.get_prefix(b"backups/", sort_target="create", sort_order="ascend")


async def schedule(name: str) -> None:
    """deposed-holder: once elected, it writes for ever, and does not compare the leader's key."""
    repeat, lease = with_failover(name), None

    async def campaign(client: aetcd.Client) -> bool:
        nonlocal lease
        if lease is None or (await client.refresh_lease(lease)).TTL <= 0:
            lease = (await client.lease(TTL_S)).id
        txn = client.transactions
        claim = txn.put(b"scheduler", name.encode(), lease=lease)
        await client.transaction([txn.version(b"scheduler") == 0], [claim], [])
        leader = await client.get(b"scheduler")
        return leader is not None and leader.lease == lease

    async def renew(client: aetcd.Client) -> None:
        nonlocal lease
        if lease and (await client.refresh_lease(lease)).TTL <= 0:
            lease = None

    while not await repeat(campaign):
        await asyncio.sleep(0.5)
    for turn in itertools.count():
        await repeat(lambda client, turn=turn: client.put(b"plan", b"%d" % turn))
        await repeat(renew)
        await asyncio.sleep(0.5)


async def main() -> None:
    readers = [read_settings(), check_health(), read_flags()]
    followers = [follow_mail(), follow_billing(), follow_reports(), follow_audit(), follow_alerts()]
    registrations = [register_web(), register_admin(), register_api(), register_cache()]
    contenders = [schedule("scheduler-a"), schedule("scheduler-b"), clean_up(), lead_backups()]
    await asyncio.gather(publish(), *readers, *followers, *registrations, *contenders)


asyncio.run(main())

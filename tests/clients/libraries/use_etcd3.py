"""etcd3, after its README and the reference of `Lease`."""

import time

import etcd3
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


def watch() -> None:
    with etcd3.client(HOST, PORT) as client:
        start = None
        if FIXED:
            found = client.get_prefix_response(PREFIX)
            start = found.header.revision + 1
            for pair in found.kvs:
                shared.note(int(pair.value))
        events, _ = client.watch_prefix(PREFIX, start_revision=start)
        for event in events:
            shared.note(int(event.value))


def registration() -> None:
    with etcd3.client(HOST, PORT) as client:
        lease = client.lease(TTL)
        client.put(SERVICE, "up", lease=lease)
        while lease.refresh()[0].TTL > 0 or not FIXED:
            shared.note("refreshed")
            time.sleep(REFRESH)


def lock() -> None:
    with etcd3.client(HOST, PORT) as client:
        while True:
            # After 10 s, `with` enters without the lock. The watchdog comes sooner.
            with client.lock(LOCK, ttl=TTL):
                client.put(RESULT, str(time.time()))
                shared.note("job")
                time.sleep(JOB)
            time.sleep(PAUSE)


shared.main(watch, registration, lock)

"""etcd3gw, after its page "Usage" and its folder of examples."""

import time

import etcd3gw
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
    client = etcd3gw.client(HOST, PORT)
    start = None
    if FIXED:
        # The library hides the response's revision. No other key is under the prefix.
        start = 1
        for value, pair in client.get_prefix(PREFIX):
            start = int(pair["mod_revision"]) + 1
            shared.note(int(value))
    events, cancel = client.watch_prefix(PREFIX, start_revision=start)
    try:
        for event in events:
            shared.note(int(event["kv"]["value"]))
    finally:
        cancel()


def registration() -> None:
    client = etcd3gw.client(HOST, PORT)
    lease = client.lease(TTL)
    client.put(SERVICE, "up", lease=lease)
    while lease.refresh() > 0 or not FIXED:
        shared.note("refreshed")
        time.sleep(REFRESH)


def lock() -> None:
    client = etcd3gw.client(HOST, PORT)
    while True:
        mutex = client.lock(LOCK, ttl=TTL)
        # `with` would enter without the lock.
        if mutex.acquire():
            client.put(RESULT, str(time.time()))
            shared.note("job")
            time.sleep(JOB)
            mutex.release()
        time.sleep(PAUSE)


shared.main(watch, registration, lock)

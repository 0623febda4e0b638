"""What the Python programs share. Their arguments: plain|fixed watch|registration|lock."""

import asyncio
import inspect
import os
import signal
import sys
import time
import traceback
from collections.abc import Callable
from typing import Any

HOST, _port = os.environ["ETCD_BALANCER"].rsplit(":", 1)
PORT = int(_port)
FIXED = sys.argv[1] == "fixed"
# For a prefix that ends with a slash, etcetra computes a range that is no prefix.
PREFIX, SERVICE, LOCK, RESULT = "config-", "services/web", "nightly", "results/last"
TTL, REFRESH, JOB, PAUSE, QUIET = 10, 2, 0.2, 0.3, 4

_progress = time.monotonic()


def note(what: object) -> None:
    """Adds a line to the account, and holds off the watchdog."""
    global _progress
    _progress = time.monotonic()
    print(time.time(), what, flush=True)


def _overdue() -> bool:
    return time.monotonic() - _progress > QUIET


def _guard(use: Callable[[], None]) -> None:
    def interrupt(*_: object) -> None:
        if _overdue():
            raise TimeoutError

    signal.signal(signal.SIGALRM, interrupt)
    # Again and again, because the clean-up of an interrupted call can hang too.
    signal.setitimer(signal.ITIMER_REAL, PAUSE, PAUSE)
    try:
        use()
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)


async def _guard_task(use: Callable[[], Any]) -> None:
    task = asyncio.create_task(use())
    while not task.done():
        await asyncio.wait([task], timeout=PAUSE)
        if _overdue():
            task.cancel()
    task.result()


def main(*uses: Callable[[], Any]) -> None:
    use = {each.__name__: each for each in uses}[sys.argv[2]]
    loop = asyncio.new_event_loop() if inspect.iscoroutinefunction(use) else None
    if not FIXED:
        loop.run_until_complete(use()) if loop else use()
        # A service outlives a loop that ends without an error.
        signal.pause()
    while True:
        note("start")
        try:
            loop.run_until_complete(_guard_task(use)) if loop else _guard(use)
        except (Exception, asyncio.CancelledError):  # noqa: BLE001
            traceback.print_exc(limit=1)
        time.sleep(PAUSE)

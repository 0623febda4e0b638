"""An order service with four common mistakes.

careful.py is the same service without the mistakes, and also supports TLS and logins.

    raft-drill lab run --instances 2 \\
        --write 'http://127.0.0.1:800$LAB_INSTANCE/orders/$LAB_NUMBER' \\
        --read 'http://127.0.0.1:800$LAB_INSTANCE/orders' \\
        --leads 'http://127.0.0.1:800$LAB_INSTANCE/leader' -- python3 careless.py

The service listens on the port of its argument (8000) plus LAB_INSTANCE.
"""

import base64
import contextlib
import http.client
import json
import os
import sys
import threading
import time
import uuid
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any


def encoded(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


KEY = encoded("scheduler/leader")
ORDERS = {"key": encoded("orders/"), "range_end": encoded("orders0")}
TTL_S = 6
members = os.environ["ETCD_ENDPOINTS"].split(",")
leads = False
unstored: list[str] = []


def call(path: str, request: Callable[[], dict[str, Any]]) -> Any:
    """Repeats the call at one member after the other, until a member answers."""
    while True:
        link = http.client.HTTPConnection(members[0], timeout=1)
        try:
            link.request("POST", f"/v3/{path}", json.dumps(request()))
            response = link.getresponse()
            answer = json.load(response)
            if response.status == 404 or response.status == 200 and "error" not in answer:
                return answer.get("result", answer)
        except (OSError, ValueError, http.client.HTTPException) as error:
            print(f"{path}: {error}")
        finally:
            link.close()
        members.append(members.pop(0))
        time.sleep(0.5)


class Handler(BaseHTTPRequestHandler):
    def answer(self, is_success: bool, body: bytes = b"") -> None:
        with contextlib.suppress(ConnectionError):
            self.send_response_only(200 if is_success else 503)
            self.end_headers()
            self.wfile.write(body)

    def do_GET(self) -> None:
        if self.path == "/orders":
            batches = call("kv/range", lambda: ORDERS).get("kvs", [])
            self.answer(True, b"\n".join(base64.b64decode(batch["value"]) for batch in batches))
        else:
            self.answer(leads or self.path != "/leader")

    def do_POST(self) -> None:
        # write-lost: the order is acknowledged while it is only in this process's memory.
        if is_accepted := leads:
            unstored.append(self.path.removeprefix("/orders/"))
        self.answer(is_accepted)


def store() -> None:
    if batch := " ".join(unstored.pop() for _ in unstored[:]):
        # write-doubled: each attempt has a new key, so a retry adds the batch again.
        call("kv/put", lambda: {"key": encoded(f"orders/{uuid.uuid4()}"), "value": encoded(batch)})


def campaign(lease: str) -> bool:
    claim = {
        "compare": [{"key": KEY, "target": "VERSION", "version": 0}],
        "success": [{"request_put": {"key": KEY, "lease": lease}}],
    }
    call("kv/txn", lambda: claim)
    found = call("kv/range", lambda: {"key": KEY}).get("kvs", [])
    return bool(found) and found[0].get("lease") == lease


port = int(sys.argv[1] if len(sys.argv) > 1 else 8000) + int(os.environ.get("LAB_INSTANCE", "0"))
server = ThreadingHTTPServer((os.environ.get("LISTEN", "127.0.0.1"), port), Handler)
threading.Thread(target=server.serve_forever, daemon=True).start()
# lease-not-released: SIGTERM ends the process at once, so the successor waits for the lease.
while True:
    session = {"ID": call("lease/grant", lambda: {"TTL": TTL_S})["ID"]}
    while "TTL" in call("lease/keepalive", session.copy):
        # two-leaders: only an answer changes the flag, so a leader that is cut off goes on leading.
        leads = campaign(session["ID"])
        store()
        time.sleep(1)

"""An election with two common mistakes. careful.py is the same without them.

    raft-drill lab run --instances 2 \\
        --leads 'http://127.0.0.1:800$LAB_INSTANCE/leader' -- python3 careless.py

The service listens on the port of its argument (8000) plus LAB_INSTANCE.
"""

import base64
import http.client
import json
import os
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

KEY = base64.b64encode(b"scheduler/leader").decode()
TTL_S = 6
members = os.environ["ETCD_ENDPOINTS"].split(",")
leads = False


def call(path: str, request: dict[str, Any]) -> Any:
    """Repeats the call at one member after the other, until a member answers."""
    while True:
        link = http.client.HTTPConnection(members[0], timeout=1)
        try:
            link.request("POST", f"/v3/{path}", json.dumps(request))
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


class Probes(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response_only(200 if leads or self.path != "/leader" else 503)
        self.end_headers()


port = int(sys.argv[1] if len(sys.argv) > 1 else 8000) + int(os.environ.get("LAB_INSTANCE", "0"))
server = ThreadingHTTPServer((os.environ.get("LISTEN", "127.0.0.1"), port), Probes)
threading.Thread(target=server.serve_forever, daemon=True).start()
# no-leader: the service never asks for another lease, so it cannot win once this lease has expired.
lease = call("lease/grant", {"TTL": TTL_S})["ID"]
while True:
    call("lease/keepalive", {"ID": lease})
    claim = {
        "compare": [{"key": KEY, "target": "VERSION", "version": 0}],
        "success": [{"request_put": {"key": KEY, "lease": lease}}],
    }
    call("kv/txn", claim)
    found = call("kv/range", {"key": KEY}).get("kvs", [])
    # two-leaders: only an answer changes the flag, so a leader that is cut off goes on leading.
    leads = bool(found) and found[0].get("lease") == lease
    time.sleep(0.5)

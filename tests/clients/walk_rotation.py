"""Three libraries with all endpoints, while members pass through each state in which they cannot
serve: first in plain text, and then with TLS and logins. No call may fail or apply twice.
After a repair, the member's clients must not notice that another voter freezes or restarts.

    walk_rotation.py BINARY ETCDCTL GO_PROGRAM RUST_PROGRAM

A program of `rotation/` prints its first error, and exits. To each line of input it replies `ok`,
once all of its workers have made a whole round of calls.
"""

import os
import select
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from contextlib import ExitStack, suppress
from pathlib import Path

from cluster import PATIENCE_S, TIMING, eventually
from ports import free_ports

BINARY, ETCDCTL, GO, RUST = sys.argv[1:]
ROUND_ROBIN = [sys.executable, Path(__file__).resolve().parent / "rotation/round_robin.py"]
SESSION = [sys.executable, Path(__file__).resolve().parent / "rotation/session.py"]
PASSWORD = "secret"
# A new member takes seconds to receive the data.
DATA_MEGABYTES = 8
LINK_BYTES_PER_S = 3_000_000


def in_background(work, *arguments):
    threading.Thread(target=work, args=arguments, daemon=True).start()


class Link:
    """A thin link to a peer port, which can go silent."""

    def __init__(self, port):
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self.listener.getsockname()[1]}"
        self.bytes_per_s = LINK_BYTES_PER_S
        self.is_open = threading.Event()
        self.is_open.set()
        in_background(self.accept, port)

    def accept(self, port):
        while True:
            try:
                near, _ = self.listener.accept()
            except OSError:
                return
            try:
                far = socket.create_connection(("127.0.0.1", port))
            except OSError:
                near.close()
                continue
            in_background(self.copy, near, far)
            in_background(self.copy, far, near)

    def copy(self, source, sink):
        with suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(1 << 16):
                self.is_open.wait()
                sink.sendall(data)
                time.sleep(len(data) / self.bytes_per_s)
        with suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)


class Site(ExitStack):
    """Members from 1 on and their clients, in a new working directory."""

    def __init__(self, count, is_secure):
        super().__init__()
        os.chdir(self.enter_context(tempfile.TemporaryDirectory()))
        self.push(self.print_logs)
        self.is_secure, self.members, self.clients = is_secure, {}, {}
        ports = iter(free_ports(3 * count))
        self.ports = {
            member: {kind: next(ports) for kind in ("CLIENT", "PEER", "METRICS")}
            for member in range(1, count + 1)
        }
        self.links = {member: Link(ports["PEER"]) for member, ports in self.ports.items()}
        if is_secure:
            self.issue("ca")
            for name in ("root", *self.ports):
                names = f"subjectAltName=IP:127.0.0.1,DNS:localhost,DNS:{name}.raft-node.internal"
                leaf = f"-addext basicConstraints=CA:FALSE -addext {names}"
                self.issue(name, f"-CA ca.pem -CAkey ca.key {leaf}")

    def print_logs(self, kind, *_):
        for log in sorted(Path().glob("*.log")) if kind else []:
            print(f"--- {log}\n{log.read_text()[-3000:]}")

    def issue(self, name, options=""):
        request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc"
        files = f"-subj /CN={name} -keyout {name}.key -out {name}.pem"
        subprocess.run(f"{request} {files} {options}".split(), check=True, capture_output=True)

    def url(self, member):
        scheme = "https" if self.is_secure else "http"
        return f"{scheme}://127.0.0.1:{self.ports[member]['CLIENT']}"

    def spawn(self, name, command, env=None):
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        with open(f"{name}.log", "w") as log:
            process = subprocess.Popen(command, env=env, stderr=log, text=True, **pipes)
        self.callback(process.wait)
        self.callback(process.kill)
        return process

    def etcdctl(self, members, *arguments):
        login = ["--cacert=ca.pem", "--cert=root.pem", "--key=root.key", f"--user=root:{PASSWORD}"]
        endpoints = f"--endpoints={','.join(map(self.url, members))}"
        timeouts = [f"--dial-timeout={PATIENCE_S}s", f"--command-timeout={PATIENCE_S}s"]
        return [ETCDCTL, endpoints, *timeouts, *(login if self.is_secure else []), *arguments]

    def run(self, member, *arguments, text=""):
        command = self.etcdctl([member], *arguments)
        subprocess.run(command, input=text, text=True, check=True, stdout=subprocess.DEVNULL)

    def start(self, member, **settings):
        settings |= {"NODE_ID": member, "DATA_DIR": f"data{member}", "BCRYPT_COST": 4}
        settings["PEER_ADVERTISE"] = self.links[member].address
        for kind, port in self.ports[member].items():
            settings[f"{kind}_LISTEN"] = f"127.0.0.1:{port}"
        if self.is_secure:
            settings["ROOT_PASSWORD"] = PASSWORD
            files = {"CA": "ca.pem", "CERT": f"{member}.pem", "KEY": f"{member}.key"}
            for kind, file in files.items():
                settings[f"TLS_{kind}_FILE"] = settings[f"PEER_TLS_{kind}_FILE"] = file
        env = TIMING | {f"RAFT_{name}": str(value) for name, value in settings.items()}
        self.members[member] = self.spawn(member, [BINARY], env)
        if self.clients:
            eventually(f"member {member} to take calls", lambda: self.takes_calls(member))
            self.tell(f"up {self.url(member)}")

    def takes_calls(self, member):
        return self.has_logged(member, "forwarding") or self.has_logged(member, "ready to serve")

    def stop(self, member):
        self.tell(f"down {self.url(member)}")
        self.members[member].terminate()
        assert self.members[member].wait(PATIENCE_S) == 0
        assert not self.has_logged(member, "grace period ended")

    def has_logged(self, member, words):
        return words in Path(f"{member}.log").read_text()

    def passes(self, member, check):
        url = f"http://127.0.0.1:{self.ports[member]['METRICS']}/{check}"
        try:
            return urllib.request.urlopen(url, timeout=PATIENCE_S).status == 200
        except urllib.error.HTTPError:
            return False

    def await_readiness(self, *members):
        eventually(f"{members} to be ready", lambda: all(self.passes(m, "readyz") for m in members))
        self.tell(f"{members} are ready")

    def client_env(self):
        return os.environ | ({"PASSWORD": PASSWORD} if self.is_secure else {})

    def connect(self, name, command, members):
        command = [*command, *map(self.url, members)]
        self.clients[name] = self.spawn(name, command, self.client_env())

    def tell(self, line):
        for client in self.clients.values():
            with suppress(BrokenPipeError):
                os.write(client.stdin.fileno(), f"{line}\n".encode())
        for name, client in self.clients.items():
            reply = next_line(client)
            assert reply == "ok\n", f"{name}, at `{line}`: {reply}"


def next_line(process):
    has_spoken = select.select([process.stdout], [], [], PATIENCE_S)[0]
    return process.stdout.readline() if has_spoken else "it hangs"


def repairs(site):
    peers = ",".join(f"{member}={site.links[member].address}" for member in (1, 2, 3))
    first = site.links[1].address
    settings = {member: {"PEERS": peers} for member in (1, 2, 3)} | {
        4: {"JOIN": first},
        5: {"JOIN": first, "REPLACES": 2},
    }
    for member in 1, 2, 3:
        site.start(member, **settings[member])
    site.await_readiness(1, 2, 3)
    for number in range(DATA_MEGABYTES):
        site.run(1, "put", f"large/{number}", text="x" * 1_000_000)
    site.connect("go", [GO], site.ports)
    site.connect("grpc", ROUND_ROBIN, site.ports)
    site.connect("rust", [RUST], (1, 2, 3))

    # A rebuild, a join and a replacement.
    for old, new in (3, 3), (None, 4), (2, 5):
        if old:
            site.stop(old)
            shutil.rmtree(f"data{old}")
        if old and old != new:
            # A member counts as alive while something accepts connections at its address.
            site.links[old].listener.shutdown(socket.SHUT_RDWR)
        site.start(new, **settings[new])
        site.await_readiness(new)
        assert site.has_logged(new, "forwarding"), f"no call met member {new} before it was ready"
    assert not site.has_logged(5, "RAFT_REPLACES has no effect")

    for member in 1, 3, 4, 5:
        site.stop(member)
        site.start(member, **settings[member])
        site.await_readiness(member)

    for member in 5, 1:
        site.tell(f"down {site.url(member)}")
        site.run(3, "member", "remove", str(member))
        assert site.members[member].wait(PATIENCE_S) == 0
        site.tell(f"member {member} is removed")


def failures_after_a_repair(site):
    peers = ",".join(f"{member}={site.links[member].address}" for member in (1, 2, 3))
    for member in 1, 2, 3:
        site.start(member, PEERS=peers)
    site.await_readiness(1, 2, 3)
    for number in range(DATA_MEGABYTES):
        site.run(1, "put", f"large/{number}", text="x" * 1_000_000)
    site.stop(3)
    shutil.rmtree("data3")
    site.links[3].bytes_per_s = LINK_BYTES_PER_S / 50
    site.start(3, PEERS=peers)

    def forwards():
        read = site.etcdctl([3], "get", "key")
        return subprocess.run(read, check=False, capture_output=True).returncode == 0

    eventually("member 3 to forward", forwards)
    site.connect("go", [GO], [3])
    site.connect("session", SESSION, [3])
    site.tell("member 3 forwards")
    assert not site.passes(3, "readyz"), "the rebuild has ended before the streams were open"
    site.links[3].bytes_per_s = LINK_BYTES_PER_S
    site.await_readiness(3)
    site.tell("served by 3")
    subprocess.run(site.etcdctl((1, 2, 3), "move-leader", "3"), check=True, capture_output=True)
    # One of the two voters has served the streams.
    for voter in 1, 2:
        site.members[voter].send_signal(signal.SIGSTOP)
        site.tell(f"member {voter} is frozen")
        site.members[voter].send_signal(signal.SIGCONT)
        site.stop(voter)
        site.start(voter, PEERS=peers)
        site.await_readiness(voter)


def stale_replica(site):
    site.start(1)
    site.start(2, JOIN=site.links[1].address, ROLE="replica", REPLICA_MAX_LAG="1s")
    site.await_readiness(1, 2)
    site.run(1, "put", "key", "value")
    for link in site.links.values():
        link.is_open.clear()
    eventually("a stale replica", lambda: not site.passes(2, "readyz/serializable_read"))
    # With a password, etcdctl logs in before each attempt to open its stream.
    for _ in range(5):
        watch = site.spawn("watch", site.etcdctl((2, 1), "watch", "--rev=1", "key"))
        assert next_line(watch) == "PUT\n"
    site.connect("go", [GO], (2, 1))
    site.connect("grpc", ROUND_ROBIN, (2, 1))
    for _ in range(50):
        site.tell("the replica is cut off")
    alone = site.spawn("alone", [*ROUND_ROBIN, site.url(2)], site.client_env())
    assert "RAFT_REPLICA_MAX_LAG" in (error := next_line(alone)), error
    for link in site.links.values():
        link.is_open.set()
    site.await_readiness(2)


for is_secure in False, True:
    for scenario, count in (stale_replica, 2), (repairs, 5), (failures_after_a_repair, 3):
        with Site(count, is_secure) as site:
            scenario(site)

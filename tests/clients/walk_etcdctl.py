"""The subcommands of `etcdctl` that go on until they are stopped, that need two clusters, or that
take long: what has an answer is in the transcript of tests/etcd/etcdctl.

    walk_etcdctl.py BINARY ETCDCTL...
"""

import json
import os
import signal
import subprocess
import sys
import tempfile
from types import SimpleNamespace

from cluster import MEMBERS, Cluster, eventually
from ports import free_ports

binary, *etcdctls = sys.argv[1:]


class Etcdctl:
    """One release of it, with some members of a cluster."""

    def __init__(self, program, cluster, members=MEMBERS):
        endpoints = ",".join(f"127.0.0.1:{cluster.ports[member]}" for member in members)
        self.command = [program, f"--endpoints={endpoints}"]

    def start(self, *arguments):
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        environment = os.environ | {"ETCDCTL_API": "3"}
        return subprocess.Popen([*self.command, *arguments], text=True, env=environment, **pipes)

    def run(self, *arguments):
        process = self.start(*arguments)
        output, _ = process.communicate(timeout=120)
        assert process.returncode == 0, f"{arguments}: {output}"
        return output

    def revision(self):
        return json.loads(self.run("get", "x", "--write-out=json"))["header"]["revision"]


def lines(process, count):
    """The next lines that are no log of the client's own."""
    found = []
    while len(found) < count:
        line = process.stdout.readline()
        assert line, f"it ended after {found}"
        if not line.startswith("{") and line.strip():
            found.append(line.strip())
    return found


def end(process):
    process.send_signal(signal.SIGINT)
    process.stdin.close()
    process.stdout.read()
    process.wait(timeout=30)


def watches(etcdctl):
    following = etcdctl.revision() + 1
    watch = etcdctl.start("watch", "--interactive")
    watch.stdin.write(f"watch one --rev={following}\n")
    watch.stdin.write(f"watch --prefix --prev-kv --rev={following} many/\n")
    watch.stdin.write(f"watch --rev={following} range/a range/c\n")
    watch.stdin.flush()
    etcdctl.run("put", "one", "1")
    assert lines(watch, 3) == ["PUT", "one", "1"]
    etcdctl.run("put", "many/1", "2")
    assert lines(watch, 3) == ["PUT", "many/1", "2"]
    etcdctl.run("del", "many/1")
    assert lines(watch, 4) == ["DELETE", "many/1", "2", "many/1"]
    etcdctl.run("put", "range/b", "3")
    assert lines(watch, 3) == ["PUT", "range/b", "3"]
    watch.stdin.write("progress\n")
    watch.stdin.flush()
    told = lines(watch, 1)
    assert told == [f"progress notify: {etcdctl.revision()}"], told
    end(watch)
    told = ("sh", "-c", "echo $ETCD_WATCH_EVENT_TYPE $ETCD_WATCH_KEY $ETCD_WATCH_VALUE")
    watch = etcdctl.start("watch", "one", f"--rev={following}", "--", *told)
    assert lines(watch, 4)[3] == '"PUT" "one" "1"'
    end(watch)


def elections(etcdctl):
    leads = etcdctl.start("elect", "name", "first")
    key, value = lines(leads, 2)
    assert key.startswith("name/") and value == "first", (key, value)
    listens = etcdctl.start("elect", "--listen", "name")
    assert lines(listens, 2) == [key, "first"]
    waits = etcdctl.start("elect", "name", "second")
    end(leads)
    successor, value = lines(waits, 2)
    assert successor != key and value == "second", (successor, value)
    assert lines(listens, 2) == [successor, "second"]
    end(waits)
    end(listens)
    held = etcdctl.run("lock", "mutex", "--", "sh", "-c", "echo $ETCD_LOCK_KEY")
    assert held.startswith("mutex/"), held


def mirrors(program, etcdctl):
    with Cluster(binary) as other:
        copy = Etcdctl(program, other)
        etcdctl.run("put", "mirror/old", "before")
        address = f"127.0.0.1:{other.ports[other.follower()]}"
        mirror = etcdctl.start("make-mirror", "--prefix=mirror/", "--dest-prefix=copy/", address)
        eventually("what was there", lambda: "before" in copy.run("get", "copy/old"))
        for number in range(20):
            etcdctl.run("put", f"mirror/{number}", str(number))
        etcdctl.run("del", "mirror/old")
        # By key: the mirror may write several changes in one transaction.
        values = sorted(str(number) for number in range(20))
        get = ("get", "copy/", "--prefix", "--print-value-only")

        def copied():
            # It ends when a write fails, as while there is no leader.
            assert mirror.poll() is None, mirror.stdout.read()
            found = copy.run(*get).split()
            assert found == values, found
            return True

        eventually("the copy", copied)
        end(mirror)


def migration(saved, etcdctl):
    """etcd itself begins with what was saved here, by the command that its users know."""
    # The package of the newest client has both.
    folder = os.path.dirname(etcdctls[-1])
    etcdutl, etcd = (os.path.join(folder, name) for name in ("etcdutl", "etcd"))
    if not (os.path.exists(etcdutl) and os.path.exists(etcd)):
        print("    etcd is not installed here: no migration to it")
        return
    data = f"--data-dir={saved}.restored"
    restore = subprocess.run([etcdutl, "snapshot", "restore", saved, data], capture_output=True)
    assert restore.returncode == 0, restore
    port, peer_port = free_ports(2)
    url, peer_url = (f"http://127.0.0.1:{each}" for each in (port, peer_port))
    flags = [
        data,
        f"--listen-client-urls={url}",
        f"--advertise-client-urls={url}",
        f"--listen-peer-urls={peer_url}",
        f"--initial-advertise-peer-urls={peer_url}",
        f"--initial-cluster=default={peer_url}",
    ]
    silent = {"stdin": subprocess.DEVNULL, "stdout": subprocess.DEVNULL}
    server = subprocess.Popen([etcd, *flags], stderr=subprocess.DEVNULL, **silent)
    try:
        restored = Etcdctl(etcdctls[-1], SimpleNamespace(ports={1: port}), [1])
        get = ("get", "mirror/", "--prefix")
        found = eventually("etcd to serve what was restored", lambda: restored.run(*get))
        assert found == etcdctl.run(*get), found
    finally:
        server.terminate()
        server.wait(timeout=30)


def maintenance(program, cluster, etcdctl):
    with tempfile.TemporaryDirectory() as scratch:
        saved = os.path.join(scratch, "saved.db")
        Etcdctl(program, cluster, MEMBERS[:1]).run("snapshot", "save", saved)
        # Log lines of the client come first.
        output = etcdctl.run("snapshot", "status", saved, "--write-out=json").splitlines()
        status = json.loads(output[-1])
        assert 0 < status["revision"] <= etcdctl.revision() and status["totalKey"] > 0, status
        if program == etcdctls[-1]:
            migration(saved, etcdctl)

    def alike():
        hashes = json.loads(etcdctl.run("endpoint", "hashkv", "--write-out=json"))
        assert len({each["HashKV"]["hash"] for each in hashes}) == 1, hashes
        return True

    # Each member hashes what it has applied by then.
    eventually("members with the same data", alike)
    assert etcdctl.run("endpoint", "health", "--cluster").count("is healthy") == len(MEMBERS)


def all_the_rest(cluster, etcdctl):
    """For the releases with which there is no transcript, too."""
    for words in ("put k v", "get k", "del k", "lease list", "alarm list", "alarm disarm"):
        etcdctl.run(*words.split())
    etcdctl.run("defrag")
    for words in ("member list", "endpoint status", "endpoint hashkv"):
        assert len(etcdctl.run(*words.split()).splitlines()) >= len(MEMBERS), words
    lease = etcdctl.run("lease", "grant", "60").split()[1]
    for words in (f"timetolive {lease} --keys", f"keep-alive --once {lease}", f"revoke {lease}"):
        assert lease in etcdctl.run("lease", *words.split()), words
    etcdctl.run("compaction", str(etcdctl.revision()))
    successor = cluster.follower()
    member_id = int(cluster.status(successor)["header"]["member_id"])
    etcdctl.run("move-leader", f"{member_id:x}")
    eventually("the successor to lead", lambda: cluster.leader() == successor)


with Cluster(binary) as cluster, Cluster(binary) as loaded:
    # A minute of light load, beside all the others.
    newest = Etcdctl(etcdctls[-1], loaded)
    performance = newest.start("check", "perf", "--load=s")
    for program in etcdctls:
        etcdctl = Etcdctl(program, cluster)
        watches(etcdctl)
        elections(etcdctl)
        mirrors(program, etcdctl)
        maintenance(program, cluster, etcdctl)
        all_the_rest(cluster, etcdctl)
    output, _ = performance.communicate(timeout=120)
    # It also judges the slowest request, which the installation of other clients may delay.
    assert "Throughput" in output and "ERROR" not in output, output
    assert "PASS" in newest.run("check", "datascale", "--load=s")

"""Patroni keeps PostgreSQL highly available by etcd's JSON gateway: a leader is elected, killed and
replaced, while the leader of the cluster dies, too.

    walk_patroni.py BINARY PATRONI POSTGRES_BIN
"""

import glob
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import urllib.request

from cluster import MEMBERS, Cluster, eventually
from ports import free_ports

binary, patroni, postgres = sys.argv[1:]
# By release.
PRIMARY = ("primary", "master")


class Database:
    """One PostgreSQL server with its Patroni, which refuses to run it as root."""

    def __init__(self, name, root, cluster):
        self.name = name
        self.port, self.rest = free_ports(2)
        self.data = os.path.join(root, name)
        self.file = os.path.join(root, f"{name}.json")
        everyone = {"username": "postgres", "password": "secret"}
        settings = {
            "scope": "databases",
            "name": name,
            "restapi": {"listen": f"127.0.0.1:{self.rest}"},
            "etcd3": {"hosts": [f"127.0.0.1:{cluster.ports[member]}" for member in MEMBERS]},
            "bootstrap": {
                "dcs": {"ttl": 20, "loop_wait": 1, "retry_timeout": 3},
                "initdb": [{"encoding": "UTF8"}],
            },
            "postgresql": {
                "listen": f"127.0.0.1:{self.port}",
                "data_dir": self.data,
                "bin_dir": postgres,
                "pg_hba": ["host all all 127.0.0.1/32 trust", "host replication all all trust"],
                "authentication": {"superuser": everyone, "replication": everyone},
                "parameters": {"unix_socket_directories": root, "fsync": "off"},
            },
        }
        with open(self.file, "w") as file:
            json.dump(settings, file)
        os.chmod(self.file, 0o644)
        with open(os.path.join(root, f"{name}.log"), "wb") as log:
            user = {"user": "postgres", "group": "postgres"} if os.geteuid() == 0 else {}
            streams = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log}
            environment = os.environ | {"HOME": root}
            self.process = subprocess.Popen(
                [patroni, self.file], cwd=root, env=environment, **streams, **user
            )

    def role(self):
        with urllib.request.urlopen(f"http://127.0.0.1:{self.rest}/patroni", timeout=2) as answer:
            status = json.load(answer)
            return status["state"] == "running" and status["role"]

    def leads(self):
        return self.role() in PRIMARY

    def kill(self):
        """Patroni with its server, as when a machine is lost."""
        with open(os.path.join(self.data, "postmaster.pid")) as file:
            server = int(file.readline())
        self.process.kill()
        self.process.wait()
        os.kill(server, signal.SIGQUIT)

    def stop(self):
        self.process.terminate()
        self.process.wait(timeout=60)


root = tempfile.mkdtemp(prefix="raft-node-patroni-")
os.chmod(root, 0o755)
if os.geteuid() == 0:
    shutil.chown(root, "postgres", "postgres")
databases = []
with Cluster(binary) as cluster:
    try:
        first = Database("first", root, cluster)
        databases.append(first)
        eventually("a first leader", first.leads)
        second = Database("second", root, cluster)
        databases.append(second)
        eventually("a replica", lambda: second.role() == "replica")
        # Patroni keeps its leader's lease alive through this.
        leader = cluster.leader()
        cluster.kill(leader)
        cluster.leader()
        role = eventually("the first database to run", first.role)
        assert role in PRIMARY, f"the death of a member moved the database: {role}"
        cluster.start(leader)
        first.kill()
        databases.remove(first)
        eventually("a successor", second.leads)
    except BaseException:
        for name in glob.glob(os.path.join(root, "*.log")):
            with open(name, errors="replace") as log:
                print(f"--- {name}\n{log.read()[-3000:]}")
        raise
    finally:
        for database in databases:
            database.stop()
        shutil.rmtree(root, ignore_errors=True)

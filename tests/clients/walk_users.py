"""Users, roles and permissions by `etcdctl` over TLS, with a client certificate and with passwords.
A member and etcd get the same flags and commands, and every answer is compared.

    walk_users.py BINARY ETCD ETCDCTL...
"""

import os
import subprocess
import sys
import tempfile

from cluster import eventually
from ports import free_ports

binary, etcd, *etcdctls = sys.argv[1:]

# The client shows the certificate of ann, which counts where no password is given.
CERTIFICATES = """
set -euo pipefail
. "$0"
enter "$1"
authority ca clients
issue ca server server "subjectAltName=IP:127.0.0.1" "extendedKeyUsage=serverAuth,clientAuth"
issue ca client ann "extendedKeyUsage=clientAuth"
"""

# Behind `<` is what the command reads.
COMMANDS = """
user add root:secret
user add ann:word
user add ann:word
user add bob --no-password
user list
role add app
role add app
role grant-permission app readwrite app/ --prefix
role grant-permission app read one
role grant-permission app write last --from-key
role grant-permission app write b a
role grant-permission nothing read one
role list
role get app
user grant-role ann app
user grant-role ann nothing
user get ann
user get ann --detail
auth enable
put app/1 value
get app/ --prefix
get one
put one value
user list
user get ann
user get root
role get app
get app/1 --user=ann:word
get app/1 --user=ann:guess
get app/1 --user=nobody:word
get app/1 --user=bob:word
put one value --user=root:secret
get one app/
del app/ --prefix --prev-kv
auth enable --user=root:secret
user list --user=root:secret
user delete root --user=root:secret
user revoke-role root root --user=root:secret
user passwd ann --interactive=false --user=root:secret < another
get one --user=ann:word
get one --user=ann:another
role revoke-permission app one --user=root:secret
role revoke-permission app one --user=root:secret
get one
role revoke-permission app app/ --prefix --user=root:secret
user revoke-role ann app --user=root:secret
user revoke-role ann app --user=root:secret
auth disable
auth disable --user=root:secret
role delete app
role delete app
role delete root
user delete ann
user delete bob
user delete root
user delete root
del one
"""


class Server:
    """One member, alone in its cluster."""

    def __init__(self, program, root):
        self.port, peer_port = free_ports(2)
        self.certificates = os.path.join(root, "certificates")
        files = {name: f"{self.certificates}/server/{name}.pem" for name in ("cert", "key", "ca")}
        peer_url = f"http://127.0.0.1:{peer_port}"
        flags = [
            f"--data-dir={tempfile.mkdtemp(dir=root)}",
            f"--listen-client-urls=https://127.0.0.1:{self.port}",
            f"--advertise-client-urls=https://127.0.0.1:{self.port}",
            f"--listen-peer-urls={peer_url}",
            f"--initial-advertise-peer-urls={peer_url}",
            f"--initial-cluster=default={peer_url}",
            f"--cert-file={files['cert']}",
            f"--key-file={files['key']}",
            f"--trusted-ca-file={files['ca']}",
            "--client-cert-auth",
            "--bcrypt-cost=4",
        ]
        streams = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.DEVNULL)
        self.process = subprocess.Popen([*program, *flags], **streams)

    def answer(self, etcdctl, command):
        """The exit code and what is printed, without the client's own log."""
        words, _, text = command.partition(" < ")
        files = {"cacert": "ca", "cert": "cert", "key": "key"}
        folder = f"{self.certificates}/client"
        secured = ["--command-timeout=30s"]
        secured += [f"--{flag}={folder}/{file}.pem" for flag, file in files.items()]
        ended = subprocess.run(
            [etcdctl, f"--endpoints=https://127.0.0.1:{self.port}", *secured, *words.split()],
            input=text,
            env=os.environ | {"ETCDCTL_API": "3"},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=60,
        )
        lines = [line for line in ended.stdout.splitlines() if not line.startswith("{")]
        return ended.returncode, lines

    def stop(self):
        self.process.terminate()
        self.process.wait(timeout=30)


with tempfile.TemporaryDirectory(prefix="raft-node-users-") as root:
    folder = os.path.join(root, "certificates")
    make = ["bash", "-c", CERTIFICATES, "../../deploy/tls/authority.sh", folder]
    subprocess.run(make, check=True, capture_output=True)
    servers = [Server(program, root) for program in ([etcd], [binary, "etcd"])]
    try:
        for server in servers:
            eventually("an answer", lambda: server.answer(etcdctls[-1], "get a") == (0, []))
        for etcdctl in etcdctls:
            for command in COMMANDS.strip().splitlines():
                theirs, ours = (server.answer(etcdctl, command) for server in servers)
                assert theirs == ours, f"{etcdctl} {command}\netcd: {theirs}\nhere: {ours}"
    finally:
        for server in servers:
            server.stop()

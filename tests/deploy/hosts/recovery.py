"""The procedures of docs/recovery.md and docs/backup.md, on the cluster of docs/production.md.

Each step begins and ends with three ready members, whose key `greeting` has the value `hello`.
"""

import re
import shlex

from machines import Machine
from pages import block, record

RECOVERY = "docs/recovery.md"
BACKUP = "docs/backup.md"
PRODUCTION = "docs/production.md"
SETTINGS = "/etc/raft-node.env"
DATA = "/var/lib/raft-node"
STOP, EMPTY, START = block(RECOVERY, "systemctl stop")
RESTORE = block(BACKUP, "RAFT_RESTORE=/")


def etcdctl(host: Machine, arguments: str) -> str:
    return f"ETCDCTL_ENDPOINTS=https://10.0.0.{host.number}:2379 etcdctl {arguments}"


def assert_greeting(workstation: Machine, hosts: list[Machine], value: str = "hello") -> None:
    """Waits for each member's readiness first, because an unready member forwards the read."""
    for host in hosts:
        workstation.retry(f"curl --fail --silent http://10.0.0.{host.number}:2381/readyz")
        output = workstation.retry(etcdctl(host, "get greeting"))
        assert output.endswith(f"greeting\n{value}\n"), output


def run_on_all(hosts: list[Machine], command: str) -> None:
    for host in hosts:
        host.run(command)


def configure(hosts: list[Machine], *settings: str) -> None:
    """Sets each `NAME=value`, and unsets each bare `NAME`."""
    for setting in settings:
        run_on_all(hosts, f"sudo sed -i '/^{setting.split('=')[0]}=/d' {SETTINGS}")
        if "=" in setting:
            run_on_all(hosts, f"echo {setting} | sudo tee --append {SETTINGS}")


def install_member(host: Machine) -> None:
    identity = {"id=1 address=10.0.0.1": f"id={host.number} address=10.0.0.{host.number}"}
    host.run(*block(PRODUCTION, "systemctl enable"), placeholders=identity)


def install_certificates(workstation: Machine, of: Machine) -> None:
    workstation.run(f"sudo cp -r certificates/node{of.number}/. /etc/raft-node/")


def copy_data(host: Machine) -> str:
    return host.run(*block(RECOVERY, f"cp -r {DATA}/.")).strip()


def move_data_away(host: Machine) -> str:
    kept = host.run(STOP, *block(RECOVERY, "-exec mv")).strip()
    assert host.run(f"sudo ls -A {DATA}/") == ""
    return kept


def put_data_back(host: Machine, kept: str) -> None:
    move_data_away(host)
    host.run(f"kept={kept}", *block(RECOVERY, "--reference"))


def last_entry(host: Machine, directory: str) -> str:
    return host.run(f"sudo raft-node inspect {directory} | grep 'last entry'")


def assert_stops(host: Machine, fence: str) -> None:
    host.retry(f"sudo grep -x {fence} {DATA}/fence")
    host.retry("systemctl show --property=ExecMainStatus raft-node | grep -x ExecMainStatus=74")


def lost_disk_is_rebuilt(workstation: Machine, hosts: list[Machine]) -> None:
    assert hosts[0].run(f"readlink {DATA}") == "private/raft-node\n"
    hosts[0].run(STOP, EMPTY, START)
    assert_greeting(workstation, hosts)


def younger_of_two_histories_is_kept(workstation: Machine, hosts: list[Machine]) -> None:
    *emptied, old = hosts
    old.run(STOP)
    for host in emptied:
        move_data_away(host)
    configure(emptied, "RAFT_BOOTSTRAP=majority")
    run_on_all(emptied, START)
    workstation.retry(etcdctl(emptied[0], "put greeting younger"))
    configure(emptied, "RAFT_BOOTSTRAP=never")
    old.run(START)
    for host in emptied:
        assert_stops(host, "superseded")
    move_data_away(old)
    run_on_all(emptied, f"{STOP} && sudo rm {DATA}/fence")
    run_on_all(hosts, START)
    assert_greeting(workstation, hosts, "younger")
    workstation.retry("etcdctl put greeting hello")


def survivor_is_forced_and_old_machine_rejoins(workstation: Machine, hosts: list[Machine]) -> None:
    chosen, other, lost = hosts
    run_on_all(hosts, STOP)
    copy = copy_data(other)
    entry = last_entry(other, DATA)
    configure([chosen], "RAFT_FORCE_NEW_CLUSTER=true")
    chosen.run(START)
    log = chosen.retry("sudo journalctl -u raft-node | grep -E 'CLUSTER=[0-9]+@'")
    code = re.findall(r"\d+@[0-9a-f-]+", log)[-1]
    configure([chosen, other], f"RAFT_FORCE_NEW_CLUSTER={code}")
    chosen.run(STOP, START)
    assert_greeting(workstation, [chosen])
    other.run(STOP, EMPTY, START)
    assert_greeting(workstation, [other])
    assert last_entry(other, copy) == entry, "the copy is independent of the emptied directory"

    lost.run(START)
    assert_stops(lost, "cluster-left")
    move_data_away(lost)
    lost.run(START)
    assert_greeting(workstation, hosts)
    chosen.retry("sudo raft-node doctor")
    configure(hosts, "RAFT_FORCE_NEW_CLUSTER")


def volumes_of_all_members_are_rolled_back(workstation: Machine, hosts: list[Machine]) -> None:
    run_on_all(hosts, STOP)
    volumes = [copy_data(host) for host in hosts]
    run_on_all(hosts, START)
    workstation.retry("etcdctl put greeting later")
    run_on_all(hosts, STOP)
    for host, volume in zip(hosts, volumes, strict=True):
        put_data_back(host, volume)
    run_on_all(hosts, START)
    assert_greeting(workstation, hosts)


def volume_of_one_member_is_rolled_back(workstation: Machine, hosts: list[Machine]) -> None:
    host = hosts[2]
    host.run(STOP)
    volume = copy_data(host)
    host.run(START)
    workstation.retry(etcdctl(host, "put greeting later"))
    put_data_back(host, volume)
    host.run(START)
    assert_greeting(workstation, hosts, "later")
    workstation.retry("etcdctl put greeting hello")


def writes_of_a_contradicted_member_are_saved(workstation: Machine, hosts: list[Machine]) -> None:
    witness, rolled_back, absent = hosts
    run_on_all(hosts, STOP)
    volume = copy_data(rolled_back)
    run_on_all([witness, rolled_back], START)
    workstation.retry(etcdctl(witness, "put forgotten saved"))
    witness.run(STOP)
    put_data_back(rolled_back, volume)
    run_on_all([rolled_back, absent], START)
    workstation.retry(etcdctl(absent, "put greeting hello"))
    witness.run(START)
    assert_stops(witness, "contradicted")
    kept = move_data_away(witness)
    witness.run(START)
    assert_greeting(workstation, hosts)
    assert workstation.retry("etcdctl get forgotten --print-value-only") == ""

    workstation.run(f"scp /usr/local/bin/etcdctl node{witness.number}:")
    witness.run(f"sudo cp -r {kept} rescue", "sudo rm rescue/fence")
    force = "RAFT_DATA_DIR=rescue RAFT_FORCE_NEW_CLUSTER"
    rescue = f"""
        ip link set lo up
        export $(grep -E '^RAFT_(NODE_ID|CLUSTER_TOKEN|PEERS)=' {SETTINGS})
        code=$({force}=true raft-node 2>&1 | grep -oE '[0-9]+@[0-9a-f-]+' | tail -1)
        {force}=${{code:?}} raft-node >&2 &
        ./etcdctl --command-timeout=60s get forgotten --print-value-only > forgotten
        kill $! && wait $!
    """
    witness.run(f"sudo unshare --net bash -ec {shlex.quote(rescue)}")
    assert witness.run("cat forgotten") == "saved\n"
    assert_greeting(workstation, hosts)


def cloned_machine_joins_as_a_new_member(workstation: Machine, hosts: list[Machine]) -> None:
    original, clone = hosts[2], workstation
    clone.run("deploy/tls/hosts.sh 4=10.0.0.4")
    clone.run("cp -r target/dist/raft-node deploy/systemd/raft-node.service certificates/node4 .")
    install_member(clone)
    original.run(STOP)
    volume = copy_data(original)
    original.run(START)
    assert_greeting(workstation, hosts)
    clone.run("mkdir volume", f"ssh node{original.number} sudo tar -cC {volume} . | tar -xC volume")
    put_data_back(clone, "volume")
    install_certificates(clone, of=original)
    configure([clone], f"RAFT_NODE_ID={original.number}")
    clone.run(START)
    assert_stops(clone, "cloned")
    assert_greeting(workstation, hosts)

    clone.run(STOP, EMPTY)
    install_certificates(clone, of=clone)
    configure([clone], "RAFT_NODE_ID=4", "RAFT_PEERS", "RAFT_JOIN=10.0.0.1:5001")
    clone.run(START)
    assert_greeting(workstation, [*hosts, clone])
    workstation.retry("etcdctl member remove 4")
    clone.run("sudo systemctl disable --now raft-node", f"sudo rm {SETTINGS}")


def backup_is_restored_and_old_machine_rejoins(workstation: Machine, hosts: list[Machine]) -> None:
    *restored, old = hosts
    workstation.retry(etcdctl(hosts[1], "snapshot save saved.db"))
    workstation.retry("etcdctl put greeting later")
    old.run(STOP)
    for host in restored:
        move_data_away(host)
    for host in hosts:
        workstation.run(f"scp saved.db node{host.number}:")
        host.run("sudo install -D -m 640 -g raft-node-tls saved.db /backup/saved.db")
    configure(restored, *RESTORE, "RAFT_BOOTSTRAP=majority")
    run_on_all(restored, START)
    assert_greeting(workstation, restored)
    record(*RESTORE)
    configure(restored, "RAFT_RESTORE", "RAFT_BOOTSTRAP=never")

    old.run(START)
    assert_stops(old, "replaced")
    move_data_away(old)
    old.run(START)
    assert_greeting(workstation, hosts)
    old.retry("sudo raft-node doctor")


def second_cluster_is_given_up(workstation: Machine, hosts: list[Machine]) -> None:
    kept, _, host = hosts
    move_data_away(host)
    configure([host], *RESTORE, "RAFT_BOOTSTRAP=all", "RAFT_PEERS=3=10.0.0.3:5001")
    host.run(START)
    kept.retry("! sudo raft-node doctor > advice", "grep 'A second cluster' advice")
    move_data_away(host)
    configure([host], "RAFT_PEERS", "RAFT_JOIN=10.0.0.1:5001")
    configure([host], "RAFT_RESTORE")
    host.run(START)
    workstation.retry(etcdctl(kept, "put greeting hello"))
    assert_greeting(workstation, hosts)
    kept.retry("sudo raft-node doctor")


def restore_is_rehearsed_beside_the_cluster(workstation: Machine, hosts: list[Machine]) -> None:
    [drill] = block(BACKUP, "RAFT_CLUSTER_TOKEN=drill")
    workstation.start(drill)
    local = "env -i /usr/local/bin/etcdctl"
    workstation.retry(f"{local} get greeting | grep -x hello", f"{local} del greeting")
    assert_greeting(workstation, hosts)
    workstation.reset()

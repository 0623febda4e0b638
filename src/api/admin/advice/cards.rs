//! The cards: the fixed texts (title, effect, remedy, command) of each kind of advice.
//!
//! A card's command must work correctly against any member, both on a user's machine and under
//! `docker exec`. So a command calls only the endpoints that the user has set, and needs no shell,
//! no file and no program outside the image. Do not use etcdctl's `--cluster`, because it dials the
//! advertised addresses. Put steps that must run on one member's machine in the remedy.

use super::Severity;

pub(super) struct Card {
    pub(super) kind: &'static str,
    pub(super) severity: Severity,
    pub(super) title: &'static str,
    pub(super) effect: &'static str,
    pub(super) remedy: &'static str,
    /// The suggested command. `$REVISION` is replaced by the store's revision, and `$MEMBER` by the
    /// id of the first affected member.
    pub(super) command: Option<&'static str>,
    pub(super) manual: &'static str,
}

/// All cards. The gauge of findings has a series for each kind and severity among them.
pub(super) const ALL: &[Card] = &[
    NO_QUORUM,
    NO_QUORUM_AFTER_STOPS,
    NO_QUORUM_OF_DISKS,
    NO_COMMIT,
    NO_LEADER,
    WAITING,
    STARTING,
    NOSPACE,
    NOSPACE_COMPACTED,
    NOSPACE_RAISED,
    CORRUPT,
    DIVERGED,
    FENCED,
    SECOND_CLUSTER,
    OTHER_HISTORY,
    LEFT_BEHIND,
    ROLLED_BACK,
    RESTORE_IGNORED,
    RESTORE_UNVERIFIED,
    FORMS_ALONE,
    FORMS_ALONE_MINOR,
    ROOT_PASSWORD,
    APPLICANT_REFUSED,
    UNDIALLED,
    HALTED,
    DISK_FULL,
    DISK_HUNG,
    DISK_DAMAGED,
    MEMBER_DOWN,
    MEMBER_STOPPED,
    REBUILDING,
    NOT_READY,
    LAGGING,
    REPLICA,
    REPLICA_STOPPED,
    DISK_SLOW,
    DISK_FILLS,
    NEAR_QUOTA,
    NEAR_QUOTA_COMPACTED,
    CERTIFICATE,
    CERTIFICATE_EXPIRED,
    REVOCATION_LIST,
    BACKUP,
    COMPACTION,
    SNAPSHOT,
    TLS_RELOAD,
    VERSIONS,
    ARCHIVE,
];

pub(super) const NO_QUORUM: Card = Card {
    kind: "no-quorum",
    severity: Severity::Critical,
    title: "This member reaches no quorum",
    effect: "Writes and linearizable reads fail at this member. If the others run and reach each \
             other, they still serve their own clients.",
    remedy: "Start the members that are down, with their own data directories, unless a member's \
             last log line forbids that. If they run, read their logs, and check the network. If \
             their addresses have changed, give each member its peers' new addresses in \
             RAFT_PEER_OVERRIDES. Only if a majority has lost its data for good, force a new \
             cluster or restore a backup.",
    command: Some("raft-node health --cluster"),
    manual: "docs/runbooks.md#raftquorumlost",
};

pub(super) const NO_QUORUM_AFTER_STOPS: Card = Card {
    remedy: "Start the members that were stopped, with their own data directories.",
    command: None,
    ..NO_QUORUM
};

pub(super) const NO_QUORUM_OF_DISKS: Card = Card {
    remedy: "Repair the disks that take no writes, and start any member that is down. The cluster \
             then recovers by itself.",
    command: None,
    ..NO_QUORUM
};

pub(super) const NO_COMMIT: Card = Card {
    kind: "no-commit",
    severity: Severity::Critical,
    title: "There is a leader, but nothing is committed",
    effect: "No member is ready. Writes and linearizable reads are refused.",
    remedy: "Too few voters take the leader's entries. Start any member that is down, and follow \
             the other advice. Without other advice, check that large packets pass between the \
             members.",
    command: Some("raft-node health --cluster"),
    manual: "docs/operations.md#health",
};

pub(super) const NO_LEADER: Card = Card {
    kind: "no-leader",
    severity: Severity::Critical,
    title: "This member knows no leader",
    effect: "Writes and linearizable reads wait or fail at this member.",
    remedy: "An election takes less than a second at the default timeouts. If this lasts, read \
             the members' logs: usual causes are slow disks, a one-way network, and empty data \
             directories.",
    command: Some("raft-node health --cluster"),
    manual: "docs/runbooks.md#raftmemberwithoutleader",
};

pub(super) const WAITING: Card = Card {
    kind: "waiting",
    severity: Severity::Critical,
    title: "This member waits for its cluster",
    effect: "This member refuses all requests for data.",
    remedy: "Start the other members: by default, a new or restored cluster waits for every one. \
             All need the same RAFT_PEERS and RAFT_CLUSTER_TOKEN, and in a restore the same \
             backup file and revision bump.",
    command: Some("raft-node health --cluster"),
    manual: "docs/recovery.md",
};

pub(super) const STARTING: Card = Card {
    kind: "starting",
    severity: Severity::Critical,
    title: "This member is not serving",
    effect: "This member refuses all requests for data.",
    remedy: "If the member is loading its data directory, wait. If it is waiting for something \
             else, follow the steps in the finding.",
    command: None,
    manual: "docs/recovery.md",
};

pub(super) const NOSPACE: Card = Card {
    kind: "nospace",
    severity: Severity::Critical,
    title: "The store is full (NOSPACE)",
    effect: "Writes that add data fail with \"database space exceeded\". The alarm does not \
             affect reads, deletions and compactions.",
    remedy: "Find what fills the store, delete what is not needed, and compact; or raise \
             RAFT_QUOTA_BYTES. The alarm clears itself once an eighth of the quota is free. A \
             compaction drops the old versions that an undo needs.",
    command: Some("etcdctl compact $REVISION"),
    manual: "docs/runbooks.md#raftdatanearquota",
};

/// The advice for `NOSPACE` if the store is already fully compacted, so that `etcdctl compact`
/// would fail.
pub(super) const NOSPACE_COMPACTED: Card = Card {
    remedy: ALREADY_COMPACTED,
    command: Some("etcdctl get '' --prefix --keys-only --limit 100"),
    ..NOSPACE
};

const ALREADY_COMPACTED: &str = "No old versions are left. Delete keys, leases, users or \
                                 roles, and then compact again; or raise RAFT_QUOTA_BYTES.";

pub(super) const NOSPACE_RAISED: Card = Card {
    kind: "nospace-raised",
    severity: Severity::Critical,
    title: "A client has raised the alarm NOSPACE",
    effect: "Writes that add data fail with \"database space exceeded\".",
    remedy: "Disarm the alarm once its reason is gone. An alarm that a client raised never clears \
             itself.",
    command: Some("etcdctl alarm disarm"),
    manual: "docs/runbooks.md#raftdatanearquota",
};

pub(super) const CORRUPT: Card = Card {
    kind: "corrupt",
    severity: Severity::Critical,
    title: "The members' data may differ (CORRUPT)",
    effect: "No key can be changed, and members may return different values.",
    remedy: "Run this command against each member, and compare the hashes. Save a backup of each \
             member. Replace the members that are wrong, and then disarm the alarm.",
    command: Some("etcdctl endpoint hashkv --rev $REVISION"),
    manual: "docs/runbooks.md#raftalarm",
};

pub(super) const DIVERGED: Card = Card {
    kind: "diverged",
    severity: Severity::Critical,
    title: "A member's data differs from the majority's (CORRUPT)",
    effect: "That member serves nothing. The others serve correct data, but their /health fails.",
    remedy: "Keep its data directory for analysis. Remove the member, which clears the alarm, and \
             let a new member join.",
    command: Some("etcdctl member remove $MEMBER"),
    manual: "docs/runbooks.md#raftalarm",
};

pub(super) const FENCED: Card = Card {
    kind: "fenced",
    severity: Severity::Critical,
    title: "A member is fenced",
    effect: "That member does not serve this cluster, and does not count for its quorum.",
    remedy: "Do not empty its data directory, which may hold the only copy of some writes. Its \
             last log line gives the steps, and so does `raft-node doctor` on its machine.",
    command: None,
    manual: "docs/recovery.md#when-a-member-stops-itself",
};

pub(super) const SECOND_CLUSTER: Card = Card {
    kind: "second-cluster",
    severity: Severity::Critical,
    title: "A second cluster serves beside this one",
    effect: "A client that reaches both clusters sees two different stores, and each store lacks \
             the other's writes.",
    remedy: "If a restore, RAFT_FORCE_NEW_CLUSTER or an emptied member split the cluster, choose \
             the cluster to keep. Stop the members of the other cluster, move the contents of \
             their data directories away, and let them join. If one side is left from an earlier \
             installation, stop that side. If the clusters are unrelated, correct the peer \
             address, or remove the member that had that address.",
    command: None,
    manual: "docs/recovery.md#two-clusters",
};

pub(super) const OTHER_HISTORY: Card = Card {
    kind: "other-history",
    severity: Severity::Warning,
    title: "A process with another history claims a place in this cluster",
    effect: "No change in service. This cluster lacks the writes of that process.",
    remedy: "If that is a machine of an earlier installation, or a copy, stop it. If this cluster \
             has formed anew on emptied disks, stop this cluster, and choose one of the histories.",
    command: None,
    manual: "docs/recovery.md#who-stops",
};

pub(super) const LEFT_BEHIND: Card = Card {
    kind: "left-behind",
    severity: Severity::Warning,
    title: "A member has not rejoined since RAFT_FORCE_NEW_CLUSTER",
    effect: "That member does not serve, and does not count for the quorum.",
    remedy: "Move the contents of its data directory away, and start it. Keep those files, which \
             may hold writes that this cluster lacks. If its machine is lost, remove the member.",
    command: None,
    manual: "docs/recovery.md#loss-of-a-majority",
};

pub(super) const ROLLED_BACK: Card = Card {
    kind: "rolled-back",
    severity: Severity::Critical,
    title: "A member's volume was rolled back",
    effect: "That member refuses its clients until it is rebuilt.",
    remedy: "The other voters rebuild the member once they form a quorum without it, so start or \
             replace any that are down. In a cluster of two, the other voter alone is not a \
             quorum: add a third voter, or remove the rolled-back member while it runs, and let \
             its machine join as a new member.",
    command: None,
    manual: "docs/recovery.md#a-rolled-back-volume",
};

pub(super) const RESTORE_IGNORED: Card = Card {
    kind: "restore-ignored",
    severity: Severity::Critical,
    title: "The backup in RAFT_RESTORE was not restored",
    effect: "Clients see this cluster's own data, and not the backup's.",
    remedy: "To finish the restore, stop all members, move the contents of their data directories \
             away, and start them with RAFT_RESTORE. To keep the present data, restart the member \
             without the variable.",
    command: None,
    manual: "docs/backup.md#restore",
};

pub(super) const RESTORE_UNVERIFIED: Card = Card {
    kind: "restore-unverified",
    severity: Severity::Warning,
    title: "It is not known whether the backup in RAFT_RESTORE was restored",
    effect: "The member started on its own data. If a restore was intended, clients see old data.",
    remedy: "If the restore is long done, restart the member without RAFT_RESTORE. To restore now, \
             stop all members, move the contents of their data directories away, and start them.",
    ..RESTORE_IGNORED
};

pub(super) const FORMS_ALONE: Card = Card {
    kind: "forms-alone",
    severity: Severity::Critical,
    title: "A member's settings could form a second cluster",
    effect: "No change in service. If that member loses its disk while the others cannot reach it, \
             it takes writes alone, and those writes are lost.",
    remedy: "Restart that member with RAFT_BOOTSTRAP=never, and with the other members' peer \
             addresses in RAFT_JOIN. With etcd's flags, set --initial-cluster-state=existing, and \
             list all members in --initial-cluster.",
    command: None,
    manual: "docs/membership.md#grow-from-one-member",
};

/// For a cluster that may grow like this: one with etcd's flags, or with only one voter.
pub(super) const FORMS_ALONE_MINOR: Card = Card { severity: Severity::Warning, ..FORMS_ALONE };

pub(super) const ROOT_PASSWORD: Card = Card {
    kind: "root-password",
    severity: Severity::Warning,
    title: "The configured root password is not in force",
    effect: "Root logs in with another password. If you meant to retire that one, it still works.",
    remedy: "To put the configured password in force, log in as root with the other password, and \
             run `etcdctl user passwd root`. Otherwise put root's present password into \
             RAFT_ROOT_PASSWORD and restart the member, or put it into RAFT_ROOT_PASSWORD_FILE.",
    command: None,
    manual: "docs/security.md#users-and-roles",
};

pub(super) const APPLICANT_REFUSED: Card = Card {
    kind: "applicant-refused",
    severity: Severity::Warning,
    title: "A process asks for a member's place, and keeps being refused",
    effect: "No change in service. That process gets no data, and serves no client.",
    remedy: "If that process has a copy of the member's settings, as in a restore drill, stop it. \
             If it is the real member, let the other members reach its peer address: check its \
             RAFT_PEER_LISTEN, DNS and firewalls.",
    command: None,
    manual: "docs/recovery.md#a-lost-or-damaged-disk",
};

pub(super) const UNDIALLED: Card = Card {
    kind: "cannot-dial",
    severity: Severity::Warning,
    title: "A member's peer address cannot be dialled",
    effect: "That member takes part over the connections that it opens itself. It cannot be \
             rebuilt after a lost disk, and its figures here may be out of date.",
    remedy: "Let the other members reach that address: check the member's RAFT_PEER_LISTEN, DNS \
             and firewalls. If the member has moved, give its new address to `etcdctl member \
             update`.",
    command: None,
    manual: "docs/recovery.md#a-lost-or-damaged-disk",
};

pub(super) const HALTED: Card = Card {
    kind: "halted",
    severity: Severity::Critical,
    title: "A member's version is too old for the log",
    effect: "That member refuses its clients. It still votes.",
    remedy: "Upgrade that member.",
    command: None,
    manual: "docs/operations.md#upgrades",
};

pub(super) const DISK_FULL: Card = Card {
    kind: "disk-full",
    severity: Severity::Critical,
    title: "A disk is full",
    effect: "At that member, writes that add data fail with \"database space exceeded\".",
    remedy: "Free space or enlarge the disk, and the member recovers. Or delete keys and compact, \
             until the data fits in the free space. Never remove files from the data directory.",
    command: None,
    manual: "docs/runbooks.md#raftdiskfull",
};

pub(super) const DISK_HUNG: Card = Card {
    kind: "disk-hung",
    severity: Severity::Critical,
    title: "A disk takes no writes",
    effect: "That member counts in no quorum, and forwards its clients' calls or refuses them.",
    remedy: "Check whether that member's volume is frozen, detached or read-only, and read the \
             kernel's log. Once a hung disk answers, the member recovers by itself. If the disk is \
             lost, start the member on an empty one.",
    command: None,
    manual: "docs/operations.md#health",
};

pub(super) const DISK_DAMAGED: Card = Card {
    kind: "disk-damaged",
    severity: Severity::Critical,
    title: "A data directory is damaged",
    effect: "No change in service yet. The member serves from memory, but cannot restart from the \
             damaged files.",
    remedy: "Save a backup, and check the disk. Restart the member only while the others are \
             healthy: they rebuild it.",
    command: None,
    manual: "docs/runbooks.md#raftdiskdamaged",
};

pub(super) const MEMBER_DOWN: Card = Card {
    kind: "member-down",
    severity: Severity::Warning,
    title: "A member is down or unreachable",
    effect: "Clients of a member that is down have to use another one. The others are still a \
             quorum.",
    remedy: "Start that member. If it runs, check its disk and the network to it. If its machine \
             is lost, replace the member.",
    command: Some("raft-node health --cluster"),
    manual: "docs/runbooks.md#raftmemberdown",
};

pub(super) const MEMBER_STOPPED: Card = Card {
    title: "A member was stopped",
    remedy: "Start that member again. If it is to stay away, remove it from the cluster.",
    command: None,
    ..MEMBER_DOWN
};

pub(super) const REBUILDING: Card = Card {
    kind: "rebuilding",
    severity: Severity::Warning,
    title: "A member is being rebuilt or is joining",
    effect: "Until that member has the cluster's data, it forwards its clients' calls to a ready \
             voter, or refuses them if it reaches none.",
    remedy: "Start any member that is down, because the rebuild needs a leader. Then wait, and \
             stop no member meanwhile.",
    command: Some("raft-node health --cluster"),
    manual: "docs/recovery.md#a-lost-or-damaged-disk",
};

pub(super) const NOT_READY: Card = Card {
    kind: "not-ready",
    severity: Severity::Warning,
    title: "A member is not ready",
    effect: "That member forwards its clients' calls to a ready voter, or refuses them.",
    remedy: "After a restart or a partition, wait. Otherwise check the disk, CPU and network of \
             that member, and that large packets reach it.",
    command: Some("raft-node health --cluster"),
    manual: "docs/operations.md#health",
};

pub(super) const LAGGING: Card = Card {
    kind: "lagging",
    severity: Severity::Warning,
    title: "A member lags",
    effect: "At that member, linearizable reads and writes wait, and watches and serializable \
             reads are late.",
    remedy: "After a restart, wait. Otherwise check the disk, CPU and network of that member.",
    command: None,
    manual: "docs/runbooks.md#raftmemberlags",
};

pub(super) const REPLICA: Card = Card {
    kind: "replica",
    severity: Severity::Warning,
    title: "A replica is unreachable, behind or nearly full",
    effect: "The clients of that replica may get old data or errors. Other clients and the voters \
             are not affected.",
    remedy: "Start that replica, repair the network to it, or give it as much memory as the voters \
             have. It catches up by itself. If its machine is lost, remove it.",
    command: Some("raft-node health --cluster"),
    manual: "docs/runbooks.md#raftreplicabehind",
};

pub(super) const REPLICA_STOPPED: Card = Card {
    remedy: "Start that replica again. If it is to stay away, remove it from the cluster.",
    command: None,
    ..REPLICA
};

pub(super) const DISK_SLOW: Card = Card {
    kind: "disk-slow",
    severity: Severity::Warning,
    title: "A disk is slow",
    effect: "Writes wait whenever a quorum needs that disk.",
    remedy: "Find other writers with `iostat -x 1` on that member's host, and move them off the \
             disk. If that member leads, make another one the leader.",
    command: None,
    manual: "docs/runbooks.md#raftslowdisk",
};

pub(super) const DISK_FILLS: Card = Card {
    kind: "disk-fills",
    severity: Severity::Warning,
    title: "A disk is nearly full",
    effect: "No change in service yet. Without room for the next snapshot, the log grows until the \
             disk is full.",
    remedy: "Free space or enlarge the disk. Never remove files from the data directory.",
    command: None,
    manual: "docs/runbooks.md#raftdiskfills",
};

pub(super) const NEAR_QUOTA: Card = Card {
    kind: "near-quota",
    severity: Severity::Warning,
    title: "The data is near the quota",
    effect: "No change in service yet. Once the quota is reached, writes that add data fail.",
    remedy: "Delete what is not needed and then compact, or raise RAFT_QUOTA_BYTES. \
             RAFT_AUTO_COMPACTION_RETENTION compacts regularly.",
    command: Some("etcdctl compact $REVISION"),
    manual: "docs/runbooks.md#raftdatanearquota",
};

pub(super) const NEAR_QUOTA_COMPACTED: Card = Card {
    remedy: ALREADY_COMPACTED,
    command: Some("etcdctl get '' --prefix --keys-only --limit 100"),
    ..NEAR_QUOTA
};

pub(super) const CERTIFICATE: Card = Card {
    kind: "certificate",
    severity: Severity::Warning,
    title: "A certificate needs renewal",
    effect: "Once a certificate or its CA has expired, new connections to its port fail, and a \
             restarted member does not return.",
    remedy: "Replace the files of the certificate and its key. If a CA expires, first add its \
             successor to every member's CA file, and remove the old CA last. The member reloads \
             the files without a restart.",
    command: None,
    manual: "docs/runbooks.md#raftcertificateexpires",
};

pub(super) const CERTIFICATE_EXPIRED: Card = Card { severity: Severity::Critical, ..CERTIFICATE };

pub(super) const REVOCATION_LIST: Card = Card {
    kind: "revocation-list",
    severity: Severity::Warning,
    title: "A revocation list has expired",
    effect: "The expired list still applies, but a certificate that was revoked since is accepted.",
    remedy: "Replace the file with the CA's current list. The member reloads the file without a \
             restart.",
    command: None,
    manual: "docs/runbooks.md#raftrevocationlistexpired",
};

pub(super) const BACKUP: Card = Card {
    kind: "backup",
    severity: Severity::Warning,
    title: "Scheduled backups fail or are overdue",
    effect: "No change in service, but that member's newest backup gets older.",
    remedy: "Check that RAFT_BACKUP_DIR is mounted, writable and not full, and that its volume \
             does not hang. The member tries again within a minute. Save a backup by hand \
             meanwhile.",
    command: None,
    manual: "docs/runbooks.md#raftbackupsfail",
};

pub(super) const COMPACTION: Card = Card {
    kind: "compaction",
    severity: Severity::Warning,
    title: "Automatic compaction is overdue",
    effect: "No change in service yet, but old versions fill the quota.",
    remedy: "Only the leader compacts, so give every voter the same \
             RAFT_AUTO_COMPACTION_RETENTION. If they have it, the leader's log has the cause.",
    command: None,
    manual: "docs/runbooks.md#rafttaskoverdue",
};

pub(super) const SNAPSHOT: Card = Card {
    kind: "snapshot",
    severity: Severity::Warning,
    title: "A snapshot is overdue",
    effect: "No change in service yet, but that member's log grows until its disk is full.",
    remedy: "Check the free space and the speed of that member's disk. If the snapshot fails, the \
             member's log has the cause.",
    command: None,
    manual: "docs/runbooks.md#rafttaskoverdue",
};

pub(super) const TLS_RELOAD: Card = Card {
    kind: "tls-reload",
    severity: Severity::Warning,
    title: "TLS files cannot be reloaded",
    effect: "No change in service yet, because the old files stay in use. A restart may fail.",
    remedy: "Correct the file that the member's log names after `new TLS files are not used`. \
             Without such a line, check whether the volume of the files hangs.",
    command: None,
    manual: "docs/runbooks.md#rafttaskoverdue",
};

pub(super) const VERSIONS: Card = Card {
    kind: "versions",
    severity: Severity::Warning,
    title: "The members run different versions",
    effect: "No change in service. A member of an older version reports fewer details, so advice \
             about it may be missing.",
    remedy: "Finish the upgrade, one member at a time.",
    command: None,
    manual: "docs/operations.md#upgrades",
};

pub(super) const ARCHIVE: Card = Card {
    kind: "archive",
    severity: Severity::Warning,
    title: "The archive is failing",
    effect: "No change in service, but some writes may not be restorable from the archive.",
    remedy: "Check that the location in RAFT_ARCHIVE_URL has free space and accepts the \
             credentials. Only this cluster may write there, and all members need the same key \
             file. The leader tries again by itself. Save a backup by hand meanwhile. After the \
             repair, run `raft-node archive verify` where a member runs.",
    command: None,
    manual: "docs/archive.md",
};

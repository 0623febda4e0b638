# What an operator must know. docs/runbooks.md says for each alert what it means and what to do.
# alerts_test.yml tests them: promtool test rules alerts_test.yml
#
# All members of one cluster have one job, `raft-node`; for several clusters, give each its own job
# and copy these rules. Give the targets of replicas the label `role: replica`, or they count as
# voters here.
groups:
  - name: raft-node-cluster
    rules:
      # A voter counts if it answers and its disk takes writes. One that is down has no such gauge.
      - alert: RaftQuorumLost
        expr: >-
          sum by (job) (up{job="raft-node", role!="replica"}
          - on (job, instance) raft_node_disk_hung{job="raft-node"}
          or on (job, instance) up{job="raft-node", role!="replica"})
          < floor(count by (job) (up{job="raft-node", role!="replica"}) / 2) + 1
        for: 15s
        labels: {severity: critical}
        annotations:
          runbook: "docs/runbooks.md#raftquorumlost"
          summary: "{{ $value }} members work, fewer than a majority: no writes"

      # The next loss stops writes. A cluster of one or two is always there, and says nothing.
      - alert: RaftQuorumAtRisk
        expr: >-
          (sum by (job) (up{job="raft-node", role!="replica"}
          - on (job, instance) raft_node_disk_hung{job="raft-node"}
          or on (job, instance) up{job="raft-node", role!="replica"})
          == floor(count by (job) (up{job="raft-node", role!="replica"}) / 2) + 1)
          and count by (job) (up{job="raft-node", role!="replica"}) > 2
        for: 2m
        labels: {severity: critical}
        annotations:
          runbook: "docs/runbooks.md#raftquorumatrisk"
          summary: "{{ $value }} members work, just a majority: the next loss stops writes"

      - alert: RaftMemberWithoutLeader
        expr: etcd_server_has_leader{job="raft-node", role!="replica"} == 0
        for: 10s
        labels: {severity: critical}
        annotations:
          runbook: "docs/runbooks.md#raftmemberwithoutleader"
          summary: "{{ $labels.instance }} knows no leader: it refuses writes"

      - alert: RaftLeaderChanges
        expr: >-
          max by (job) (increase(
          etcd_server_leader_changes_seen_total{job="raft-node", role!="replica"}[15m])) > 4
        labels: {severity: warning}
        annotations:
          runbook: "docs/runbooks.md#raftleaderchanges"
          summary: >-
            {{ $value | printf "%.0f" }} changes of leader in 15 minutes: slow disks or a bad
            network

      # What is over by now: RaftMemberWithoutLeader fires while there is no leader.
      - alert: RaftWritesInterrupted
        expr: >-
          sum by (job) (increase(
          raft_node_write_gap_seconds_sum{job="raft-node", role!="replica"}[15m])) > 10
        labels: {severity: warning}
        annotations:
          runbook: "docs/runbooks.md#raftwritesinterrupted"
          summary: "nothing could be written for {{ $value | humanizeDuration }} in 15 minutes"

      - alert: RaftAlarm
        expr: max by (job, alarm) (raft_node_alarms{job="raft-node"}) > 0
        labels: {severity: critical}
        annotations:
          runbook: "docs/runbooks.md#raftalarm"
          summary: "alarm {{ $labels.alarm }} is raised"

      # Whatever `raft-node doctor` calls critical. The wait covers a start and an election.
      - alert: RaftCriticalFinding
        expr: max by (job, kind) (raft_node_findings{job="raft-node", severity="critical"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          runbook: "docs/runbooks.md#raftcriticalfinding"
          summary: "raft-node doctor reports {{ $labels.kind }}"

  - name: raft-node-members
    rules:
      - alert: RaftMemberDown
        expr: up{job="raft-node", role!="replica"} == 0
        for: 30s
        labels: {severity: warning}
        annotations:
          runbook: "docs/runbooks.md#raftmemberdown"
          summary: "{{ $labels.instance }} does not answer; the cluster stands one loss fewer"

      - alert: RaftMemberRestarts
        expr: changes(process_start_time_seconds{job="raft-node"}[15m]) > 2
        labels: {severity: warning}
        annotations:
          runbook: "docs/runbooks.md#raftmemberrestarts"
          summary: "{{ $labels.instance }} was started {{ $value }} times in 15 minutes"

      # Everything committed anywhere a minute ago is applied everywhere, or a member lags.
      - alert: RaftMemberLags
        expr: >-
          etcd_server_proposals_applied_total{job="raft-node", role!="replica"}
          < on (job) group_left
          max by (job) (etcd_server_proposals_committed_total{job="raft-node"} offset 1m)
        for: 2m
        labels: {severity: warning}
        annotations:
          runbook: "docs/runbooks.md#raftmemberlags"
          summary: "{{ $labels.instance }} is more than a minute behind the cluster"

      # Every member reports the lag of every replica, and the lowest is the most recent.
      - alert: RaftReplicaBehind
        expr: >-
          min by (job, replica) (raft_node_replica_lag_seconds{job="raft-node"}) > 60
          or up{job="raft-node", role="replica"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          runbook: "docs/runbooks.md#raftreplicabehind"
          summary: "replica {{ $labels.replica }}{{ $labels.instance }} is down or far behind"

      # Where the peer is down, RaftMemberDown or RaftReplicaBehind says so.
      - alert: RaftPeerUnreachable
        expr: >-
          etcd_network_active_peers{job="raft-node"} == 0
          unless on (job) up{job="raft-node"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          runbook: "docs/runbooks.md#raftpeerunreachable"
          summary: "{{ $labels.instance }} does not reach member {{ $labels.Remote }}"

      - alert: RaftApplyHalted
        expr: raft_node_apply_halted{job="raft-node"} == 1
        labels: {severity: critical}
        annotations:
          runbook: "docs/runbooks.md#raftapplyhalted"
          summary: "{{ $labels.instance }} does not understand a committed entry: upgrade it"

      - alert: RaftCertificateExpires
        expr: >-
          raft_node_certificate_expiry_timestamp_seconds{job="raft-node"} - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          runbook: "docs/runbooks.md#raftcertificateexpires"
          summary: >-
            {{ $labels.instance }}: a certificate or CA of the {{ $labels.port }} port expires in
            {{ $value | humanizeDuration }}

      # Lists are often renewed just before their end, and an expired list still applies.
      - alert: RaftRevocationListExpired
        expr: raft_node_crl_expiry_timestamp_seconds{job="raft-node"} < time()
        labels: {severity: warning}
        annotations:
          runbook: "docs/runbooks.md#raftrevocationlistexpired"
          summary: "{{ $labels.instance }}: the {{ $labels.port }} port's revocation list is old"

      # A task that hangs never fails, so the member judges each by the age of its last success.
      - alert: RaftTaskOverdue
        expr: raft_node_task_overdue_seconds{job="raft-node"} > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          runbook: "docs/runbooks.md#rafttaskoverdue"
          summary: >-
            {{ $labels.instance }}: no {{ $labels.task }} has succeeded for
            {{ $value | humanizeDuration }}

  - name: raft-node-disk
    rules:
      - alert: RaftSlowDisk
        expr: >-
          histogram_quantile(0.99, sum by (job, instance, le)
          (rate(etcd_disk_wal_fsync_duration_seconds_bucket{job="raft-node"}[5m]))) > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          runbook: "docs/runbooks.md#raftslowdisk"
          summary: >-
            {{ $labels.instance }}: {{ $value | humanizeDuration }} per sync of the log (p99)

      - alert: RaftDiskFull
        expr: raft_node_disk_full{job="raft-node"} == 1
        labels: {severity: critical}
        annotations:
          runbook: "docs/runbooks.md#raftdiskfull"
          summary: "{{ $labels.instance }} refuses writes: make room, or delete and compact"

      # The next snapshot takes as much as the data, beside the one that it replaces.
      - alert: RaftDiskFills
        expr: >-
          raft_node_disk_free_bytes{job="raft-node"}
          < etcd_mvcc_db_total_size_in_bytes{job="raft-node"} + 256 * 1024 * 1024
        for: 1m
        labels: {severity: warning}
        annotations:
          runbook: "docs/runbooks.md#raftdiskfills"
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B left on its disk"

      # A new snapshot covers most damage within minutes.
      - alert: RaftDiskDamaged
        expr: raft_node_disk_damages{job="raft-node"} > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          runbook: "docs/runbooks.md#raftdiskdamaged"
          summary: "{{ $labels.instance }}: {{ $value }} damaged places on the disk"

      - alert: RaftBackupsFail
        expr: increase(raft_node_backup_failures_total{job="raft-node"}[1h]) > 0
        labels: {severity: warning}
        annotations:
          runbook: "docs/runbooks.md#raftbackupsfail"
          summary: "{{ $labels.instance }} cannot write its backups"

      - alert: RaftArchiveLags
        expr: >-
          raft_node_archive_lag_seconds{job="raft-node"}
          > 24 * raft_node_archive_interval_seconds{job="raft-node"}
        for: 3m
        labels: {severity: warning}
        annotations:
          runbook: "docs/runbooks.md#raftarchivelags"
          summary: "{{ $labels.instance }} has writes that the archive lacks"

      - alert: RaftArchiveGap
        expr: >-
          max by (job) (raft_node_archive_gaps{job="raft-node"} > 0 and
          time() - raft_node_archive_restorable_from_timestamp_seconds{job="raft-node"} < 3600)
        labels: {severity: warning}
        annotations:
          runbook: "docs/runbooks.md#raftarchivegap"
          summary: "The archive has a new gap"

      - alert: RaftArchiveUnverified
        expr: >-
          max by (job)
          (increase(raft_node_archive_verification_failures_total{job="raft-node"}[1h])) > 0
          or time()
          - max by (job) (raft_node_archive_last_verification_timestamp_seconds{job="raft-node"})
          > 2 * max by (job) (raft_node_archive_verify_interval_seconds{job="raft-node"} > 0)
        for: 15m
        labels: {severity: warning}
        annotations:
          runbook: "docs/runbooks.md#raftarchiveunverified"
          summary: "The archive's verification has failed or is overdue"

      - alert: RaftDataNearQuota
        expr: >-
          etcd_mvcc_db_total_size_in_use_in_bytes{job="raft-node"}
          > 0.8 * etcd_server_quota_backend_bytes{job="raft-node"}
        labels: {severity: warning}
        annotations:
          runbook: "docs/runbooks.md#raftdatanearquota"
          summary: "{{ $labels.instance }} will refuse writes when the quota is full: compact"

  - name: raft-node-clients
    rules:
      # Without those that wait for other clients by design, or for an administrator's task.
      - alert: RaftRequestsSlow
        expr: >-
          max by (job, instance) (histogram_quantile(0.99, sum by (job, instance, grpc_method, le)
          (rate(grpc_server_handling_seconds_bucket{job="raft-node", grpc_type="unary",
          grpc_method!~"Lock|Campaign|Compact|Defragment|Hash.*|Authenticate"}[5m])))) > 0.3
        for: 5m
        labels: {severity: warning}
        annotations:
          runbook: "docs/runbooks.md#raftrequestsslow"
          summary: >-
            {{ $labels.instance }}: the slowest kind of call takes {{ $value | humanizeDuration }}
            (p99)

      - alert: RaftRequestsFail
        expr: >-
          sum by (job, instance) (rate(grpc_server_handled_total{job="raft-node", grpc_type="unary",
          grpc_code=~"Unknown|DeadlineExceeded|ResourceExhausted|Internal|Unavailable"}[5m]))
          / sum by (job, instance) (rate(grpc_server_handled_total{job="raft-node",
          grpc_type="unary"}[5m])) > 0.05
        for: 5m
        labels: {severity: warning}
        annotations:
          runbook: "docs/runbooks.md#raftrequestsfail"
          summary: "{{ $labels.instance }}: {{ $value | humanizePercentage }} of the calls fail"

      - alert: RaftConnectionsRefused
        expr: >-
          increase(raft_node_client_connections_refused_total{job="raft-node"}[5m]) > 0
        labels: {severity: warning}
        annotations:
          runbook: "docs/runbooks.md#raftconnectionsrefused"
          summary: "{{ $labels.instance }} has no room for more connections of clients"

# Each alert fires for its cause, and not in a healthy cluster:
#
#   promtool test rules deploy/prometheus/alerts_test.yml
rule_files: [alerts.yml]
evaluation_interval: 15s

tests:
  - name: a healthy cluster raises nothing
    interval: 15s
    input_series:
      - {series: 'up{job="raft-node", instance="a"}', values: '1x80'}
      - {series: 'up{job="raft-node", instance="b"}', values: '1x80'}
      - {series: 'up{job="raft-node", instance="c"}', values: '1x80'}
      - {series: 'etcd_server_has_leader{job="raft-node", instance="a"}', values: '1x80'}
      - series: 'etcd_server_leader_changes_seen_total{job="raft-node", instance="a"}'
        values: '1x40 2x40'
      - series: 'raft_node_write_gap_seconds_sum{job="raft-node", instance="a"}'
        values: '0x40 0.25x40'
      - {series: 'raft_node_alarms{job="raft-node", instance="a", alarm="NOSPACE"}', values: '0x80'}
      - series: 'process_start_time_seconds{job="raft-node", instance="a"}'
        values: '10x40 700x40'
      - series: 'etcd_server_proposals_committed_total{job="raft-node", instance="a"}'
        values: '0+9000x80'
      - series: 'etcd_server_proposals_applied_total{job="raft-node", instance="a"}'
        values: '0+9000x80'
      - series: 'etcd_server_proposals_applied_total{job="raft-node", instance="b"}'
        values: '0 0 0+9000x78'
      - series: 'etcd_network_active_peers{job="raft-node", instance="a", Remote="2"}'
        values: '1x80'
      - {series: 'raft_node_apply_halted{job="raft-node", instance="a"}', values: '0x80'}
      - series: >-
          raft_node_certificate_expiry_timestamp_seconds{job="raft-node", instance="a",
          port="peer"}
        values: '7776000x80'
      - series: >-
          etcd_disk_wal_fsync_duration_seconds_bucket{job="raft-node", instance="a",
          le="0.05"}
        values: '0+50x80'
      - series: >-
          etcd_disk_wal_fsync_duration_seconds_bucket{job="raft-node", instance="a",
          le="+Inf"}
        values: '0+50x80'
      - {series: 'raft_node_disk_full{job="raft-node", instance="a"}', values: '0x80'}
      - series: 'raft_node_disk_free_bytes{job="raft-node", instance="a"}'
        values: '4000000000x80'
      - {series: 'raft_node_disk_damages{job="raft-node", instance="a"}', values: '0x80'}
      - {series: 'raft_node_backup_failures_total{job="raft-node", instance="a"}', values: '3x80'}
      - series: 'etcd_mvcc_db_total_size_in_bytes{job="raft-node", instance="a"}'
        values: '1000000000x80'
      - series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="raft-node", instance="a"}'
        values: '1000000000x80'
      - series: 'etcd_server_quota_backend_bytes{job="raft-node", instance="a"}'
        values: '2147483648x80'
      - series: >-
          grpc_server_handling_seconds_bucket{job="raft-node", instance="a",
          grpc_type="unary", grpc_method="Put", le="0.1"}
        values: '0+50x80'
      - series: >-
          grpc_server_handling_seconds_bucket{job="raft-node", instance="a",
          grpc_type="unary", grpc_method="Put", le="+Inf"}
        values: '0+50x80'
      - series: >-
          grpc_server_handled_total{job="raft-node", instance="a", grpc_type="unary",
          grpc_code="OK"}
        values: '0+100x80'
      - series: >-
          grpc_server_handled_total{job="raft-node", instance="a", grpc_type="unary",
          grpc_code="Unavailable"}
        values: '0+1x80'
      - series: 'raft_node_client_connections_refused_total{job="raft-node", instance="a"}'
        values: '7x80'
    alert_rule_test:
      - {eval_time: 18m, alertname: RaftQuorumLost}
      - {eval_time: 18m, alertname: RaftQuorumAtRisk}
      - {eval_time: 18m, alertname: RaftMemberWithoutLeader}
      - {eval_time: 18m, alertname: RaftLeaderChanges}
      - {eval_time: 18m, alertname: RaftWritesInterrupted}
      - {eval_time: 18m, alertname: RaftAlarm}
      - {eval_time: 18m, alertname: RaftMemberDown}
      - {eval_time: 18m, alertname: RaftMemberRestarts}
      - {eval_time: 18m, alertname: RaftMemberLags}
      - {eval_time: 18m, alertname: RaftPeerUnreachable}
      - {eval_time: 18m, alertname: RaftApplyHalted}
      - {eval_time: 18m, alertname: RaftCertificateExpires}
      - {eval_time: 18m, alertname: RaftSlowDisk}
      - {eval_time: 18m, alertname: RaftDiskFull}
      - {eval_time: 18m, alertname: RaftDiskFills}
      - {eval_time: 18m, alertname: RaftDiskDamaged}
      - {eval_time: 18m, alertname: RaftBackupsFail}
      - {eval_time: 18m, alertname: RaftDataNearQuota}
      - {eval_time: 18m, alertname: RaftRequestsSlow}
      - {eval_time: 18m, alertname: RaftRequestsFail}
      - {eval_time: 18m, alertname: RaftConnectionsRefused}

  - name: a member alone is neither a quorum at risk nor one lost
    interval: 15s
    input_series:
      - {series: 'up{job="raft-node", instance="a"}', values: '1x80'}
    alert_rule_test:
      - {eval_time: 18m, alertname: RaftQuorumLost}
      - {eval_time: 18m, alertname: RaftQuorumAtRisk}

  - name: the loss of one member of three, then of another
    interval: 15s
    input_series:
      - {series: 'up{job="raft-node", instance="a"}', values: '1x80'}
      - {series: 'up{job="raft-node", instance="b"}', values: '1x20 0x60'}
      - {series: 'up{job="raft-node", instance="c"}', values: '1x40 0x40'}
      - {series: 'etcd_server_has_leader{job="raft-node", instance="a"}', values: '1x40 0x40'}
      # They do not reach b, which is down: that is no fault of the network.
      - series: 'etcd_network_active_peers{job="raft-node", instance="a", Remote="2"}'
        values: '1x20 0x60'
    alert_rule_test:
      - {eval_time: 8m, alertname: RaftPeerUnreachable}
      - {eval_time: 8m, alertname: RaftQuorumLost}
      - eval_time: 8m
        alertname: RaftMemberDown
        exp_alerts:
          - exp_labels: {job: raft-node, instance: b, severity: warning}
            exp_annotations:
              runbook: "docs/runbooks.md#raftmemberdown"
              summary: b does not answer; the cluster stands one loss fewer
      - eval_time: 8m
        alertname: RaftQuorumAtRisk
        exp_alerts:
          - exp_labels: {job: raft-node, severity: critical}
            exp_annotations:
              runbook: "docs/runbooks.md#raftquorumatrisk"
              summary: "2 members work, just a majority: the next loss stops writes"
      - eval_time: 12m
        alertname: RaftQuorumLost
        exp_alerts:
          - exp_labels: {job: raft-node, severity: critical}
            exp_annotations:
              runbook: "docs/runbooks.md#raftquorumlost"
              summary: "1 members work, fewer than a majority: no writes"
      - eval_time: 12m
        alertname: RaftMemberWithoutLeader
        exp_alerts:
          - exp_labels: {job: raft-node, instance: a, severity: critical}
            exp_annotations:
              runbook: "docs/runbooks.md#raftmemberwithoutleader"
              summary: "a knows no leader: it refuses writes"

  - name: elections again and again, and a member that restarts
    interval: 15s
    input_series:
      - series: 'etcd_server_leader_changes_seen_total{job="raft-node", instance="a"}'
        values: '1+1x80'
      - series: 'raft_node_write_gap_seconds_sum{job="raft-node", instance="a"}'
        values: '1+0.5x80'
      - series: 'process_start_time_seconds{job="raft-node", instance="a"}'
        values: '10x20 300x20 600x20 900x20'
    alert_rule_test:
      - eval_time: 18m
        alertname: RaftLeaderChanges
        exp_alerts:
          - exp_labels: {job: raft-node, severity: warning}
            exp_annotations:
              runbook: "docs/runbooks.md#raftleaderchanges"
              summary: "60 changes of leader in 15 minutes: slow disks or a bad network"
      - eval_time: 18m
        alertname: RaftWritesInterrupted
        exp_alerts:
          - exp_labels: {job: raft-node, severity: warning}
            exp_annotations:
              runbook: "docs/runbooks.md#raftwritesinterrupted"
              summary: nothing could be written for 30s in 15 minutes
      - eval_time: 16m
        alertname: RaftMemberRestarts
        exp_alerts:
          - exp_labels: {job: raft-node, instance: a, severity: warning}
            exp_annotations:
              runbook: "docs/runbooks.md#raftmemberrestarts"
              summary: a was started 3 times in 15 minutes

  - name: alarms, a halted apply, and a certificate in its last days
    interval: 15s
    input_series:
      - series: 'raft_node_alarms{job="raft-node", instance="a", alarm="CORRUPT"}'
        values: '0x4 1x76'
      - series: 'raft_node_alarms{job="raft-node", instance="b", alarm="CORRUPT"}'
        values: '0x4 1x76'
      - {series: 'raft_node_apply_halted{job="raft-node", instance="a"}', values: '0x4 1x76'}
      # In two days.
      - series: >-
          raft_node_certificate_expiry_timestamp_seconds{job="raft-node", instance="a",
          port="peer"}
        values: '173400x80'
    alert_rule_test:
      - eval_time: 10m
        alertname: RaftAlarm
        exp_alerts:
          - exp_labels: {job: raft-node, alarm: CORRUPT, severity: critical}
            exp_annotations:
              runbook: "docs/runbooks.md#raftalarm"
              summary: alarm CORRUPT is raised
      - eval_time: 10m
        alertname: RaftApplyHalted
        exp_alerts:
          - exp_labels: {job: raft-node, instance: a, severity: critical}
            exp_annotations:
              runbook: "docs/runbooks.md#raftapplyhalted"
              summary: "a does not understand a committed entry: upgrade it"
      - eval_time: 10m
        alertname: RaftCertificateExpires
        exp_alerts:
          - exp_labels: {job: raft-node, instance: a, port: peer, severity: warning}
            exp_annotations:
              runbook: "docs/runbooks.md#raftcertificateexpires"
              summary: "a: a certificate or CA of the peer port expires in 2d 0h 0m 0s"

  - name: a member behind, and one that is cut off from another
    interval: 15s
    input_series:
      - {series: 'up{job="raft-node", instance="a"}', values: '1x80'}
      - {series: 'up{job="raft-node", instance="b"}', values: '1x80'}
      - series: 'etcd_server_proposals_committed_total{job="raft-node", instance="a"}'
        values: '0+100x80'
      - series: 'etcd_server_proposals_applied_total{job="raft-node", instance="a"}'
        values: '0+100x80'
      # Half as fast.
      - series: 'etcd_server_proposals_applied_total{job="raft-node", instance="b"}'
        values: '0+50x80'
      - series: 'etcd_network_active_peers{job="raft-node", instance="a", Remote="2"}'
        values: '1x20 0x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: RaftMemberLags
        exp_alerts:
          - exp_labels: {job: raft-node, instance: b, severity: warning}
            exp_annotations:
              runbook: "docs/runbooks.md#raftmemberlags"
              summary: b is more than a minute behind the cluster
      - eval_time: 10m
        alertname: RaftPeerUnreachable
        exp_alerts:
          - exp_labels: {job: raft-node, instance: a, Remote: "2", severity: warning}
            exp_annotations:
              runbook: "docs/runbooks.md#raftpeerunreachable"
              summary: a does not reach member 2

  - name: a disk that is slow and full, and data near the quota
    interval: 15s
    input_series:
      - series: >-
          etcd_disk_wal_fsync_duration_seconds_bucket{job="raft-node", instance="a",
          le="0.1"}
        values: '0+0x80'
      - series: >-
          etcd_disk_wal_fsync_duration_seconds_bucket{job="raft-node", instance="a",
          le="0.2"}
        values: '0+50x80'
      - series: >-
          etcd_disk_wal_fsync_duration_seconds_bucket{job="raft-node", instance="a",
          le="+Inf"}
        values: '0+50x80'
      - {series: 'raft_node_disk_full{job="raft-node", instance="a"}', values: '0x20 1x60'}
      - {series: 'raft_node_disk_free_bytes{job="raft-node", instance="a"}', values: '4194304x80'}
      - {series: 'raft_node_disk_damages{job="raft-node", instance="a"}', values: '0x8 2x72'}
      - series: 'raft_node_backup_failures_total{job="raft-node", instance="a"}'
        values: '0x20 0+1x60'
      - series: 'etcd_mvcc_db_total_size_in_bytes{job="raft-node", instance="a"}'
        values: '2000000000x80'
      - series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="raft-node", instance="a"}'
        values: '2000000000x80'
      - series: 'etcd_server_quota_backend_bytes{job="raft-node", instance="a"}'
        values: '2147483648x80'
    alert_rule_test:
      - eval_time: 15m
        alertname: RaftSlowDisk
        exp_alerts:
          - exp_labels: {job: raft-node, instance: a, severity: warning}
            exp_annotations:
              runbook: "docs/runbooks.md#raftslowdisk"
              summary: "a: 199ms per sync of the log (p99)"
      - eval_time: 15m
        alertname: RaftDiskFull
        exp_alerts:
          - exp_labels: {job: raft-node, instance: a, severity: critical}
            exp_annotations:
              runbook: "docs/runbooks.md#raftdiskfull"
              summary: "a refuses writes: make room, or delete and compact"
      - eval_time: 15m
        alertname: RaftDiskFills
        exp_alerts:
          - exp_labels: {job: raft-node, instance: a, severity: warning}
            exp_annotations:
              runbook: "docs/runbooks.md#raftdiskfills"
              summary: a has 4MiB left on its disk
      - eval_time: 15m
        alertname: RaftDiskDamaged
        exp_alerts:
          - exp_labels: {job: raft-node, instance: a, severity: warning}
            exp_annotations:
              runbook: "docs/runbooks.md#raftdiskdamaged"
              summary: "a: 2 damaged places on the disk"
      - eval_time: 15m
        alertname: RaftBackupsFail
        exp_alerts:
          - exp_labels: {job: raft-node, instance: a, severity: warning}
            exp_annotations:
              runbook: "docs/runbooks.md#raftbackupsfail"
              summary: a cannot write its backups
      - eval_time: 15m
        alertname: RaftDataNearQuota
        exp_alerts:
          - exp_labels: {job: raft-node, instance: a, severity: warning}
            exp_annotations:
              runbook: "docs/runbooks.md#raftdatanearquota"
              summary: "a will refuse writes when the quota is full: compact"

  - name: what clients notice
    interval: 15s
    input_series:
      - series: >-
          grpc_server_handling_seconds_bucket{job="raft-node", instance="a",
          grpc_type="unary", grpc_method="Put", le="0.5"}
        values: '0+0x80'
      - series: >-
          grpc_server_handling_seconds_bucket{job="raft-node", instance="a",
          grpc_type="unary", grpc_method="Put", le="1"}
        values: '0+50x80'
      - series: >-
          grpc_server_handling_seconds_bucket{job="raft-node", instance="a",
          grpc_type="unary", grpc_method="Put", le="+Inf"}
        values: '0+50x80'
      # A second slow method raises no second alert.
      - series: >-
          grpc_server_handling_seconds_bucket{job="raft-node", instance="a",
          grpc_type="unary", grpc_method="Txn", le="0.5"}
        values: '0+50x80'
      - series: >-
          grpc_server_handling_seconds_bucket{job="raft-node", instance="a",
          grpc_type="unary", grpc_method="Txn", le="+Inf"}
        values: '0+50x80'
      # To wait for a lock is no fault.
      - series: >-
          grpc_server_handling_seconds_bucket{job="raft-node", instance="a",
          grpc_type="unary", grpc_method="Lock", le="0.5"}
        values: '0+0x80'
      - series: >-
          grpc_server_handling_seconds_bucket{job="raft-node", instance="a",
          grpc_type="unary", grpc_method="Lock", le="+Inf"}
        values: '0+50x80'
      - series: >-
          grpc_server_handled_total{job="raft-node", instance="a", grpc_type="unary",
          grpc_code="OK"}
        values: '0+75x80'
      - series: >-
          grpc_server_handled_total{job="raft-node", instance="a", grpc_type="unary",
          grpc_code="Unavailable"}
        values: '0+25x80'
      - series: 'raft_node_client_connections_refused_total{job="raft-node", instance="a"}'
        values: '0+1x80'
    alert_rule_test:
      - eval_time: 15m
        alertname: RaftRequestsSlow
        exp_alerts:
          - exp_labels: {job: raft-node, instance: a, severity: warning}
            exp_annotations:
              runbook: "docs/runbooks.md#raftrequestsslow"
              summary: "a: the slowest kind of call takes 995ms (p99)"
      - eval_time: 15m
        alertname: RaftRequestsFail
        exp_alerts:
          - exp_labels: {job: raft-node, instance: a, severity: warning}
            exp_annotations:
              runbook: "docs/runbooks.md#raftrequestsfail"
              summary: "a: 25% of the calls fail"
      - eval_time: 15m
        alertname: RaftConnectionsRefused
        exp_alerts:
          - exp_labels: {job: raft-node, instance: a, severity: warning}
            exp_annotations:
              runbook: "docs/runbooks.md#raftconnectionsrefused"
              summary: a has no room for more connections of clients

  - name: an outage of the bucket, a gap, damage, and no further verification
    interval: 1m
    input_series:
      - series: >-
          raft_node_archive_interval_seconds{job="raft-node", instance="a"}
        values: '5x200'
      - series: >-
          raft_node_archive_lag_seconds{job="raft-node", instance="a"}
        values: '60x20 60+60x9 5x169'
      - series: >-
          raft_node_archive_gaps{job="raft-node", instance="a"}
        values: '0x30 1x169'
      - series: >-
          raft_node_archive_restorable_from_timestamp_seconds{job="raft-node", instance="a"}
        values: '0x30 1860x169'
      - series: >-
          raft_node_archive_verify_interval_seconds{job="raft-node", instance="a"}
        values: '3600x200'
      - series: >-
          raft_node_archive_last_verification_timestamp_seconds{job="raft-node", instance="a"}
        values: '0x200'
      - series: >-
          raft_node_archive_verification_failures_total{job="raft-node", instance="a"}
        values: '0x30 1x169'
    alert_rule_test:
      - {eval_time: 20m, alertname: RaftArchiveLags}
      - {eval_time: 20m, alertname: RaftArchiveGap}
      - {eval_time: 20m, alertname: RaftArchiveUnverified}
      - eval_time: 29m
        alertname: RaftArchiveLags
        exp_alerts:
          - exp_labels: {job: raft-node, instance: a, severity: warning}
            exp_annotations:
              runbook: "docs/runbooks.md#raftarchivelags"
              summary: "a has writes that the archive lacks"
      - eval_time: 35m
        alertname: RaftArchiveGap
        exp_alerts:
          - exp_labels: {job: raft-node, severity: warning}
            exp_annotations:
              runbook: "docs/runbooks.md#raftarchivegap"
              summary: "The archive has a new gap"
      - eval_time: 50m
        alertname: RaftArchiveUnverified
        exp_alerts:
          - exp_labels: {job: raft-node, severity: warning}
            exp_annotations:
              runbook: "docs/runbooks.md#raftarchiveunverified"
              summary: "The archive's verification has failed or is overdue"
      - {eval_time: 110m, alertname: RaftArchiveLags}
      - {eval_time: 110m, alertname: RaftArchiveGap}
      - {eval_time: 110m, alertname: RaftArchiveUnverified}
      - eval_time: 150m
        alertname: RaftArchiveUnverified
        exp_alerts:
          - exp_labels: {job: raft-node, severity: warning}
            exp_annotations:
              runbook: "docs/runbooks.md#raftarchiveunverified"
              summary: "The archive's verification has failed or is overdue"

  - name: a cluster without an archive
    interval: 1m
    input_series:
      - series: >-
          raft_node_archive_verify_interval_seconds{job="raft-node", instance="a"}
        values: '0x60'
      - series: >-
          raft_node_archive_last_verification_timestamp_seconds{job="raft-node", instance="a"}
        values: '0x60'
    alert_rule_test:
      - {eval_time: 50m, alertname: RaftArchiveUnverified}

  - name: replicas count in no quorum, and have an alert of their own
    interval: 15s
    input_series:
      - {series: 'up{job="raft-node", instance="a"}', values: '1x80'}
      - {series: 'up{job="raft-node", instance="d", role="replica"}', values: '0x80'}
      - {series: 'up{job="raft-node", instance="e", role="replica"}', values: '1x80'}
      - series: 'etcd_server_has_leader{job="raft-node", instance="e", role="replica"}'
        values: '0x80'
      - series: 'raft_node_replica_lag_seconds{job="raft-node", instance="a", replica="5"}'
        values: '0+15x80'
      - series: 'raft_node_replica_lag_seconds{job="raft-node", instance="a", replica="6"}'
        values: '60x80'
    alert_rule_test:
      - {eval_time: 5m, alertname: RaftQuorumLost}
      - {eval_time: 5m, alertname: RaftQuorumAtRisk}
      - {eval_time: 5m, alertname: RaftMemberDown}
      - {eval_time: 5m, alertname: RaftMemberWithoutLeader}
      - {eval_time: 30s, alertname: RaftReplicaBehind}
      - eval_time: 5m
        alertname: RaftReplicaBehind
        exp_alerts:
          - exp_labels: {severity: warning, job: raft-node, replica: "5"}
            exp_annotations:
              runbook: "docs/runbooks.md#raftreplicabehind"
              summary: "replica 5 is down or far behind"
          - exp_labels: {severity: warning, job: raft-node, instance: d, role: replica}
            exp_annotations:
              runbook: "docs/runbooks.md#raftreplicabehind"
              summary: "replica d is down or far behind"

  - name: the disk of one member of three hangs, then that of another, then all
    interval: 15s
    input_series:
      - {series: 'up{job="raft-node", instance="a"}', values: '1x80'}
      - {series: 'up{job="raft-node", instance="b"}', values: '1x80'}
      - {series: 'up{job="raft-node", instance="c"}', values: '1x80'}
      - {series: 'raft_node_disk_hung{job="raft-node", instance="a"}', values: '0x20 1x60'}
      - {series: 'raft_node_disk_hung{job="raft-node", instance="b"}', values: '0x40 1x40'}
      - {series: 'raft_node_disk_hung{job="raft-node", instance="c"}', values: '0x60 1x20'}
    alert_rule_test:
      - {eval_time: 4m, alertname: RaftQuorumAtRisk}
      - {eval_time: 9m, alertname: RaftQuorumLost}
      - eval_time: 9m
        alertname: RaftQuorumAtRisk
        exp_alerts:
          - exp_labels: {job: raft-node, severity: critical}
            exp_annotations:
              runbook: "docs/runbooks.md#raftquorumatrisk"
              summary: "2 members work, just a majority: the next loss stops writes"
      - eval_time: 19m
        alertname: RaftQuorumLost
        exp_alerts:
          - exp_labels: {job: raft-node, severity: critical}
            exp_annotations:
              runbook: "docs/runbooks.md#raftquorumlost"
              summary: "0 members work, fewer than a majority: no writes"

  - name: a second cluster, a backup that hangs, and a revocation list that ends
    interval: 15s
    input_series:
      - series: >-
          raft_node_findings{job="raft-node", instance="a", kind="second-cluster",
          severity="critical"}
        values: '0x40 1x40'
      - series: >-
          raft_node_findings{job="raft-node", instance="b", kind="second-cluster",
          severity="critical"}
        values: '0x40 2x40'
      # A scrape during an election, and a warning, are not critical.
      - series: >-
          raft_node_findings{job="raft-node", instance="a", kind="no-leader", severity="critical"}
        values: '0x19 1 0x60'
      - series: >-
          raft_node_findings{job="raft-node", instance="a", kind="versions", severity="warning"}
        values: '3x80'
      - series: 'raft_node_task_overdue_seconds{job="raft-node", instance="a", task="backup"}'
        values: '0x40 7200x40'
      - series: 'raft_node_crl_expiry_timestamp_seconds{job="raft-node", instance="a", port="peer"}'
        values: '600x80'
    alert_rule_test:
      - {eval_time: 5m, alertname: RaftCriticalFinding}
      - {eval_time: 5m, alertname: RaftTaskOverdue}
      - {eval_time: 5m, alertname: RaftRevocationListExpired}
      - eval_time: 15m
        alertname: RaftCriticalFinding
        exp_alerts:
          - exp_labels: {job: raft-node, kind: second-cluster, severity: critical}
            exp_annotations:
              runbook: "docs/runbooks.md#raftcriticalfinding"
              summary: "raft-node doctor reports second-cluster"
      - eval_time: 15m
        alertname: RaftTaskOverdue
        exp_alerts:
          - exp_labels: {job: raft-node, instance: a, task: backup, severity: warning}
            exp_annotations:
              runbook: "docs/runbooks.md#rafttaskoverdue"
              summary: "a: no backup has succeeded for 2h 0m 0s"
      - eval_time: 15m
        alertname: RaftRevocationListExpired
        exp_alerts:
          - exp_labels: {job: raft-node, instance: a, port: peer, severity: warning}
            exp_annotations:
              runbook: "docs/runbooks.md#raftrevocationlistexpired"
              summary: "a: the peer port's revocation list is old"

# Alerts for Prometheus. One job per cluster, with the label service="raft": see docs/observing.md.
# Check after a change: promtool test rules deploy/monitoring/*_test.yml
groups:
  - name: raft
    rules:
      - alert: RaftNoLeader
        expr: max by (job) (raft_leader_id) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has no leader: writes are not possible"
          action: raftctl doctor
      - alert: RaftClusterDown
        # Service discovery drops a pod that has no address. Its `up` is then absent, and not 0.
        expr: 0 * max by (job) (last_over_time(up{service="raft"}[1d])) unless on (job) up{service="raft"} == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "No node of {{ $labels.job }} answers"
          action: start the nodes; if they run, check network, token and certificates of Prometheus
      - alert: RaftNoTargets
        expr: absent(up{service="raft"})
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Prometheus has no target with the label service="raft"
          action: start the nodes; if they run, check the scrape job and its labels
      - alert: RaftQuorumLost
        expr: max by (job) (raft_quorum_acked_seconds_ago) > 5
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "The leader of {{ $labels.job }} has no contact with a majority"
          action: raftctl doctor
      - alert: RaftNodeDown
        expr: up{service="raft"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} does not answer"
          action: start the node; if its data is gone, start it with an empty directory, then run raftctl rejoin-node ID
      - alert: RaftNodeMissing
        # The leader names the other members, and they name the leader. The last three lines leave a job
        # to RaftNodeDown if it has a target for each member, and one of these targets is down.
        # A sample cannot hold an id above 2^53 exactly.
        expr: |
          (max by (job, target) (raft_replication_state) or count_values by (job) ("target", raft_leader_id > 0 < 2^53))
            unless on (job, target) label_replace(raft_node_info, "target", "$1", "node_id", "(.+)")
            unless on (job) (
              count by (job) (up) >= max by (job) (raft_voters + raft_learners) and on (job) up{service="raft"} == 0
            )
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.target }} is a member of {{ $labels.job }}, but Prometheus has no metrics of it"
          action: raftctl doctor; on Kubernetes, kubectl -n NAMESPACE describe pod; if the node runs, add it to the scrape job
      - alert: RaftNodeCutOff
        # A node without raft_node_info raises RaftNodeDown or RaftNodeMissing.
        expr: |
          max by (job, target) (raft_replication_state{state="unreachable"})
            and on (job, target) label_replace(raft_node_info, "target", "$1", "node_id", "(.+)")
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.target }} of {{ $labels.job }} runs, but its leader cannot reach it"
          action: raftctl doctor; check the network and the certificates between the nodes
      - alert: RaftNodeRestarts
        # A service manager brings a crashed node back before RaftNodeDown is due.
        expr: last_over_time(raft_boot_count[15m]) - min_over_time(raft_boot_count[15m]) >= 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} started {{ $value }} times in 15 minutes"
          action: its log has the reason; with systemd, journalctl -u raft-engine -p warning
      - alert: RaftEngineFailed
        expr: raft_fatal == 1
        labels: {severity: warning}
        annotations:
          summary: "The engine of {{ $labels.instance }} has failed"
          action: raftctl status shows the reason
      - alert: RaftLeaderStalled
        expr: |
          raft_member_stalled == 1
            and on (job, instance, target) label_replace(raft_node_info, "target", "$1", "node_id", "(.+)")
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "The leader of {{ $labels.job }} answers no write"
          action: raftctl doctor
      - alert: RaftFollowerStalled
        # A node that is unreachable or fenced has its own alert, and a snapshot may take long.
        expr: raft_member_stalled == 1 and ignoring (state) raft_replication_state{state=~"probe|replicate"}
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.target }} of {{ $labels.job }} does not store entries in time"
          action: raftctl doctor
      - alert: RaftWritesStalled
        expr: |
          raft_committed_index < raft_last_log_index and changes(raft_committed_index[1m]) == 0
            and on (job, instance) raft_member_stalled == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} commits nothing, because too few voters store entries"
          action: raftctl doctor
      - alert: RaftFollowerBehind
        # A new leader counts the whole log as the lag of a node that it has not heard from.
        expr: |
          raft_replication_lag > 10000
            unless (
              raft_replication_matching_index == 0
                and ignoring (state) raft_replication_state{state=~"probe|unreachable"}
            )
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.target }} of {{ $labels.job }} is {{ $value }} entries behind its leader"
          action: raftctl doctor
      - alert: RaftManyElections
        expr: max by (job) (changes(raft_term[15m])) > 5
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} changed its term {{ $value }} times in 15 minutes"
          action: look for slow disks, a full processor or lost packets
      - alert: RaftDiskAlmostFull
        expr: raft_data_free_bytes < 1e9
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B of disk left"
          action: free or add space; raftctl trigger snapshot and raftctl purge-log shorten the log
      - alert: RaftDiskFillsUp
        # A snapshot or a backup takes space once: the fall must go on, and none may be arriving.
        expr: |
          predict_linear(raft_data_free_bytes[1h], 4 * 3600) < 0
            and predict_linear(raft_data_free_bytes[15m], 4 * 3600) < 0
            unless on (job, instance) (
              label_replace(raft_node_info, "target", "$1", "node_id", "(.+)")
                and on (job, target) raft_replication_state{state="snapshot"}
            )
        for: 20m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full within 4 hours"
          action: free or add space; raftctl trigger snapshot and raftctl purge-log shorten the log
      - alert: RaftReserveNear
        expr: raft_kv_available_bytes < 2 * raft_kv_reserve_bytes
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} has {{ $value | humanize1024 }}B for its store, which is less than twice its disk reserve"
          action: raftctl doctor says what takes the space
          runbook: docs/troubleshooting.md#a-full-store
      - alert: RaftStoreFull
        # Each purge or deletion admits a few writes, so a scrape may miss the refusals.
        expr: max by (job) (raft_kv_refuses_writes == 1 or increase(raft_kv_refused_writes_total[2m]) > 0)
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} refuses writes for lack of disk space"
          action: raftctl doctor; raftctl kv usage names the prefix, and raftctl top the client
          runbook: docs/troubleshooting.md#a-full-store
      - alert: RaftPollsNearLimit
        expr: raft_kv_polls / raft_kv_polls_max > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} uses {{ $value | humanizePercentage }} of its limit of waiting polls"
          action: raftctl top names the client; spread it over the nodes, or let it follow a prefix instead of many keys
          runbook: docs/limits.md#http-clients-of-a-node
      - alert: RaftExpiryLate
        expr: max by (job) (raft_kv_expiry_lag_seconds) > 30
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Keys and locks of {{ $labels.job }} may outlive their ttl by {{ $value | humanizeDuration }}"
          action: raftctl doctor; if raft_kv_ttl_records is high, use fewer expiring keys
          runbook: docs/limits.md#expiring-keys
      - alert: RaftCertificateExpires
        # One that lives for days only, and is renewed by a program, may end this soon.
        expr: |
          min by (job, subject) (raft_tls_not_after_seconds) - time() < 7 * 24 * 3600
            unless min by (job, subject) (raft_tls_renewal_due_seconds) > time()
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.subject }} of {{ $labels.job }} expires in {{ $value | humanizeDuration }}"
          action: renew it; raftctl doctor prints the command
      - alert: RaftBackupTooOld
        expr: time() - max by (job) (raft_backup_timestamp_seconds) > 26 * 3600
        labels: {severity: warning}
        annotations:
          summary: "The last backup of {{ $labels.job }} is {{ $value | humanizeDuration }} old"
          action: raftctl backup save
      - alert: RaftBackupDatedAhead
        expr: max by (job) (raft_backup_timestamp_seconds) - time() > 300
        labels: {severity: warning}
        annotations:
          summary: "The last backup of {{ $labels.job }} is dated in the future, so its age is unknown"
          action: correct the clock that raftctl doctor names, then raftctl backup save
      - alert: RaftNoBackup
        expr: max by (job) (raft_committed_index) > 0 unless on (job) max by (job) (raft_backup_timestamp_seconds)
        for: 26h
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.job }} has never been backed up"
          action: raftctl backup save
      - alert: RaftNodeDamaged
        expr: raft_alarm{code="state_damaged"} == 1
        labels: {severity: critical}
        annotations:
          summary: "The data of {{ $labels.instance }} are damaged, or differ from those of the majority"
          action: raftctl doctor names the repair
      - alert: RaftStatesDiffer
        expr: max by (job) (raft_alarm{code="state_differs"}) == 1
        labels: {severity: critical}
        annotations:
          summary: "The nodes of {{ $labels.job }} have different states or snapshots"
          action: raftctl verify digest
      - alert: RaftAttributeSetAside
        # The window bridges the restart of the only node that reports the attribute.
        expr: max by (job, attribute) (max_over_time(raft_attribute_set_aside[2m])) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} discards changes to the attribute {{ $labels.attribute }}"
          action: raftctl doctor names the deploy to finish or to cancel
      - alert: RaftAlarm
        expr: raft_alarm{code!~"state_damaged|state_differs"} == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} raises {{ $labels.code }}"
          action: raftctl status says what to do

# Recorded situations, and what must be raised in each.
rule_files: [alerts.yml]
evaluation_interval: 15s
tests:
  - name: a healthy cluster raises nothing
    interval: 15s
    input_series:
      - {series: 'up{job="orders",service="raft",instance="n1"}', values: '1x40'}
      - {series: 'raft_leader_id{job="orders",instance="n1"}', values: '2x40'}
      - {series: 'raft_leader_id{job="orders",instance="n2"}', values: '0 0 0 2x37'}
      - {series: 'raft_term{job="orders",instance="n1"}', values: '4x40'}
      - {series: 'raft_quorum_acked_seconds_ago{job="orders",instance="n2"}', values: '0.02x40'}
      - {series: 'raft_replication_lag{job="orders",instance="n2",target="1"}', values: '0 20000 30000 0x37'}
      - {series: 'raft_data_free_bytes{job="orders",instance="n1"}', values: '50e9x40'}
      - {series: 'raft_backup_timestamp_seconds{job="orders",instance="n1"}', values: '0x40'}
      - {series: 'raft_fatal{job="orders",instance="n1"}', values: '0x40'}
    alert_rule_test:
      - {eval_time: 10m, alertname: RaftNodeDown}
      - {eval_time: 10m, alertname: RaftNoLeader}
      - {eval_time: 10m, alertname: RaftClusterDown}
      - {eval_time: 10m, alertname: RaftQuorumLost}
      - {eval_time: 10m, alertname: RaftFollowerBehind}
      - {eval_time: 10m, alertname: RaftManyElections}
      - {eval_time: 10m, alertname: RaftDiskAlmostFull}
      - {eval_time: 10m, alertname: RaftBackupTooOld}
      - {eval_time: 10m, alertname: RaftDiskFillsUp}
      - {eval_time: 10m, alertname: RaftEngineFailed}
  - name: one node crashes again and again, one is upgraded, one gets a new directory
    interval: 1m
    input_series:
      - {series: 'raft_boot_count{job="orders",instance="n1"}', values: '4 5 5 7 stale'}
      - {series: 'raft_boot_count{job="orders",instance="n2"}', values: '4 4 5 5 5'}
      - {series: 'raft_boot_count{job="orders",instance="n3"}', values: '9 9 1 1 1'}
    alert_rule_test:
      - eval_time: 4m
        alertname: RaftNodeRestarts
        exp_alerts:
          - exp_labels: {severity: warning, job: orders, instance: n1}
            exp_annotations:
              summary: n1 of orders started 3 times in 15 minutes
              action: its log has the reason; with systemd, journalctl -u raft-engine -p warning
  - name: one node stops, then all
    interval: 15s
    input_series:
      - {series: 'up{job="orders",service="raft",instance="n1"}', values: '1x8 0x20'}
      - {series: 'up{job="orders",service="raft",instance="n2"}', values: '0x28'}
      - {series: 'raft_leader_id{job="orders",instance="n1"}', values: '1x8 stale'}
    alert_rule_test:
      - {eval_time: 2m, alertname: RaftClusterDown}
      - eval_time: 4m
        alertname: RaftClusterDown
        exp_alerts:
          - exp_labels: {severity: critical, job: orders}
            exp_annotations:
              summary: No node of orders answers
              action: start the nodes; if they run, check network, token and certificates of Prometheus
  - name: no node knows a leader
    interval: 15s
    input_series:
      - {series: 'raft_leader_id{job="orders",instance="n1"}', values: '2 0x20'}
      - {series: 'raft_leader_id{job="orders",instance="n2"}', values: '2 0x20'}
    alert_rule_test:
      - {eval_time: 30s, alertname: RaftNoLeader}
      - eval_time: 1m
        alertname: RaftNoLeader
        exp_alerts:
          - exp_labels: {severity: critical, job: orders}
            exp_annotations:
              summary: "orders has no leader: writes are not possible"
              action: raftctl doctor
  - name: a node is killed
    interval: 15s
    input_series:
      - {series: 'up{job="orders",service="raft",instance="n3"}', values: '1 0x20'}
    alert_rule_test:
      - eval_time: 2m
        alertname: RaftNodeDown
        exp_alerts:
          - exp_labels: {severity: warning, job: orders, service: raft, instance: n3}
            exp_annotations:
              summary: n3 of orders does not answer
              action: start the node; if its data is gone, start it with an empty directory, then run raftctl rejoin-node ID
  - name: two disks hang, and the third node is down
    interval: 15s
    input_series:
      - {series: 'raft_node_info{job="orders",instance="n1",node_id="1"}', values: '1x40'}
      - {series: 'raft_member_stalled{job="orders",instance="n1",target="1"}', values: '1x40'}
      - {series: 'raft_member_stalled{job="orders",instance="n1",target="2"}', values: '1x40'}
      - {series: 'raft_member_stalled{job="orders",instance="n1",target="3"}', values: '1x40'}
      - {series: 'raft_replication_state{job="orders",instance="n1",target="2",state="probe"}', values: '1x40'}
      - {series: 'raft_replication_state{job="orders",instance="n1",target="3",state="unreachable"}', values: '1x40'}
      - {series: 'raft_committed_index{job="orders",instance="n1"}', values: '7x40'}
      - {series: 'raft_last_log_index{job="orders",instance="n1"}', values: '8x40'}
    alert_rule_test:
      - eval_time: 3m
        alertname: RaftLeaderStalled
        exp_alerts:
          - exp_labels: {severity: critical, job: orders, instance: n1, target: "1"}
            exp_annotations:
              summary: The leader of orders answers no write
              action: raftctl doctor
      - eval_time: 3m
        alertname: RaftFollowerStalled
        exp_alerts:
          - exp_labels: {severity: warning, job: orders, instance: n1, target: "2"}
            exp_annotations:
              summary: Node 2 of orders does not store entries in time
              action: raftctl doctor
      - eval_time: 3m
        alertname: RaftWritesStalled
        exp_alerts:
          - exp_labels: {severity: critical, job: orders, instance: n1}
            exp_annotations:
              summary: orders commits nothing, because too few voters store entries
              action: raftctl doctor
  - name: a follower stays behind
    interval: 15s
    input_series:
      - {series: 'raft_replication_lag{job="orders",instance="n1",target="3"}', values: '20000x40'}
    alert_rule_test:
      - eval_time: 6m
        alertname: RaftFollowerBehind
        exp_alerts:
          - exp_labels: {severity: warning, job: orders, instance: n1, target: "3"}
            exp_annotations:
              summary: Node 3 of orders is 20000 entries behind its leader
              action: raftctl doctor
  - name: the leader died, and its successor has never heard from it
    interval: 15s
    input_series:
      - {series: 'raft_replication_lag{job="orders",instance="n1",target="3"}', values: '900000x40'}
      - {series: 'raft_replication_matching_index{job="orders",instance="n1",target="3"}', values: '0x40'}
      - {series: 'raft_replication_state{job="orders",instance="n1",target="3",state="unreachable"}', values: '1x40'}
      - {series: 'raft_node_info{job="orders",instance="n1",node_id="1"}', values: '1x40'}
      - {series: 'raft_node_info{job="users",instance="u3",node_id="3"}', values: '1x40'}
    alert_rule_test:
      - {eval_time: 6m, alertname: RaftFollowerBehind}
      - {eval_time: 6m, alertname: RaftNodeCutOff}
  - name: an empty node receives a snapshot for a long time
    interval: 15s
    input_series:
      - {series: 'raft_replication_lag{job="orders",instance="n1",target="3"}', values: '900000x40'}
      - {series: 'raft_replication_matching_index{job="orders",instance="n1",target="3"}', values: '0x40'}
      - {series: 'raft_replication_state{job="orders",instance="n1",target="3",state="snapshot"}', values: '1x40'}
      - {series: 'raft_node_info{job="orders",instance="n3",node_id="3"}', values: '1x40'}
    alert_rule_test:
      - {eval_time: 6m, alertname: RaftNodeCutOff}
      - eval_time: 6m
        alertname: RaftFollowerBehind
        exp_alerts:
          - exp_labels: {severity: warning, job: orders, instance: n1, target: "3"}
            exp_annotations:
              summary: Node 3 of orders is 900000 entries behind its leader
              action: raftctl doctor
  - name: a node answers Prometheus, but not its leader
    interval: 15s
    input_series:
      - {series: 'raft_replication_state{job="orders",instance="n1",target="3",state="unreachable"}', values: '1x40'}
      - {series: 'raft_node_info{job="orders",instance="n3",node_id="3"}', values: '1x40'}
    alert_rule_test:
      - {eval_time: 45s, alertname: RaftNodeCutOff}
      - eval_time: 75s
        alertname: RaftNodeCutOff
        exp_alerts:
          - exp_labels: {severity: warning, job: orders, target: "3"}
            exp_annotations:
              summary: Node 3 of orders runs, but its leader cannot reach it
              action: raftctl doctor; check the network and the certificates between the nodes
  - name: a disk fills up
    interval: 1m
    input_series:
      - {series: 'raft_data_free_bytes{job="orders",instance="n1"}', values: '10e9-0.1e9x98'}
    alert_rule_test:
      - eval_time: 60m
        alertname: RaftDiskFillsUp
        exp_alerts:
          - exp_labels: {severity: warning, job: orders, instance: n1}
            exp_annotations:
              summary: The disk of n1 will be full within 4 hours
              action: free or add space; raftctl trigger snapshot and raftctl purge-log shorten the log
      - {eval_time: 60m, alertname: RaftDiskAlmostFull}
      - eval_time: 95m
        alertname: RaftDiskAlmostFull
        exp_alerts:
          - exp_labels: {severity: critical, job: orders, instance: n1}
            exp_annotations:
              summary: n1 has 476.8MiB of disk left
              action: free or add space; raftctl trigger snapshot and raftctl purge-log shorten the log
  - name: a new node receives a snapshot for half an hour, another one within three minutes
    interval: 1m
    input_series:
      - {series: 'raft_node_info{job="orders",instance="n3",node_id="3"}', values: '1x180'}
      - {series: 'raft_node_info{job="orders",instance="n4",node_id="4"}', values: '1x180'}
      - {series: 'raft_node_info{job="stock",instance="s4",node_id="4"}', values: '1x180'}
      - {series: 'raft_replication_state{job="orders",instance="n1",target="3",state="replicate"}', values: '1x180'}
      - {series: 'raft_replication_state{job="orders",instance="n1",target="4",state="snapshot"}', values: '1x32 stale'}
      - {series: 'raft_data_free_bytes{job="orders",instance="n4"}', values: '20e9 20e9-0.4e9x29 8e9x150'}
      - {series: 'raft_data_free_bytes{job="orders",instance="n3"}', values: '20e9 20e9-4e9x3 8e9x176'}
      - {series: 'raft_data_free_bytes{job="stock",instance="s4"}', values: '20e9-0.1e9x180'}
    alert_rule_test:
      - eval_time: 10m
        alertname: RaftDiskFillsUp
      - eval_time: 30m
        alertname: RaftDiskFillsUp
        exp_alerts:
          - exp_labels: {severity: warning, job: stock, instance: s4}
            exp_annotations:
              summary: The disk of s4 will be full within 4 hours
              action: free or add space; raftctl trigger snapshot and raftctl purge-log shorten the log
      - eval_time: 40m
        alertname: RaftDiskFillsUp
        exp_alerts:
          - exp_labels: {severity: warning, job: stock, instance: s4}
            exp_annotations:
              summary: The disk of s4 will be full within 4 hours
              action: free or add space; raftctl trigger snapshot and raftctl purge-log shorten the log
      - eval_time: 50m
        alertname: RaftDiskFillsUp
        exp_alerts:
          - exp_labels: {severity: warning, job: stock, instance: s4}
            exp_annotations:
              summary: The disk of s4 will be full within 4 hours
              action: free or add space; raftctl trigger snapshot and raftctl purge-log shorten the log
      - eval_time: 70m
        alertname: RaftDiskFillsUp
        exp_alerts:
          - exp_labels: {severity: warning, job: stock, instance: s4}
            exp_annotations:
              summary: The disk of s4 will be full within 4 hours
              action: free or add space; raftctl trigger snapshot and raftctl purge-log shorten the log
  - name: a damaged node, and states without a majority, are critical at once
    interval: 15s
    input_series:
      - {series: 'raft_alarm{job="orders",instance="n1",code="state_damaged",node="1"}', values: '1x20'}
      - {series: 'raft_alarm{job="stock",instance="s1",code="state_differs",node="1"}', values: '1x20'}
      - {series: 'raft_alarm{job="stock",instance="s2",code="state_differs",node="2"}', values: '1x20'}
    alert_rule_test:
      - eval_time: 15s
        alertname: RaftNodeDamaged
        exp_alerts:
          - exp_labels: {severity: critical, job: orders, instance: n1, code: state_damaged, node: "1"}
            exp_annotations:
              summary: The data of n1 are damaged, or differ from those of the majority
              action: raftctl doctor names the repair
      - eval_time: 15s
        alertname: RaftStatesDiffer
        exp_alerts:
          - exp_labels: {severity: critical, job: stock}
            exp_annotations:
              summary: The nodes of stock have different states or snapshots
              action: raftctl verify digest
      - {eval_time: 4m, alertname: RaftAlarm}
  - name: one deploy ends, and another one lasts through a restart
    interval: 1m
    input_series:
      - {series: 'raft_attribute_set_aside{job="orders",instance="n1",attribute="notes",cause="deploy"}', values: '1x9 stale'}
      - {series: 'raft_attribute_set_aside{job="stock",instance="s1",attribute="receipts",cause="deploy"}', values: '1x9 stale 1x9'}
    alert_rule_test:
      - {eval_time: 9m, alertname: RaftAttributeSetAside}
      - eval_time: 16m
        alertname: RaftAttributeSetAside
        exp_alerts:
          - exp_labels: {severity: warning, job: stock, attribute: receipts}
            exp_annotations:
              summary: stock discards changes to the attribute receipts
              action: raftctl doctor names the deploy to finish or to cancel
  - name: a node is down, then service discovery drops it, and then the other node too
    interval: 1m
    input_series:
      - {series: 'up{job="orders",service="raft",instance="n1"}', values: '1x9 stale'}
      - {series: 'up{job="orders",service="raft",instance="n2"}', values: '1x2 0x2 stale'}
      - {series: 'raft_node_info{job="orders",instance="n1",node_id="1"}', values: '1x9 stale'}
      - {series: 'raft_node_info{job="orders",instance="n2",node_id="2"}', values: '1x2 stale'}
      - {series: 'raft_leader_id{job="orders",instance="n1"}', values: '1x9 stale'}
      - {series: 'raft_voters{job="orders",instance="n1"}', values: '1x9 stale'}
      - {series: 'raft_learners{job="orders",instance="n1"}', values: '1x9 stale'}
      - {series: 'raft_replication_state{job="orders",instance="n1",target="2",state="unreachable"}', values: '1x9 stale'}
    alert_rule_test:
      - {eval_time: 2m, alertname: RaftNodeMissing}
      - {eval_time: 5m, alertname: RaftNodeMissing}
      - eval_time: 8m
        alertname: RaftNodeMissing
        exp_alerts:
          - exp_labels: {severity: warning, job: orders, target: "2"}
            exp_annotations:
              summary: Node 2 is a member of orders, but Prometheus has no metrics of it
              action: raftctl doctor; on Kubernetes, kubectl -n NAMESPACE describe pod; if the node runs, add it to the scrape job
      - {eval_time: 8m, alertname: RaftClusterDown}
      - {eval_time: 8m, alertname: RaftNoTargets}
      - eval_time: 20m
        alertname: RaftClusterDown
        exp_alerts:
          - exp_labels: {severity: critical, job: orders}
            exp_annotations:
              summary: No node of orders answers
              action: start the nodes; if they run, check network, token and certificates of Prometheus
      - eval_time: 20m
        alertname: RaftNoTargets
        exp_alerts:
          - exp_labels: {severity: warning, service: raft}
            exp_annotations:
              summary: Prometheus has no target with the label service="raft"
              action: start the nodes; if they run, check the scrape job and its labels
  - name: the leader is no target, and another cluster has a node with its id
    interval: 1m
    input_series:
      - {series: 'raft_leader_id{job="orders",instance="n1"}', values: '4x3'}
      - {series: 'raft_node_info{job="stock",instance="s4",node_id="4"}', values: '1x3'}
    alert_rule_test:
      - eval_time: 2m
        alertname: RaftNodeMissing
        exp_alerts:
          - exp_labels: {severity: warning, job: orders, target: "4"}
            exp_annotations:
              summary: Node 4 is a member of orders, but Prometheus has no metrics of it
              action: raftctl doctor; on Kubernetes, kubectl -n NAMESPACE describe pod; if the node runs, add it to the scrape job

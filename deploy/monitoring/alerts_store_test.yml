# The alerts about the key-value store: its disk reserve, polls and expiry.
rule_files: [alerts.yml]
tests:
  - name: the store fills, refuses writes across an election, and gets space again
    interval: 1m
    input_series:
      - {series: 'raft_kv_reserve_bytes{job="orders",instance="n1"}', values: '50000000x30'}
      - {series: 'raft_kv_available_bytes{job="orders",instance="n1"}', values: '2e8 6e7 2e8 2e8 52428800x15 2e8x10'}
      - {series: 'raft_kv_refuses_writes{job="orders",instance="n1"}', values: '0x10 1x3 0x15'}
      - {series: 'raft_kv_refuses_writes{job="orders",instance="n2"}', values: '0x14 1x4 0x10'}
    alert_rule_test:
      - {eval_time: 1m, alertname: RaftReserveNear}
      - eval_time: 10m
        alertname: RaftReserveNear
        exp_alerts:
          - exp_labels: {severity: warning, job: orders, instance: n1}
            exp_annotations:
              summary: n1 of orders has 50MiB for its store, which is less than twice its disk reserve
              action: raftctl doctor says what takes the space
              runbook: docs/troubleshooting.md#a-full-store
      - {eval_time: 10m, alertname: RaftStoreFull}
      - eval_time: 15m
        alertname: RaftStoreFull
        exp_alerts: &full
          - exp_labels: {severity: critical, job: orders}
            exp_annotations:
              summary: orders refuses writes for lack of disk space
              action: raftctl doctor; raftctl kv usage names the prefix, and raftctl top the client
              runbook: docs/troubleshooting.md#a-full-store
      - {eval_time: 21m, alertname: RaftReserveNear}
      - {eval_time: 21m, alertname: RaftStoreFull}
  - name: writes are refused only between the scrapes
    interval: 1m
    input_series:
      - {series: 'raft_kv_refuses_writes{job="orders",instance="n1"}', values: '0x12'}
      - {series: 'raft_kv_refused_writes_total{job="orders",instance="n1"}', values: '0+5x4 20x7'}
    alert_rule_test:
      - {eval_time: 4m, alertname: RaftStoreFull, exp_alerts: *full}
      - {eval_time: 8m, alertname: RaftStoreFull}
  - name: polls stay near the limit of one node, and touch that of another
    interval: 1m
    input_series:
      - {series: 'raft_kv_polls{job="orders",instance="n1"}', values: '900x6'}
      - {series: 'raft_kv_polls_max{job="orders",instance="n1"}', values: '1000x6'}
      - {series: 'raft_kv_polls{job="orders",instance="n2"}', values: '700x4 1000 1000'}
      - {series: 'raft_kv_polls_max{job="orders",instance="n2"}', values: '1000x6'}
    alert_rule_test:
      - eval_time: 6m
        alertname: RaftPollsNearLimit
        exp_alerts:
          - exp_labels: {severity: warning, job: orders, instance: n1}
            exp_annotations:
              summary: n1 of orders uses 90% of its limit of waiting polls
              action: raftctl top names the client; spread it over the nodes, or let it follow a prefix instead of many keys
              runbook: docs/limits.md#http-clients-of-a-node
  - name: one pass of expiry is long, and later the passes hang
    interval: 1m
    input_series:
      - {series: 'raft_kv_expiry_lag_seconds{job="orders",instance="n1"}', values: '0 50 0+60x3 0.25'}
      - {series: 'raft_kv_expiry_lag_seconds{job="orders",instance="n2"}', values: '0x6'}
    alert_rule_test:
      - {eval_time: 1m, alertname: RaftExpiryLate}
      - eval_time: 5m
        alertname: RaftExpiryLate
        exp_alerts:
          - exp_labels: {severity: warning, job: orders}
            exp_annotations:
              summary: Keys and locks of orders may outlive their ttl by 3m 0s
              action: raftctl doctor; if raft_kv_ttl_records is high, use fewer expiring keys
              runbook: docs/limits.md#expiring-keys
      - {eval_time: 6m, alertname: RaftExpiryLate}

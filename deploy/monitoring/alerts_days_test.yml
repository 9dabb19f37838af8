# Recorded situations that last a day or more: few evaluations keep the check quick.
rule_files: [alerts.yml]
evaluation_interval: 30m
tests:
  - name: a certificate expires
    interval: 4m
    input_series:
      - {series: 'raft_tls_not_after_seconds{job="orders",instance="n1",which="own",subject="node-1.orders"}', values: '691200x500'}
    alert_rule_test:
      - {eval_time: 23h, alertname: RaftCertificateExpires}
      - eval_time: 30h
        alertname: RaftCertificateExpires
        exp_alerts:
          - exp_labels: {severity: warning, job: orders, subject: node-1.orders}
            exp_annotations:
              summary: node-1.orders of orders expires in 6d 18h 0m 0s
              action: renew it; raftctl doctor prints the command
  - name: a certificate of one day is renewed in its last quarter
    interval: 15m
    input_series:
      - {series: 'raft_tls_not_after_seconds{job="orders",instance="n1",which="own",subject="node-1.orders"}', values: '86400x90'}
      - {series: 'raft_tls_renewal_due_seconds{job="orders",instance="n1",which="own",subject="node-1.orders"}', values: '64800x90'}
    alert_rule_test:
      - {eval_time: 17h, alertname: RaftCertificateExpires}
      - eval_time: 19h
        alertname: RaftCertificateExpires
        exp_alerts:
          - exp_labels: {severity: warning, job: orders, subject: node-1.orders}
            exp_annotations:
              summary: node-1.orders of orders expires in 5h 0m 0s
              action: renew it; raftctl doctor prints the command
  - name: the last backup is too old, or there was none
    interval: 4m
    input_series:
      - {series: 'raft_backup_timestamp_seconds{job="orders",instance="n1"}', values: '0x500'}
      - {series: 'raft_committed_index{job="orders",instance="n1"}', values: '100x500'}
      - {series: 'raft_committed_index{job="stock",instance="n1"}', values: '100x500'}
    alert_rule_test:
      - eval_time: 27h
        alertname: RaftBackupTooOld
        exp_alerts:
          - exp_labels: {severity: warning, job: orders}
            exp_annotations: {summary: The last backup of orders is 1d 3h 0m 0s old, action: raftctl backup save}
      - eval_time: 27h
        alertname: RaftNoBackup
        exp_alerts:
          - exp_labels: {severity: info, job: stock}
            exp_annotations: {summary: stock has never been backed up, action: raftctl backup save}
  - name: the last backup was made under a clock that is a year ahead
    interval: 4m
    input_series:
      - {series: 'raft_backup_timestamp_seconds{job="orders",instance="n1"}', values: '31536000x30'}
    alert_rule_test:
      - eval_time: 1h
        alertname: RaftBackupDatedAhead
        exp_alerts:
          - exp_labels: {severity: warning, job: orders}
            exp_annotations:
              summary: The last backup of orders is dated in the future, so its age is unknown
              action: correct the clock that raftctl doctor names, then raftctl backup save

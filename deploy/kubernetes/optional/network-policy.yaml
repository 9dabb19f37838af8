# Generated from deploy/helm/raft (4df4be8c0948). docs/kubernetes.md says how to use your copy.
# Only nodes reach the Raft port. A rule without `from` admits every source.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: raft}
spec:
  podSelector: {matchExpressions: [{key: statefulset.kubernetes.io/pod-name, operator: In, values: [raft-0, raft-1, raft-2, raft-3, raft-4, raft-5, raft-6, raft-7, raft-8]}]}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 9101}, {port: 9201}]
      from:
        - podSelector: {matchExpressions: [{key: statefulset.kubernetes.io/pod-name, operator: In, values: [raft-0, raft-1, raft-2, raft-3, raft-4, raft-5, raft-6, raft-7, raft-8]}]}
    - ports: [{port: 9101}]  # raftctl and the Jobs
      from:
        - podSelector: {matchExpressions: [{key: app, operator: In, values: [raftctl, raft-setup, raft-guard, raft-backup, raft-backups, raft-doctor-fix]}]}
    - ports: [{port: 9101}]  # applications and Prometheus

# Generated from deploy/helm/raft (0e1069dc6eb9). docs/kubernetes.md says how to use your copy.
# Only nodes reach the Raft port. A rule without `from` admits every source.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: raft}
spec:
  podSelector: {matchLabels: {raft-engine/node-of: raft}}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 9101}, {port: 9201}]
      from:
        - podSelector:
            matchLabels:
              app: raft
              # raft-engine/node-of: raft
    - ports: [{port: 9101}]  # raftctl and the Jobs
      from:
        - podSelector: {matchExpressions: [{key: app, operator: In, values: [raftctl, raft-setup, raft-guard, raft-backup, raft-backups, raft-doctor-fix]}]}
    - ports: [{port: 9101}]  # applications and Prometheus

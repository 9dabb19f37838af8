{{- $policy := .Values.networkPolicy | default dict }}
{{- if $policy.enabled }}
{{- /* Cilium ignores the label in `raft.isNode`, so a policy that selects by it would protect no pod. */}}
{{- $name := include "raft.name" . -}}
# Only nodes reach the Raft port. A rule without `from` admits every source.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: {{ $name }}}
spec:
  podSelector: {matchLabels: {raft-engine/node-of: {{ $name }}}}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 9101}, {port: 9201}]
      from:
        - podSelector:
            matchLabels:
              {{- include "raft.selector" . | nindent 14 }}
    - ports: [{port: 9101}]  # raftctl and the Jobs
      from:
        - podSelector: {matchExpressions: [{key: app, operator: In, values: {{ "[@ctl, @-setup, @-guard, @-backup, @-backups, @-doctor-fix]" | replace "@" $name }}}]}
    - ports: [{port: 9101}]  # applications and Prometheus
      {{- with $policy.clients }}
      from: {{ toJson . }}
      {{- end }}
{{- end }}

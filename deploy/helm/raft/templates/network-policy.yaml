{{- $policy := .Values.networkPolicy | default dict }}
{{- if $policy.enabled }}
{{- $name := include "raft.name" . }}
{{- $nodes := printf "{matchExpressions: [%s]}" (include "raft.isNode" .) -}}
# Only nodes reach the Raft port. A rule without `from` admits every source.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: {{ $name }}}
spec:
  podSelector: {{ $nodes }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 9101}, {port: 9201}]
      from:
        - podSelector: {{ $nodes }}
    - ports: [{port: 9101}]  # raftctl and the Jobs
      from:
        - podSelector: {matchExpressions: [{key: app, operator: In, values: {{ "[@ctl, @-setup, @-guard, @-backup, @-backups, @-doctor-fix]" | replace "@" $name }}}]}
    - ports: [{port: 9101}]  # applications and Prometheus
      {{- with $policy.clients }}
      from: {{ toJson . }}
      {{- end }}
{{- end }}

{{- $name := include "raft.name" . }}
{{- if .Values.monitoring.serviceMonitor }}
{{- $secret := .Values.monitoring.secret | default (print $name "-monitor") }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata: {name: {{ $name }}, labels: {{ toJson .Values.monitoring.labels }}}
spec:
  selector: {matchLabels: {app: {{ $name }}}}  # the Service that also lists unready pods
  endpoints:
    - port: management
      scheme: https
      interval: 15s
      authorization: {credentials: {name: {{ $secret }}, key: token}}
      tlsConfig: {serverName: {{ $name }}-client, ca: {secret: {name: {{ $secret }}, key: ca.crt}}}
      relabelings:  # the alerts need one job for each cluster, and service="raft"
        - {targetLabel: job, replacement: {{ .Release.Namespace }}/{{ $name }}}
        - {targetLabel: service, replacement: raft}
        - {targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
{{- end }}
{{- if .Values.monitoring.rules }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata: {name: {{ $name }}, labels: {{ toJson .Values.monitoring.labels }}}
spec:
  {{- .Files.Get "files/alerts.yml" | nindent 2 }}
{{- end }}

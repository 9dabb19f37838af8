{{- $name := include "raft.name" . }}
{{- $selector := include "raft.selector" . }}
{{- $service := .Values.service | default dict -}}
# Pods of an earlier version read this file when they restart. So other settings belong in SETTINGS below.
apiVersion: v1
kind: ConfigMap
metadata: {name: {{ $name }}}
data:
  node.toml: |
    cluster = "{{ include "raft.cluster" . }}"
    node_id = @ID@
    data_dir = "/var/lib/raft/data"
    [listen]
    management = "0.0.0.0:9101"
    raft = "0.0.0.0:9201"
    [advertise]
    management = "https://{{ $name }}-@ORDINAL@.{{ $name }}:9101"
    raft = "{{ $name }}-@ORDINAL@.{{ $name }}:9201"
    [tls]
    cert = "/etc/raft/secret/node-@ID@.crt"
    key = "/etc/raft/secret/node-@ID@.key"
    ca = "/etc/raft/secret/ca.crt"
    [security]
    tokens = "/etc/raft/secret/tokens"
---
# Names for the nodes, which find each other before they are ready.
apiVersion: v1
kind: Service
metadata: {name: {{ $name }}, labels: {app: {{ $name }}}}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- $selector | nindent 4 }}
  ports:
    - {name: management, port: 9101}
    - {name: raft, port: 9201}
---
# The address for applications, which leads only to ready pods.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-client
  labels: {app: {{ $name }}-client}
  {{- with $service.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  type: {{ $service.type | default "ClusterIP" }}
  selector:
    {{- $selector | nindent 4 }}
  ports:
    - {name: management, port: 9101}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: {{ $name }}}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- $selector | nindent 6 }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: {{ $name }}, labels: {app: {{ $name }}}, annotations: {raft-engine/chart: {{ quote .Chart.Name }}}}
spec:
  serviceName: {{ $name }}
  replicas: {{ .Values.replicas }}  # keep equal to the number of members: applying a smaller number deletes their pods
  podManagementPolicy: Parallel  # no pod is ready before a majority runs
  minReadySeconds: 10  # from Kubernetes 1.34 on, a pod that fails soon after its start halts a rollout
  updateStrategy: {type: {{ ternary "OnDelete" "RollingUpdate" .Values.paused }}}
  selector: {matchLabels: {app: {{ $name }}}}  # Kubernetes refuses to change it
  template:
    {{- $hash := dict "raft-engine/template" (include "raft.nodeHash" .) }}
    {{- $sharing := ternary dict (dict "raft-engine/may-share" "true") (eq .Values.antiAffinity "required") }}
    {{- $labels := set $sharing "raft-engine/node-of" $name }}
    {{- include "raft.podMetadata" (dict "top" . "app" $name "labels" $labels "annotations" $hash) | nindent 4 }}
    spec:
      {{- include "raft.nodePod" . | nindent 6 }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        {{- include "raft.claim" .Values.storage | nindent 8 }}

{{- $name := print .Release.Name "ctl" -}}
# A pod in which raftctl reaches the nodes.
apiVersion: apps/v1
kind: Deployment
metadata: {name: {{ $name }}, labels: {app: {{ $name }}}}
spec:
  replicas: 1
  selector: {matchLabels: {app: {{ $name }}}}
  template:
    metadata: {labels: {app: {{ $name }}}}
    spec:
      terminationGracePeriodSeconds: 1  # sleep ignores SIGTERM as process 1
      {{- include "raft.raftctl" (dict "top" . "command" (list "sleep" "infinity")) | nindent 6 }}

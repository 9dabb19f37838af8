{{- $name := print (include "raft.name" .) "ctl" -}}
# A pod in which raftctl reaches the nodes.
apiVersion: apps/v1
kind: Deployment
metadata: {name: {{ $name }}, labels: {app: {{ $name }}}}
spec:
  replicas: 1
  selector: {matchLabels: {app: {{ $name }}}}
  template:
    {{- include "raft.podMetadata" (dict "top" . "app" $name) | nindent 4 }}
    spec:
      terminationGracePeriodSeconds: 1  # sleep ignores SIGTERM as process 1
      {{- include "raft.raftctl" (dict "top" . "command" (list "sleep" "infinity")) | nindent 6 }}

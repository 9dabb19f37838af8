{{- if .Values.backup.enabled }}
{{- $name := print (include "raft.name" .) "-backups" -}}
# The volume of the scheduled backups.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $name }}
  labels: {app: {{ $name }}}
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
spec:
  {{- include "raft.claim" .Values.backup.storage | nindent 2 }}
---
# A pod in which you list, copy and restore the backups. The pod raftctl must not depend on their volume.
apiVersion: apps/v1
kind: Deployment
metadata: {name: {{ $name }}, labels: {app: {{ $name }}}}
spec:
  replicas: 1
  strategy: {type: Recreate}  # only one machine can mount the volume
  selector: {matchLabels: {app: {{ $name }}}}
  template:
    {{- include "raft.podMetadata" (dict "top" . "app" $name) | nindent 4 }}
    spec:
      terminationGracePeriodSeconds: 1  # sleep ignores SIGTERM as process 1
      {{- include "raft.raftctl" (dict "top" . "command" (list "sleep" "infinity") "backups" true) | nindent 6 }}
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: {{ include "raft.name" . }}-backup, labels: {app: {{ include "raft.name" . }}-backup}}
spec:
  schedule: {{ quote .Values.backup.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      activeDeadlineSeconds: 21600  # a job that cannot start must not block all later ones
      template:
        {{- include "raft.podMetadata" (dict "top" . "app" (print (include "raft.name" .) "-backup") "job" true) | nindent 8 }}
        spec:
          restartPolicy: Never
          affinity:
            podAffinity:  # the machine that has mounted the volume
              requiredDuringSchedulingIgnoredDuringExecution:
                - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: {{ $name }}}}}
          {{- $command := list "raftctl" "backup" "save" "/backups/" "--keep" (toString .Values.backup.keep) "--keep-within" .Values.backup.keepWithin }}
          {{- include "raft.raftctl" (dict "top" . "command" $command "backups" true) | nindent 10 }}
{{- end }}

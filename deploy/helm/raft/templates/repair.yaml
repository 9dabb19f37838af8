{{- if .Values.repair.enabled }}
{{- $name := print (include "raft.name" .) "-doctor-fix" -}}
# Lets the cluster heal itself: see docs/repairs.md. --confirm takes the name of the cluster.
apiVersion: batch/v1
kind: CronJob
metadata: {name: {{ $name }}, labels: {app: {{ $name }}}}
spec:
  schedule: {{ quote .Values.repair.schedule }}
  concurrencyPolicy: Forbid
  startingDeadlineSeconds: 120
  successfulJobsHistoryLimit: 1
  failedJobsHistoryLimit: 3
  jobTemplate:
    spec:
      backoffLimit: 0  # the next job tries again
      template:
        {{- include "raft.podMetadata" (dict "top" . "app" $name "job" true) | nindent 8 }}
        spec:
          restartPolicy: Never
          terminationGracePeriodSeconds: 120  # SIGTERM undoes a run
          {{- $command := list "raftctl" "doctor" "--fix" "--yes" "--confirm" (include "raft.cluster" .) }}
          {{- include "raft.raftctl" (dict "top" . "command" $command) | nindent 10 }}
{{- end }}

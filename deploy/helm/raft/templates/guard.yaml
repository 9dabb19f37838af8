{{- include "raft.job" (dict "top" . "script" "guard" "rules" (include "raft.guardRules" .) "hook" "pre-upgrade,pre-rollback") }}

{{- define "raft.guardRules" -}}
- {apiGroups: [apps], resources: [statefulsets], verbs: [get], resourceNames: [{{ .Release.Name }}]}
{{- end }}
---
# Without an image the guard cannot run, and Helm would only time out. This Job fails first, and its name is the reason.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-image-must-start
  annotations: {helm.sh/hook: "pre-upgrade,pre-rollback", helm.sh/hook-delete-policy: "before-hook-creation,hook-succeeded"}
spec:
  activeDeadlineSeconds: 90
  backoffLimit: 0
  ttlSecondsAfterFinished: 3600
  template:
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      {{- include "raft.pod" . | nindent 6 }}
      containers:
        - name: image
          {{- include "raft.container" . | nindent 10 }}
          command: [raft-engine, --version]
          resources:
            requests: {cpu: 10m, memory: 64Mi}

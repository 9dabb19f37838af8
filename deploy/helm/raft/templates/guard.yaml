{{- /* Before an installation, the release has no objects. So these hooks use none but their own. */}}
{{- $events := "pre-install,pre-upgrade,pre-rollback" }}
{{- range .Values.imagePullSecrets }}
{{- /* A parent chart may create the secret, which Helm does only after the hooks. They could then never start. */}}
{{- if not (or $.Chart.IsRoot (lookup "v1" "Secret" $.Release.Namespace .)) }}
{{- $events = "pre-upgrade,pre-rollback" }}
{{- end }}
{{- end }}
{{- $rules := include "raft.guardRules" . }}
{{- $hash := include "raft.nodeHash" . }}
{{- include "raft.job" (dict "top" . "script" "guard" "modules" "guard,rollout,lasting" "rules" $rules "hook" $events "podTemplate" $hash) }}

{{- define "raft.guardRules" -}}
{{- $name := include "raft.name" . -}}
- {apiGroups: [""], resources: [pods], verbs: [get], resourceNames: {{ include "raft.ofAllNodes" $name }}}
- {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [get], resourceNames: {{ include "raft.ofAllNodes" (print "data-" $name) }}}
- {apiGroups: [apps], resources: [statefulsets], verbs: [get], resourceNames: [{{ $name }}]}
{{- end }}
---
# Without an image the guard cannot run, and Helm would only time out. This Job fails first, and its name is the reason.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "raft.name" . }}-image-must-start
  annotations: {helm.sh/hook: {{ quote $events }}, helm.sh/hook-delete-policy: "before-hook-creation,hook-succeeded"}
spec:
  activeDeadlineSeconds: 90
  backoffLimit: 0
  ttlSecondsAfterFinished: 3600
  template:
    {{- include "raft.podMetadata" (dict "top" . "app" (print (include "raft.name" .) "-image-must-start") "job" true) | nindent 4 }}
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      {{- include "raft.pod" . | nindent 6 }}
      containers:
        - name: image
          {{- include "raft.container" . | nindent 10 }}
          command: [raft-engine, --version]
          {{- include "raft.toolResources" . | nindent 10 }}

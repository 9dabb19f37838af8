{{- /* This Job is no hook: with --wait, Helm would run it only once the pods are ready, which they become through it. */}}
{{- include "raft.job" (dict "top" . "script" "setup" "modules" "setup,tokens" "rules" (include "raft.setupRules" .)) }}

{{- /* The Job may create objects, but never change or delete one. So it cannot replace the CA. */}}
{{- define "raft.setupRules" -}}
- {apiGroups: [""], resources: [configmaps], verbs: [create]}
{{- if not .Values.existingSecrets.nodes }}
- {apiGroups: [""], resources: [secrets], verbs: [create]}
- {apiGroups: [""], resources: [secrets], verbs: [get], resourceNames: [{{ include "raft.name" . }}-ca]}
{{- end }}
{{- end }}

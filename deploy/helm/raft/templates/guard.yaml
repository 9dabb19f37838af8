{{- include "raft.job" (dict "top" . "script" "guard" "rules" (include "raft.guardRules" .) "hook" "pre-upgrade,pre-rollback") }}

{{- define "raft.guardRules" -}}
- {apiGroups: [apps], resources: [statefulsets], verbs: [get], resourceNames: [{{ .Release.Name }}]}
{{- end }}

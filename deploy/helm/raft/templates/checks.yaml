{{- /* The checks that the schema cannot make, or cannot explain. This file renders no object. */}}
{{- if not (regexMatch "^[a-z][-a-z0-9]{0,39}$" .Release.Name) }}
{{- fail "the name of the release must begin with a letter, and have at most 40 letters, digits and hyphens" }}
{{- end }}

{{- if ne (empty .Values.existingSecrets.nodes) (empty .Values.existingSecrets.raftctl) }}
{{- fail "name both existingSecrets.nodes and existingSecrets.raftctl, or neither of them" }}
{{- end }}
{{- if and .Values.monitoring.serviceMonitor .Values.existingSecrets.nodes (not .Values.monitoring.secret) }}
{{- fail "with existingSecrets, name the secret of Prometheus in monitoring.secret" }}
{{- end }}

{{- $sizes := dict "storage.size" .Values.storage.size "backup.storage.size" .Values.backup.storage.size }}
{{- range $kind, $amounts := .Values.resources }}
{{- range $resource, $amount := $amounts }}
{{- $key := printf "resources.%s.%s" $kind $resource }}
{{- if has $resource (list "memory" "ephemeral-storage") }}
{{- $_ := set $sizes $key $amount }}
{{- else if and (eq $resource "cpu") (not (regexMatch `^([0-9]*\.?[0-9]+|[0-9]+m)$` (toString $amount))) }}
{{- fail (printf "%s=%v is no number of processors; write it as in 2 or 500m" $key $amount) }}
{{- end }}
{{- end }}
{{- end }}

{{- /* Kubernetes would take 512 for bytes, and 512m for thousandths of a byte. */}}
{{- range $key, $size := $sizes }}
{{- if not (regexMatch `^([0-9]*\.?[0-9]+([kMGTP]|[KMGTP]i|e\+?[0-9]+)|[0-9]{7,})$` (toString $size)) }}
{{- fail (printf "%s=%v is no size; write it as in 512Mi or 10Gi" $key $size) }}
{{- end }}
{{- end }}

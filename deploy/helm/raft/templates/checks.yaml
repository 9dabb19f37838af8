{{- /* The checks that the schema cannot make, or cannot explain. This file renders no object. */}}
{{- $name := include "raft.name" . }}
{{- if not (regexMatch "^[a-z][-a-z0-9]{0,39}$" $name) }}
{{- fail "the name of the release, or fullnameOverride, must begin with a letter, and have at most 40 letters, digits and hyphens" }}
{{- end }}
{{- if eq (toString .Values.enabled) "false" }}
{{- fail (printf "enabled=false needs `condition: %s.enabled` in the dependencies of the parent chart" .Chart.Name) }}
{{- end }}

{{- /* Under another name, Helm would delete the nodes and start an empty cluster. The guard would find nothing to protect. */}}
{{- if and .Release.IsUpgrade (not (lookup "apps/v1" "StatefulSet" .Release.Namespace $name)) }}
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
{{- $annotations := .metadata.annotations | default dict }}
{{- $isOfOldChart := and (eq .metadata.name $.Release.Name) (contains "RAFT_ENGINE_STAY_ON_DAMAGE" (toJson .spec.template)) }}
{{- $chart := get $annotations "raft-engine/chart" | default (ternary $.Chart.Name "" $isOfOldChart) }}
{{- if and (eq (get $annotations "meta.helm.sh/release-name") $.Release.Name) (eq $chart $.Chart.Name) }}
{{- fail (printf "the names of the objects cannot be changed; add --reset-then-reuse-values --set fullnameOverride=%s" .metadata.name) }}
{{- end }}
{{- end }}
{{- end }}

{{- /* With --reuse-values, the defaults of the installed chart replace those of this one. Those of 0.9.0 lack selectBy. */}}
{{- if and (not (hasKey .Values "selectBy")) (eq .Values.antiAffinity "preferred") }}
{{- fail "--reuse-values would keep the old default antiAffinity=preferred, with which one machine can hold a majority; use --reset-then-reuse-values, which keeps the values that you have set" }}
{{- end }}

{{- /* Helm drops every value that an upgrade does not repeat. */}}
{{- if and .Release.IsUpgrade (kindIs "invalid" .Values.backup.enabled) }}
{{- $backups := lookup "batch/v1" "CronJob" .Release.Namespace (print $name "-backup") }}
{{- if eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" $backups) .Release.Name }}
{{- fail "this upgrade would end the scheduled backups; to keep them and your other values, add --reset-then-reuse-values --set backup.enabled=true; to end them, add --set backup.enabled=false" }}
{{- end }}
{{- end }}
{{- if and .Values.backup.enabled .Values.backup.storage.className }}
{{- $claim := lookup "v1" "PersistentVolumeClaim" .Release.Namespace (print $name "-backups") }}
{{- $class := dig "spec" "storageClassName" "" $claim }}
{{- if and $claim (ne $class .Values.backup.storage.className) }}
{{- fail (printf "the volume of the backups cannot change its class; keep backup.storage.className=%s, or copy the backups elsewhere, upgrade with --set backup.enabled=false, destroy them with `kubectl -n %s delete pvc %s-backups`, and enable them again" $class .Release.Namespace $name) }}
{{- end }}
{{- end }}

{{- range splitList "." (include "raft.cluster" .) }}
{{- if not (or $.Values.existingSecrets.nodes (regexMatch "^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$" .)) }}
{{- fail "cluster must be a DNS name, with at most 63 characters between two dots, because the certificates contain it" }}
{{- end }}
{{- end }}
{{- range $key := list "podLabels" "jobLabels" }}
{{- if hasKey (get $.Values $key | default dict) "app" }}
{{- fail (printf "%s cannot set the label app, by which the chart selects its pods" $key) }}
{{- end }}
{{- end }}

{{- $taken := dict "extraVolumes" (list "data" "template" "secret" "run" "tmp") }}
{{- $_ := set $taken "extraEnv" (list "HOSTNAME" "SETTINGS" "POD_IP" "RAFT_ENGINE_STAY_ON_DAMAGE" "RAFT_ENGINE_STAY_ON_FULL_DISK" "RAFTCTL_STATE" "RAFTCTL_NAMESPACE") }}
{{- range $key, $names := $taken }}
{{- range get $.Values $key | default list }}
{{- if has .name $names }}
{{- fail (printf "%s cannot have the name %s, which the chart uses" $key .name) }}
{{- end }}
{{- end }}
{{- end }}

{{- if ne (empty .Values.existingSecrets.nodes) (empty .Values.existingSecrets.raftctl) }}
{{- fail "name both existingSecrets.nodes and existingSecrets.raftctl, or neither of them" }}
{{- end }}
{{- if and .Values.monitoring.serviceMonitor .Values.existingSecrets.nodes (not .Values.monitoring.secret) }}
{{- fail "with existingSecrets, name the secret of Prometheus in monitoring.secret" }}
{{- end }}

{{- $sizes := dict "storage.size" .Values.storage.size "backup.storage.size" .Values.backup.storage.size }}
{{- range $value, $kinds := pick .Values "resources" "toolResources" }}
{{- range $kind, $amounts := $kinds }}
{{- range $resource, $amount := $amounts }}
{{- $key := printf "%s.%s.%s" $value $kind $resource }}
{{- if has $resource (list "memory" "ephemeral-storage") }}
{{- $_ := set $sizes $key $amount }}
{{- else if and (eq $resource "cpu") (not (regexMatch `^([0-9]*\.?[0-9]+|[0-9]+m)$` (toString $amount))) }}
{{- fail (printf "%s=%v is no number of processors; write it as in 2 or 500m" $key $amount) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{- /* Kubernetes would take 512 for bytes, and 512m for thousandths of a byte. */}}
{{- range $key, $size := $sizes }}
{{- if not (regexMatch `^([0-9]*\.?[0-9]+([kMGTP]|[KMGTP]i|e\+?[0-9]+)|[0-9]{7,})$` (toString $size)) }}
{{- fail (printf "%s=%v is no size; write it as in 512Mi or 10Gi" $key $size) }}
{{- end }}
{{- end }}

{{/* With --reuse-values, a value that a later chart has added is absent. So the templates have the defaults of those. */}}

{{/* The name that begins the names of all objects. */}}
{{- define "raft.name" -}}
{{ .Values.fullnameOverride | default .Release.Name }}
{{- end }}

{{- define "raft.cluster" -}}
{{ .Values.cluster | default (include "raft.name" .) }}
{{- end }}

{{- define "raft.nodeSecret" -}}
{{ .Values.existingSecrets.nodes | default (include "raft.name" .) }}
{{- end }}

{{- define "raft.adminSecret" -}}
{{ .Values.existingSecrets.raftctl | default (print (include "raft.name" .) "ctl") }}
{{- end }}

{{/* Every size has these three pods, and they tell raftctl of the others. */}}
{{- define "raft.endpoints" -}}
{{ "https://@-0.@:9101,https://@-1.@:9101,https://@-2.@:9101" | replace "@" (include "raft.name" .) }}
{{- end }}

{{/* The end of node.toml. It continues the last section of the ConfigMap's node.toml, which is [security]. */}}
{{- define "raft.settings" -}}
{{- range $key, $value := .Values.settings.security }}
{{ $key }} = {{ toJson $value }}
{{- end }}
{{- range $section, $keys := omit .Values.settings "security" }}
[{{ $section }}]
{{- range $key, $value := $keys }}
{{ $key }} = {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}

{{/* The names that a kind of object has for all possible nodes, such as raft-0 to raft-8. */}}
{{- define "raft.ofAllNodes" -}}
[{{ range $ordinal := until 9 }}{{ if $ordinal }}, {{ end }}{{ $ }}-{{ $ordinal }}{{ end }}]
{{- end }}

{{/* An expression that tells the pods of the nodes from other pods with their label `app`, whichever chart made them. */}}
{{- define "raft.isNode" -}}
{key: statefulset.kubernetes.io/pod-name, operator: In, values: {{ include "raft.ofAllNodes" (include "raft.name" .) }}}
{{- end }}

{{/*
`own` if the Services and the budget select by the chart's own label, and otherwise `app`. A pod that the Services do not
select has no name in the DNS. So `auto` needs the label on each pod, and in the template of the next one.
*/}}
{{- define "raft.selectBy" -}}
{{- $by := .Values.selectBy | default "auto" }}
{{- if eq $by "auto" }}
{{- $name := include "raft.name" . }}
{{- $sets := lookup "apps/v1" "StatefulSet" .Release.Namespace "" }}
{{- /* Without a server, as in `helm template`, even the list is missing. */}}
{{- $by = ternary "own" "app" (hasKey $sets "items") }}
{{- $pods := list (dig "spec" "template" dict (lookup "apps/v1" "StatefulSet" .Release.Namespace $name)) }}
{{- range $ordinal := until 9 }}
{{- $pods = append $pods (lookup "v1" "Pod" $.Release.Namespace (print $name "-" $ordinal)) }}
{{- end }}
{{- range compact $pods }}
{{- if ne (dig "metadata" "labels" "raft-engine/node-of" "" .) $name }}
{{- $by = "app" }}
{{- end }}
{{- end }}
{{- end }}
{{- $by }}
{{- end }}

{{/* The labels that every node has. The plain manifests have the second as a comment, until their guide activates it. */}}
{{- define "raft.selector" -}}
app: {{ include "raft.name" . }}
{{ if ne (include "raft.selectBy" .) "own" }}# {{ end }}raft-engine/node-of: {{ include "raft.name" . }}
{{- end }}

{{/*
With these variables, raftctl ignores a proxy that the platform sets, and its hints can be pasted outside its pod.
`workload` ends the name of the Deployment in those hints.
*/}}
{{- define "raft.toolVariables" -}}
- {name: no_proxy, value: "*"}
- {name: RAFTCTL_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
- {name: RAFTCTL_WORKLOAD, value: deploy/{{ include "raft.name" .top }}{{ .workload | default "ctl" }}}
{{- end }}

{{/* A list of maps as one map in YAML. A key replaces that of an earlier map, and null removes it. */}}
{{- define "raft.merged" -}}
{{- $merged := dict }}
{{- range $map := . }}
{{- range $key, $value := $map }}
{{- $_ := unset $merged $key }}
{{- if not (kindIs "invalid" $value) }}
{{- $_ := set $merged $key $value }}
{{- end }}
{{- end }}
{{- end }}
{{- toYaml $merged }}
{{- end }}

{{/* The metadata of a pod with the label `app`. The pod of a Job has `job`, and `labels` and `annotations` are the chart's own. */}}
{{- define "raft.podMetadata" -}}
{{- $values := .top.Values }}
{{- $ofJob := ternary dict $values (empty .job) }}
{{- $labels := list $values.podLabels $ofJob.jobLabels .labels (dict "app" .app) }}
{{- $annotations := list $values.podAnnotations $ofJob.jobAnnotations .annotations -}}
metadata:
  labels:
    {{- include "raft.merged" $labels | nindent 4 }}
  {{- with include "raft.merged" $annotations | fromYaml }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
{{- end }}

{{/* `fixed` or `assigned`. If OpenShift has admitted pods with the fixed ids, their files belong to these, so they stay. */}}
{{- define "raft.userIds" -}}
{{- $ids := .Values.userIds | default "auto" }}
{{- if ne $ids "auto" }}
{{- $ids }}
{{- else if .Capabilities.APIVersions.Has "security.openshift.io/v1" }}
{{- $name := include "raft.name" . }}
{{- $nodes := (lookup "apps/v1" "StatefulSet" .Release.Namespace $name) | default dict }}
{{- $user := dig "spec" "template" "spec" "securityContext" "runAsUser" 0 $nodes | int }}
{{- $pods := dig "status" "replicas" 0 $nodes | int }}
{{- ternary "fixed" "assigned" (and (eq $user 10001) (gt $pods 0)) }}
{{- else -}}
fixed
{{- end }}
{{- end }}

{{/* What every pod and every container needs, also for the Pod Security level `restricted`. */}}
{{- define "raft.pod" -}}
{{- /* Without OnRootMismatch, each mount opens all files to the group again. */}}
{{- $context := dict "runAsNonRoot" true "fsGroupChangePolicy" "OnRootMismatch" "seccompProfile" (dict "type" "RuntimeDefault") }}
{{- if eq (include "raft.userIds" .) "fixed" }}
{{- $context = merge $context (dict "runAsUser" 10001 "runAsGroup" 10001 "fsGroup" 10001) }}
{{- end -}}
enableServiceLinks: false
securityContext:
  {{- include "raft.merged" (list $context .Values.podSecurityContext) | nindent 2 }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- with .Values.imagePullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector: {{ toJson . }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{ toJson . }}
{{- end }}
{{- end }}

{{/* `raft.pod` for a pod of raftctl. Repairs need it, so it leaves a dead machine sooner than after the usual 300 s. */}}
{{- define "raft.movablePod" -}}
{{- $pod := include "raft.pod" . | fromYaml }}
{{- $brief := list }}
{{- range list "not-ready" "unreachable" }}
{{- $brief = append $brief (dict "key" (print "node.kubernetes.io/" .) "operator" "Exists" "effect" "NoExecute" "tolerationSeconds" 20) }}
{{- end }}
{{- /* For each taint, Kubernetes takes the first toleration that fits. */}}
{{- set $pod "tolerations" (concat $brief .Values.tolerations) | toYaml }}
{{- end }}

{{- define "raft.container" -}}
image: {{ required "name the image, as in --set image=registry.example.com/raft-engine:VERSION" .Values.image }}
imagePullPolicy: {{ .Values.imagePullPolicy }}
securityContext:
  {{- $context := dict "allowPrivilegeEscalation" false "readOnlyRootFilesystem" true "capabilities" (dict "drop" (list "ALL")) }}
  {{- include "raft.merged" (list $context .Values.containerSecurityContext) | nindent 2 }}
{{- end }}

{{/* The resources of each container that runs no node. */}}
{{- define "raft.toolResources" -}}
resources:
  {{- .Values.toolResources | default (dict "requests" (dict "cpu" "10m" "memory" "64Mi")) | toYaml | nindent 2 }}
{{- end }}

{{- define "raft.claim" -}}
accessModes: [ReadWriteOnce]
resources: {requests: {storage: {{ .size }}}}
{{- with .className }}
storageClassName: {{ quote . }}
{{- end }}
{{- end }}

{{/* The spec of a pod that runs `command` as an admin of the cluster. With `backups`, it mounts their volume.
With `scripts`, it has files/tokens.py, and knows where Kubernetes is, but has no token for it. */}}
{{- define "raft.raftctl" -}}
automountServiceAccountToken: false
{{ include "raft.movablePod" .top }}
containers:
  - name: raftctl
    {{- include "raft.container" .top | nindent 4 }}
    command: {{ toJson .command | replace "\",\"" "\", \"" }}
    workingDir: /operator
    env:
      - {name: RAFTCTL_ENDPOINT, value: "{{ include "raft.endpoints" .top }}"}
      - {name: RAFTCTL_CACERT, value: /etc/raftctl/ca.crt}
      - {name: RAFTCTL_TOKEN_FILE, value: /etc/raftctl/token}
      - {name: RAFTCTL_STATE, value: /operator/state}
      {{- include "raft.toolVariables" (dict "top" .top "workload" (ternary "ctl" "-backups" (empty .backups))) | nindent 6 }}
      {{- if .scripts }}
      - {name: NODE_SECRET, value: {{ include "raft.nodeSecret" .top | quote }}}
      {{- end }}
    {{- include "raft.toolResources" .top | nindent 4 }}
    volumeMounts:
      - {name: secret, mountPath: /etc/raftctl, readOnly: true}
      - {name: work, mountPath: /operator}
      - {name: tmp, mountPath: /tmp}
      {{- if .backups }}
      - {name: backups, mountPath: /backups}
      {{- end }}
      {{- if .scripts }}
      - {name: scripts, mountPath: /scripts, readOnly: true}
      - {name: kubernetes, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
      {{- end }}
volumes:
  - {name: secret, secret: {secretName: {{ include "raft.adminSecret" .top }}, defaultMode: 0440}}
  - {name: work, emptyDir: {}}
  - {name: tmp, emptyDir: {}}
  {{- if .backups }}
  - {name: backups, persistentVolumeClaim: {claimName: {{ include "raft.name" .top }}-backups}}
  {{- end }}
  {{- if .scripts }}
  - {name: scripts, configMap: {name: {{ include "raft.name" .top }}-setup, optional: true}}
  - name: kubernetes
    projected:
      sources:
        - configMap: {name: kube-root-ca.crt, optional: true}
        - downwardAPI: {items: [{path: namespace, fieldRef: {fieldPath: metadata.namespace}}]}
  {{- end }}
{{- end }}

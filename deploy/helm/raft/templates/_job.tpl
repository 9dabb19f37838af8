{{/*
A Job that runs files/`script`.py, with an account that may do only what `rules` allow. A script with several files names
them in `modules`. With `hook`, Helm runs the Job at those events, and `podTemplate` is the hash of the nodes' pod template.
Otherwise the Job's name changes with its pod, because Kubernetes refuses to change the pod of a Job.
*/}}
{{- define "raft.job" -}}
{{- $name := print (include "raft.name" .top) "-" .script }}
{{- $annotations := dict }}
{{- if .hook }}
{{- $annotations = dict "helm.sh/hook" .hook "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
{{- end }}
{{- $metadata := dict "name" $name "labels" (dict "app" $name) "annotations" $annotations }}
{{- $pod := include "raft.jobPod" . }}
apiVersion: v1
kind: ServiceAccount
metadata: {{ toJson $metadata }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{ toJson $metadata }}
rules:
  - {apiGroups: [""], resources: [configmaps], verbs: [get], resourceNames: [{{ include "raft.name" .top }}-formed]}
  - {apiGroups: [""], resources: [secrets], verbs: [get], resourceNames: [{{ include "raft.nodeSecret" .top }}, {{ include "raft.adminSecret" .top }}]}
  {{- .rules | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{ toJson $metadata }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects: [{kind: ServiceAccount, name: {{ $name }}}]
---
apiVersion: v1
kind: ConfigMap
metadata: {{ toJson $metadata }}
data:
  {{- (.top.Files.Glob (printf "files/{release,%s}.py" (.modules | default .script))).AsConfig | nindent 2 }}
---
apiVersion: batch/v1
kind: Job
metadata:
  labels: {app: {{ $name }}}
  {{- if .hook }}
  name: {{ $name }}
  annotations: {{ merge (dict "helm.sh/hook-weight" "1" "helm.sh/hook-output-log-policy" "hook-failed,hook-succeeded") $annotations | toJson }}
  {{- else }}
  name: {{ $name }}-{{ sha256sum $pod | trunc 8 }}
  {{- end }}
spec:
  {{- if .hook }}
  backoffLimit: 0
  ttlSecondsAfterFinished: 3600
  {{- end }}
  template:
    {{- $pod | nindent 4 }}
{{- end }}

{{- define "raft.jobPod" -}}
{{- $name := print (include "raft.name" .top) "-" .script }}
{{- $release := pick .top.Values "replicas" "init" "paused" }}
{{- $_ := set $release "cluster_domain" .top.Values.clusterDomain }}
{{- $_ := set $release "extra_names" .top.Values.extraNames }}
{{- $_ := set $release "name" (include "raft.name" .top) }}
{{- $_ := set $release "helm_release" .top.Release.Name }}
{{- with .podTemplate }}
{{- $_ := set $release "pod_template" . }}
{{- $_ := set $release "keeps_apart" (eq $.top.Values.antiAffinity "required") }}
{{- $_ := set $release "selects_own_label" (eq (include "raft.selectBy" $.top) "own") }}
{{- $_ := set $release "storage_size" (toString $.top.Values.storage.size) }}
{{- $_ := set $release "storage_class" $.top.Values.storage.className }}
{{- end }}
{{- $_ := set $release "node_secret" (include "raft.nodeSecret" .top) }}
{{- $_ := set $release "cluster" (include "raft.cluster" .top) }}
{{- $_ := set $release "admin_secret" (include "raft.adminSecret" .top) }}
{{- $_ := set $release "makes_secrets" (empty .top.Values.existingSecrets.nodes) }}
{{- $_ := set $release "settings" (include "raft.settings" .top) -}}
{{ include "raft.podMetadata" (dict "top" .top "app" $name "job" true) }}
spec:
  restartPolicy: Never
  terminationGracePeriodSeconds: 1  # the script may be killed at any step
  serviceAccountName: {{ $name }}
  {{- include "raft.pod" .top | nindent 2 }}
  containers:
    - name: {{ .script }}
      {{- include "raft.container" .top | nindent 6 }}
      command: [python, -u, /scripts/{{ .script }}.py]
      workingDir: /tmp
      env:
        - {name: RELEASE, value: {{ toJson $release | quote }}}
        - {name: RAFTCTL_ENDPOINT, value: "{{ include "raft.endpoints" .top }}"}
        - {name: RAFTCTL_STATE, value: /tmp/state}
        {{- include "raft.toolVariables" (dict "top" .top) | nindent 8 }}
      {{- include "raft.toolResources" .top | nindent 6 }}
      volumeMounts:
        - {name: scripts, mountPath: /scripts, readOnly: true}
        - {name: tmp, mountPath: /tmp}
  volumes:
    - {name: scripts, configMap: {name: {{ $name }}}}
    - {name: tmp, emptyDir: {medium: Memory}}  # keys never reach the machine's disk
{{- end }}

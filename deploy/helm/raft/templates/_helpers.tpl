{{- define "raft.cluster" -}}
{{ .Values.cluster | default .Release.Name }}
{{- end }}

{{- define "raft.nodeSecret" -}}
{{ .Values.existingSecrets.nodes | default .Release.Name }}
{{- end }}

{{- define "raft.adminSecret" -}}
{{ .Values.existingSecrets.raftctl | default (print .Release.Name "ctl") }}
{{- end }}

{{/* Every size has these three pods, and they tell raftctl of the others. */}}
{{- define "raft.endpoints" -}}
{{ "https://@-0.@:9101,https://@-1.@:9101,https://@-2.@:9101" | replace "@" .Release.Name }}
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

{{/* What every pod and every container needs, also for the Pod Security level `restricted`. */}}
{{- define "raft.pod" -}}
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch  # or each mount opens all files to the group again
  seccompProfile: {type: RuntimeDefault}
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

{{- define "raft.container" -}}
image: {{ required "name the image, as in --set image=registry.example.com/raft-engine:VERSION" .Values.image }}
imagePullPolicy: {{ .Values.imagePullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{- define "raft.claim" -}}
accessModes: [ReadWriteOnce]
resources: {requests: {storage: {{ .size }}}}
{{- with .className }}
storageClassName: {{ quote . }}
{{- end }}
{{- end }}

{{/* The spec of a pod that runs `command` as an admin of the cluster. With `backups`, it mounts their volume. */}}
{{- define "raft.raftctl" -}}
automountServiceAccountToken: false
{{ include "raft.pod" .top }}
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
    resources:
      requests: {cpu: 10m, memory: 64Mi}
    volumeMounts:
      - {name: secret, mountPath: /etc/raftctl, readOnly: true}
      - {name: work, mountPath: /operator}
      - {name: tmp, mountPath: /tmp}
      {{- if .backups }}
      - {name: backups, mountPath: /backups}
      {{- end }}
volumes:
  - {name: secret, secret: {secretName: {{ include "raft.adminSecret" .top }}, defaultMode: 0440}}
  - {name: work, emptyDir: {}}
  - {name: tmp, emptyDir: {}}
  {{- if .backups }}
  - {name: backups, persistentVolumeClaim: {claimName: {{ .top.Release.Name }}-backups}}
  {{- end }}
{{- end }}

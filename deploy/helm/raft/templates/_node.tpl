{{/* The guard compares this hash with the annotation of each pod, to tell which pods a change would replace. */}}
{{- define "raft.nodeHash" -}}
{{- $metadata := include "raft.podMetadata" (dict "top" . "app" (include "raft.name" .)) }}
{{- list (fromYaml $metadata) (include "raft.nodePod" . | fromYaml) | toJson | sha256sum | trunc 16 }}
{{- end }}

{{/* The spec of a node's pod. */}}
{{- define "raft.nodePod" -}}
{{- $name := include "raft.name" . }}
{{- $isNode := include "raft.isNode" . }}
{{- $nodes := printf "{matchExpressions: [%s]}" $isNode -}}
terminationGracePeriodSeconds: 60
automountServiceAccountToken: false
{{ include "raft.pod" . }}
affinity:
  podAntiAffinity:
    {{- if eq .Values.antiAffinity "required" }}
    {{- /* This rule also keeps later pods away. Without the exception, a change to `preferred` could place no pod. */}}
    {{- $unlessSharing := "{key: raft-engine/may-share, operator: DoesNotExist}" }}
    requiredDuringSchedulingIgnoredDuringExecution:
      - {topologyKey: {{ .Values.topologyKey }}, labelSelector: {matchExpressions: [{{ $isNode }}, {{ $unlessSharing }}]}}
    {{- end }}
    preferredDuringSchedulingIgnoredDuringExecution:
      - weight: 100
        podAffinityTerm: {topologyKey: {{ .Values.topologyKey }}, labelSelector: {{ $nodes }}}
{{- with .Values.topologySpreadConstraints }}
topologySpreadConstraints:
  {{- range . }}
  - {{ list (dict "labelSelector" (fromYaml $nodes)) . | include "raft.merged" | fromYaml | toJson }}
  {{- end }}
{{- end }}
containers:
  - name: node
    {{- include "raft.container" . | nindent 4 }}
    command: [/bin/sh, -c]
    args:
      - |
        ordinal="${HOSTNAME##*-}"
        case "$POD_IP" in *:*) any='[::]' ;; *) any=0.0.0.0 ;; esac
        sed "s/@ID@/$((ordinal + 1))/; s/@ORDINAL@/$ordinal/; s/0[.]0[.]0[.]0:/$any:/" /etc/raft/template/node.toml > /run/raft/node.toml
        printf '\n%s\n' "$SETTINGS" >> /run/raft/node.toml
        trap exit TERM
        if [ -e /run/raft/hold ]; then echo "The node is held until you delete /run/raft/hold."; fi
        while [ -e /run/raft/hold ]; do sleep 1; done
        exec raft-engine serve --exit-on-failure --log-format json --config /run/raft/node.toml
    env:
      - name: SETTINGS  # the end of node.toml
        value: |
          {{- include "raft.settings" . | trim | nindent 10 }}
      - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
      - {name: RAFT_ENGINE_STAY_ON_DAMAGE, value: "1"}
      - {name: RAFT_ENGINE_STAY_ON_FULL_DISK, value: "1"}
      - {name: RAFTCTL_STATE, value: /tmp/raftctl}  # for raftctl in this pod, whose root is read-only
      - {name: RAFTCTL_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
      {{- range .Values.extraEnv }}
      - {{ toJson . }}
      {{- end }}
    ports:
      - {name: management, containerPort: 9101}
      - {name: raft, containerPort: 9201}
    # A node may be held for an hour. Without a quorum no node is ready, so /readyz is no liveness probe.
    startupProbe: {httpGet: {path: /livez, port: management, scheme: HTTPS}, failureThreshold: 720, periodSeconds: 5}
    livenessProbe: {httpGet: {path: /livez, port: management, scheme: HTTPS}, periodSeconds: 10, timeoutSeconds: 5}
    readinessProbe: {httpGet: {path: /readyz, port: management, scheme: HTTPS}, periodSeconds: 5}
    resources:
      {{- toYaml .Values.resources | nindent 6 }}
    volumeMounts:
      - {name: data, mountPath: /var/lib/raft}
      - {name: template, mountPath: /etc/raft/template, readOnly: true}
      - {name: secret, mountPath: /etc/raft/secret, readOnly: true}
      - {name: run, mountPath: /run/raft}
      - {name: tmp, mountPath: /tmp}
      {{- range .Values.extraVolumeMounts }}
      - {{ toJson . }}
      {{- end }}
volumes:
  - {name: template, configMap: {name: {{ $name }}}}
  - {name: secret, secret: {secretName: {{ include "raft.nodeSecret" . }}, defaultMode: 0440}}
  - {name: run, emptyDir: {}}
  - {name: tmp, emptyDir: {}}
  {{- range .Values.extraVolumes }}
  - {{ toJson . }}
  {{- end }}
{{- end }}

{{- $name := .Release.Name -}}
# Pods of an earlier version read this file when they restart. So other settings belong in SETTINGS below.
apiVersion: v1
kind: ConfigMap
metadata: {name: {{ $name }}}
data:
  node.toml: |
    cluster = "{{ include "raft.cluster" . }}"
    node_id = @ID@
    data_dir = "/var/lib/raft/data"
    [listen]
    management = "0.0.0.0:9101"
    raft = "0.0.0.0:9201"
    [advertise]
    management = "https://{{ $name }}-@ORDINAL@.{{ $name }}:9101"
    raft = "{{ $name }}-@ORDINAL@.{{ $name }}:9201"
    [tls]
    cert = "/etc/raft/secret/node-@ID@.crt"
    key = "/etc/raft/secret/node-@ID@.key"
    ca = "/etc/raft/secret/ca.crt"
    [security]
    tokens = "/etc/raft/secret/tokens"
---
# Names for the nodes, which find each other before they are ready.
apiVersion: v1
kind: Service
metadata: {name: {{ $name }}, labels: {app: {{ $name }}}}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: {{ $name }}}
  ports:
    - {name: management, port: 9101}
    - {name: raft, port: 9201}
---
# The address for applications, which leads only to ready pods.
apiVersion: v1
kind: Service
metadata: {name: {{ $name }}-client, labels: {app: {{ $name }}-client}}
spec:
  selector: {app: {{ $name }}}
  ports:
    - {name: management, port: 9101}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: {{ $name }}}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {app: {{ $name }}}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: {{ $name }}, labels: {app: {{ $name }}}}
spec:
  serviceName: {{ $name }}
  replicas: {{ .Values.replicas }}  # keep equal to the number of members: applying a smaller number deletes their pods
  podManagementPolicy: Parallel  # no pod is ready before a majority runs
  minReadySeconds: 10  # a pod that fails soon after its start halts a rollout
  updateStrategy: {type: {{ ternary "OnDelete" "RollingUpdate" .Values.paused }}}
  selector: {matchLabels: {app: {{ $name }}}}
  template:
    metadata: {labels: {app: {{ $name }}}}
    spec:
      terminationGracePeriodSeconds: 60
      automountServiceAccountToken: false
      {{- include "raft.pod" . | nindent 6 }}
      affinity:
        podAntiAffinity:
          {{- $apart := printf "{topologyKey: %s, labelSelector: {matchLabels: {app: %s}}}" .Values.topologyKey $name }}
          {{- if eq .Values.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - {{ $apart }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm: {{ $apart }}
          {{- end }}
      containers:
        - name: node
          {{- include "raft.container" . | nindent 10 }}
          command: [/bin/sh, -c]
          args:
            - |
              ordinal="${HOSTNAME##*-}"
              sed "s/@ID@/$((ordinal + 1))/; s/@ORDINAL@/$ordinal/" /etc/raft/template/node.toml > /run/raft/node.toml
              printf '\n%s\n' "$SETTINGS" >> /run/raft/node.toml
              trap exit TERM
              if [ -e /run/raft/hold ]; then echo "The node is held until you delete /run/raft/hold."; fi
              while [ -e /run/raft/hold ]; do sleep 1; done
              exec raft-engine serve --exit-on-failure --log-format json --config /run/raft/node.toml
          env:
            - name: SETTINGS  # the end of node.toml
              value: |
                {{- include "raft.settings" . | trim | nindent 16 }}
            - {name: RAFT_ENGINE_STAY_ON_DAMAGE, value: "1"}  # an image before 0.5.0 would refuse the flag
            - {name: RAFT_ENGINE_STAY_ON_FULL_DISK, value: "1"}
            - {name: RAFTCTL_STATE, value: /tmp/raftctl}  # for raftctl in this pod, whose root is read-only
          ports:
            - {name: management, containerPort: 9101}
            - {name: raft, containerPort: 9201}
          # A node may be held for an hour. Without a quorum no node is ready, so /readyz is no liveness probe.
          startupProbe: {httpGet: {path: /livez, port: management, scheme: HTTPS}, failureThreshold: 720, periodSeconds: 5}
          livenessProbe: {httpGet: {path: /livez, port: management, scheme: HTTPS}, periodSeconds: 10, timeoutSeconds: 5}
          readinessProbe: {httpGet: {path: /readyz, port: management, scheme: HTTPS}, periodSeconds: 5}
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/raft}
            - {name: template, mountPath: /etc/raft/template, readOnly: true}
            - {name: secret, mountPath: /etc/raft/secret, readOnly: true}
            - {name: run, mountPath: /run/raft}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: template, configMap: {name: {{ $name }}}}
        - {name: secret, secret: {secretName: {{ include "raft.nodeSecret" . }}, defaultMode: 0440}}
        - {name: run, emptyDir: {}}
        - {name: tmp, emptyDir: {}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        {{- include "raft.claim" .Values.storage | nindent 8 }}

# Generated from deploy/helm/raft (69fb272c2b94). docs/kubernetes.md says how to use your copy.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: raft}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app: raft
      # raft-engine/node-of: raft
---
# Pods of an earlier version read this file when they restart. So other settings belong in SETTINGS below.
apiVersion: v1
kind: ConfigMap
metadata: {name: raft}
data:
  node.toml: |
    cluster = "orders"
    node_id = @ID@
    data_dir = "/var/lib/raft/data"
    [listen]
    management = "0.0.0.0:9101"
    raft = "0.0.0.0:9201"
    [advertise]
    management = "https://raft-@ORDINAL@.raft:9101"
    raft = "raft-@ORDINAL@.raft:9201"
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
metadata: {name: raft, labels: {app: raft}}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app: raft
    # raft-engine/node-of: raft
  ports:
    - {name: management, port: 9101}
    - {name: raft, port: 9201}
---
# The address for applications, which leads only to ready pods.
apiVersion: v1
kind: Service
metadata:
  name: raft-client
  labels: {app: raft-client}
spec:
  type: ClusterIP
  selector:
    app: raft
    # raft-engine/node-of: raft
  ports:
    - {name: management, port: 9101}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: raft, labels: {app: raft}, annotations: {raft-engine/chart: "raft"}}
spec:
  serviceName: raft
  replicas: 3  # keep equal to the number of members: applying a smaller number deletes their pods
  podManagementPolicy: Parallel  # no pod is ready before a majority runs
  minReadySeconds: 10  # from Kubernetes 1.34 on, a pod that fails soon after its start halts a rollout
  updateStrategy: {type: RollingUpdate}
  selector: {matchLabels: {app: raft}}  # Kubernetes refuses to change it
  template:
    metadata:
      labels:
        app: raft
        raft-engine/node-of: raft
      annotations:
        raft-engine/template: 7d03bf1c43bd6d16
    spec:
      terminationGracePeriodSeconds: 60
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - {topologyKey: kubernetes.io/hostname, labelSelector: {matchExpressions: [{key: statefulset.kubernetes.io/pod-name, operator: In, values: [raft-0, raft-1, raft-2, raft-3, raft-4, raft-5, raft-6, raft-7, raft-8]}, {key: raft-engine/may-share, operator: DoesNotExist}]}}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm: {topologyKey: kubernetes.io/hostname, labelSelector: {matchExpressions: [{key: statefulset.kubernetes.io/pod-name, operator: In, values: [raft-0, raft-1, raft-2, raft-3, raft-4, raft-5, raft-6, raft-7, raft-8]}]}}
      containers:
        - name: node
          image: raft-engine
          imagePullPolicy: IfNotPresent
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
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
                [kv]
                forward_writes = true
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            - {name: RAFT_ENGINE_STAY_ON_DAMAGE, value: "1"}
            - {name: RAFT_ENGINE_STAY_ON_FULL_DISK, value: "1"}
            - {name: RAFTCTL_STATE, value: /tmp/raftctl}  # for raftctl in this pod, whose root is read-only
            - {name: RAFTCTL_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
          ports:
            - {name: management, containerPort: 9101}
            - {name: raft, containerPort: 9201}
          # A node may be held for an hour. Without a quorum no node is ready, so /readyz is no liveness probe.
          startupProbe: {httpGet: {path: /livez, port: management, scheme: HTTPS}, failureThreshold: 720, periodSeconds: 5}
          livenessProbe: {httpGet: {path: /livez, port: management, scheme: HTTPS}, periodSeconds: 10, timeoutSeconds: 5}
          readinessProbe: {httpGet: {path: /readyz, port: management, scheme: HTTPS}, periodSeconds: 5}
          resources:
            requests:
              cpu: 500m
              memory: 256Mi
          volumeMounts:
            - {name: data, mountPath: /var/lib/raft}
            - {name: template, mountPath: /etc/raft/template, readOnly: true}
            - {name: secret, mountPath: /etc/raft/secret, readOnly: true}
            - {name: run, mountPath: /run/raft}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: template, configMap: {name: raft}}
        - {name: secret, secret: {secretName: raft, defaultMode: 0440}}
        - {name: run, emptyDir: {}}
        - {name: tmp, emptyDir: {}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 10Gi}}

# Three nodes with TLS, one volume each. docs/kubernetes.md makes the secret `raft`, and operates them.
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
  # Remove this once the cluster is formed: with it, pods that have all lost their volumes form an empty cluster.
  bootstrap.toml: |
    [bootstrap.members]
    1 = { management = "https://raft-0.raft:9101", raft = "raft-0.raft:9201" }
    2 = { management = "https://raft-1.raft:9101", raft = "raft-1.raft:9201" }
    3 = { management = "https://raft-2.raft:9101", raft = "raft-2.raft:9201" }
---
# Names for the nodes, which find each other before they are ready.
apiVersion: v1
kind: Service
metadata: {name: raft, labels: {app: raft}}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: raft}
  ports:
    - {name: management, port: 9101}
    - {name: raft, port: 9201}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: raft}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {app: raft}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: raft, labels: {app: raft}}
spec:
  serviceName: raft
  replicas: 3  # keep equal to the number of members: applying a smaller number deletes their pods
  podManagementPolicy: Parallel  # a new cluster forms when its first members run
  selector: {matchLabels: {app: raft}}
  template:
    metadata: {labels: {app: raft}}
    spec:
      terminationGracePeriodSeconds: 60
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch  # or each mount opens all files to the group again
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm: {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: raft}}}
      containers:
        - name: node
          image: raft-engine  # in your registry, with a tag for each version
          imagePullPolicy: IfNotPresent
          command: [/bin/sh, -c]
          args:
            - |
              ordinal="${HOSTNAME##*-}"
              sed "s/@ID@/$((ordinal + 1))/; s/@ORDINAL@/$ordinal/" /etc/raft/template/node.toml > /run/raft/node.toml
              if [ -e /etc/raft/template/bootstrap.toml ]; then cat /etc/raft/template/bootstrap.toml >> /run/raft/node.toml; fi
              exec raft-engine serve --exit-on-failure --log-format json --config /run/raft/node.toml
          env:
            - {name: RAFT_ENGINE_STAY_ON_DAMAGE, value: "1"}  # an image before 0.5.0 would refuse the flag
            - {name: RAFT_ENGINE_STAY_ON_FULL_DISK, value: "1"}
            - {name: RAFTCTL_STATE, value: /tmp/raftctl}  # for raftctl in this pod, whose root is read-only
          ports:
            - {name: management, containerPort: 9101}
            - {name: raft, containerPort: 9201}
          # Without a quorum no node is ready, and a restart does not help: /readyz is no liveness probe.
          startupProbe: {httpGet: {path: /livez, port: management, scheme: HTTPS}, failureThreshold: 120, periodSeconds: 5}
          livenessProbe: {httpGet: {path: /livez, port: management, scheme: HTTPS}, periodSeconds: 10, timeoutSeconds: 5}
          readinessProbe: {httpGet: {path: /readyz, port: management, scheme: HTTPS}, periodSeconds: 5}
          resources:
            requests: {cpu: 500m, memory: 256Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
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

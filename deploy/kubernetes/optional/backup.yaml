# Generated from deploy/helm/raft (a6ab3fc6f70f). docs/kubernetes.md says how to use your copy.
# The volume of the scheduled backups.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: raft-backups
  labels: {app: raft-backups}
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 10Gi}}
---
# A pod in which you list, copy and restore the backups. The pod raftctl must not depend on their volume.
apiVersion: apps/v1
kind: Deployment
metadata: {name: raft-backups, labels: {app: raft-backups}}
spec:
  replicas: 1
  strategy: {type: Recreate}  # only one machine can mount the volume
  selector: {matchLabels: {app: raft-backups}}
  template:
    metadata:
      labels:
        app: raft-backups
    spec:
      terminationGracePeriodSeconds: 1  # sleep ignores SIGTERM as process 1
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
      tolerations:
      - effect: NoExecute
        key: node.kubernetes.io/not-ready
        operator: Exists
        tolerationSeconds: 20
      - effect: NoExecute
        key: node.kubernetes.io/unreachable
        operator: Exists
        tolerationSeconds: 20
      containers:
        - name: raftctl
          image: raft-engine
          imagePullPolicy: IfNotPresent
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
          command: ["sleep", "infinity"]
          workingDir: /operator
          env:
            - {name: RAFTCTL_ENDPOINT, value: "https://raft-0.raft:9101,https://raft-1.raft:9101,https://raft-2.raft:9101"}
            - {name: RAFTCTL_CACERT, value: /etc/raftctl/ca.crt}
            - {name: RAFTCTL_TOKEN_FILE, value: /etc/raftctl/token}
            - {name: RAFTCTL_STATE, value: /operator/state}
            - {name: no_proxy, value: "*"}
            - {name: RAFTCTL_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: RAFTCTL_WORKLOAD, value: deploy/raft-backups}
          resources:
            requests:
              cpu: 10m
              memory: 64Mi
          volumeMounts:
            - {name: secret, mountPath: /etc/raftctl, readOnly: true}
            - {name: work, mountPath: /operator}
            - {name: tmp, mountPath: /tmp}
            - {name: backups, mountPath: /backups}
      volumes:
        - {name: secret, secret: {secretName: raftctl, defaultMode: 0440}}
        - {name: work, emptyDir: {}}
        - {name: tmp, emptyDir: {}}
        - {name: backups, persistentVolumeClaim: {claimName: raft-backups}}
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: raft-backup, labels: {app: raft-backup}}
spec:
  schedule: "0 3 * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      activeDeadlineSeconds: 21600  # a job that cannot start must not block all later ones
      template:
        metadata:
          labels:
            app: raft-backup
        spec:
          restartPolicy: Never
          affinity:
            podAffinity:  # the machine that has mounted the volume
              requiredDuringSchedulingIgnoredDuringExecution:
                - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: raft-backups}}}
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
          tolerations:
          - effect: NoExecute
            key: node.kubernetes.io/not-ready
            operator: Exists
            tolerationSeconds: 20
          - effect: NoExecute
            key: node.kubernetes.io/unreachable
            operator: Exists
            tolerationSeconds: 20
          containers:
            - name: raftctl
              image: raft-engine
              imagePullPolicy: IfNotPresent
              securityContext:
                allowPrivilegeEscalation: false
                capabilities:
                  drop:
                  - ALL
                readOnlyRootFilesystem: true
              command: ["raftctl", "backup", "save", "/backups/", "--keep", "7", "--keep-within", "14d"]
              workingDir: /operator
              env:
                - {name: RAFTCTL_ENDPOINT, value: "https://raft-0.raft:9101,https://raft-1.raft:9101,https://raft-2.raft:9101"}
                - {name: RAFTCTL_CACERT, value: /etc/raftctl/ca.crt}
                - {name: RAFTCTL_TOKEN_FILE, value: /etc/raftctl/token}
                - {name: RAFTCTL_STATE, value: /operator/state}
                - {name: no_proxy, value: "*"}
                - {name: RAFTCTL_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
                - {name: RAFTCTL_WORKLOAD, value: deploy/raft-backups}
              resources:
                requests:
                  cpu: 10m
                  memory: 64Mi
              volumeMounts:
                - {name: secret, mountPath: /etc/raftctl, readOnly: true}
                - {name: work, mountPath: /operator}
                - {name: tmp, mountPath: /tmp}
                - {name: backups, mountPath: /backups}
          volumes:
            - {name: secret, secret: {secretName: raftctl, defaultMode: 0440}}
            - {name: work, emptyDir: {}}
            - {name: tmp, emptyDir: {}}
            - {name: backups, persistentVolumeClaim: {claimName: raft-backups}}

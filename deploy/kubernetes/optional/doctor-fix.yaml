# Generated from deploy/helm/raft (4ebaa525250c). docs/kubernetes.md says how to use your copy.
# Lets the cluster heal itself: see docs/repairs.md. --confirm takes the name of the cluster.
apiVersion: batch/v1
kind: CronJob
metadata: {name: raft-doctor-fix, labels: {app: raft-doctor-fix}}
spec:
  schedule: "*/2 * * * *"
  concurrencyPolicy: Forbid
  startingDeadlineSeconds: 120
  successfulJobsHistoryLimit: 1
  failedJobsHistoryLimit: 3
  jobTemplate:
    spec:
      backoffLimit: 0  # the next job tries again
      template:
        metadata:
          labels:
            app: raft-doctor-fix
        spec:
          restartPolicy: Never
          terminationGracePeriodSeconds: 120  # SIGTERM undoes a run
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
              command: ["raftctl", "doctor", "--fix", "--yes", "--confirm", "orders"]
              workingDir: /operator
              env:
                - {name: RAFTCTL_ENDPOINT, value: "https://raft-0.raft:9101,https://raft-1.raft:9101,https://raft-2.raft:9101"}
                - {name: RAFTCTL_CACERT, value: /etc/raftctl/ca.crt}
                - {name: RAFTCTL_TOKEN_FILE, value: /etc/raftctl/token}
                - {name: RAFTCTL_STATE, value: /operator/state}
                - {name: no_proxy, value: "*"}
                - {name: RAFTCTL_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
                - {name: RAFTCTL_WORKLOAD, value: deploy/raftctl}
              resources:
                requests:
                  cpu: 10m
                  memory: 64Mi
              volumeMounts:
                - {name: secret, mountPath: /etc/raftctl, readOnly: true}
                - {name: work, mountPath: /operator}
                - {name: tmp, mountPath: /tmp}
          volumes:
            - {name: secret, secret: {secretName: raftctl, defaultMode: 0440}}
            - {name: work, emptyDir: {}}
            - {name: tmp, emptyDir: {}}

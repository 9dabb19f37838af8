# Lets the cluster of raft.yaml heal itself: see docs/rejoin.md. It uses the secret of raftctl.yaml.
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
        metadata: {labels: {app: raft-doctor-fix}}
        spec:
          restartPolicy: Never
          terminationGracePeriodSeconds: 120  # SIGTERM undoes a run
          automountServiceAccountToken: false
          enableServiceLinks: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 10001
            runAsGroup: 10001
            fsGroup: 10001
            seccompProfile: {type: RuntimeDefault}
          containers:
            - name: raftctl
              image: raft-engine  # as in raft.yaml
              imagePullPolicy: IfNotPresent
              command: [raftctl, doctor, --fix, --yes, --confirm, orders]  # the name of the cluster
              env:
                - {name: RAFTCTL_ENDPOINT, value: "https://raft-0.raft:9101,https://raft-1.raft:9101,https://raft-2.raft:9101"}
                - {name: RAFTCTL_CACERT, value: /etc/raftctl/ca.crt}
                - {name: RAFTCTL_TOKEN_FILE, value: /etc/raftctl/token}
                - {name: RAFTCTL_STATE, value: /tmp/state}
              resources:
                requests: {cpu: 10m, memory: 64Mi}
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: {drop: [ALL]}
              volumeMounts:
                - {name: secret, mountPath: /etc/raftctl, readOnly: true}
                - {name: tmp, mountPath: /tmp}
          volumes:
            - {name: secret, secret: {secretName: raftctl, defaultMode: 0440}}
            - {name: tmp, emptyDir: {}}

# Generated from deploy/helm/raft (9e94fe7fb87c). docs/kubernetes.md says how to use your copy.
# A pod in which raftctl reaches the nodes.
apiVersion: apps/v1
kind: Deployment
metadata: {name: raftctl, labels: {app: raftctl}}
spec:
  replicas: 1
  selector: {matchLabels: {app: raftctl}}
  template:
    metadata: {labels: {app: raftctl}}
    spec:
      terminationGracePeriodSeconds: 1  # sleep ignores SIGTERM as process 1
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch  # or each mount opens all files to the group again
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: raftctl
          image: raft-engine
          imagePullPolicy: IfNotPresent
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          command: ["sleep", "infinity"]
          workingDir: /operator
          env:
            - {name: RAFTCTL_ENDPOINT, value: "https://raft-0.raft:9101,https://raft-1.raft:9101,https://raft-2.raft:9101"}
            - {name: RAFTCTL_CACERT, value: /etc/raftctl/ca.crt}
            - {name: RAFTCTL_TOKEN_FILE, value: /etc/raftctl/token}
            - {name: RAFTCTL_STATE, value: /operator/state}
          resources:
            requests: {cpu: 10m, memory: 64Mi}
          volumeMounts:
            - {name: secret, mountPath: /etc/raftctl, readOnly: true}
            - {name: work, mountPath: /operator}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: secret, secret: {secretName: raftctl, defaultMode: 0440}}
        - {name: work, emptyDir: {}}
        - {name: tmp, emptyDir: {}}

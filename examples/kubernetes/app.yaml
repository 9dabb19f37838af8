# A pod with the CA certificate and the token of an application. See docs/kubernetes.md.
apiVersion: v1
kind: Pod
metadata: {name: app}
spec:
  securityContext: {runAsNonRoot: true, runAsUser: 1000, seccompProfile: {type: RuntimeDefault}}
  containers:
    - name: app
      image: curlimages/curl
      command: [sleep, infinity]
      securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
      env: [{name: TOKEN, valueFrom: {secretKeyRef: {name: raft-client, key: token}}}]
      volumeMounts: [{name: raft, mountPath: /raft}]
  volumes: [{name: raft, secret: {secretName: raft-client}}]

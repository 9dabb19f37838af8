# The application of the lab. writer.py makes its ConfigMap and its secret.
apiVersion: v1
kind: Pod
metadata: {name: writer, labels: {app: writer}}
spec:
  nodeName: n1  # its records end with the pod, so events drain or switch off the other workers
  restartPolicy: Never
  terminationGracePeriodSeconds: 1
  automountServiceAccountToken: false
  securityContext: {runAsNonRoot: true, runAsUser: 10001, fsGroup: 10001, seccompProfile: {type: RuntimeDefault}}
  containers:
    - name: writer
      image: raft-engine:new  # for its Python with httpx
      command: [python, /code/writer_pod.py, write]
      env:
        - {name: PYTHONPATH, value: /code}
        - {name: HOSTS, valueFrom: {secretKeyRef: {name: writer, key: hosts}}}
      securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
      volumeMounts:
        - {name: code, mountPath: /code}
        - {name: secret, mountPath: /secret}
        - {name: records, mountPath: /records}
  volumes:
    - {name: secret, secret: {secretName: writer}}
    - {name: records, emptyDir: {}}
    - name: code
      configMap:
        name: writer
        items:
          - {key: writer_pod.py, path: writer_pod.py}
          - {key: programs.py, path: tests/rehearsal/programs.py}
          - {key: store.py, path: tests/rehearsal/store.py}

{{- $name := print (include "raft.name" .) "ctl" -}}
# A pod in which raftctl reaches the nodes.
apiVersion: apps/v1
kind: Deployment
metadata: {name: {{ $name }}, labels: {app: {{ $name }}}}
spec:
  replicas: 1
  selector: {matchLabels: {app: {{ $name }}}}
  template:
    {{- include "raft.podMetadata" (dict "top" . "app" $name) | nindent 4 }}
    spec:
      terminationGracePeriodSeconds: 1  # sleep ignores SIGTERM as process 1
      {{- include "raft.raftctl" (dict "top" . "command" (list "sleep" "infinity") "scripts" true) | nindent 6 }}
{{- $account := print (include "raft.name" .) "-tokens" }}
---
# No pod runs with this account. An operator lends it to /scripts/tokens.py, which changes the tokens of the nodes.
apiVersion: v1
kind: ServiceAccount
metadata: {name: {{ $account }}}
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: {{ $account }}}
rules:
  - {apiGroups: [""], resources: [secrets], verbs: [get, patch], resourceNames: [{{ include "raft.nodeSecret" . }}]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: {{ $account }}}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $account }}}
subjects: [{kind: ServiceAccount, name: {{ $account }}}]

# docs/kubernetes.md explains how to install and operate the chart. Helm refuses unknown and wrong values.

# The image that you built from deploy/container/Dockerfile, with a tag for each version. It is required.
image: ""
imagePullPolicy: IfNotPresent
imagePullSecrets: []  # names of secrets

# The name that begins the names of all objects, which cannot be changed later. The default is the name of the release.
fullnameOverride: ""
# The name of the cluster, which cannot be changed later. The default is the name of the objects.
cluster: ""
# The number of pods, from 3 to 9. After the installation, raftctl adds and removes the members.
replicas: 3
# Whether the first installation forms an empty cluster. Set it to false to restore a backup instead.
init: true
# While this is true, no pod restarts by itself, and a pod gets new values only when you delete it.
paused: false

# The volume of each node. Kubernetes refuses to change these two values later.
storage:
  size: 10Gi
  className: ""
resources:
  requests: {cpu: 500m, memory: 256Mi}

# Sections and keys of node.toml, as in `raft: {election_timeout_max_ms: 1000}`.
# `state_machine: {class: Shared}` serves locks and queues instead of keys. Choose that at the first installation.
settings:
  kv:
    forward_writes: true

# With required, each node needs a machine of its own. The topology key can also name a zone.
# With preferred, nodes may share a machine, whose failure can then take the quorum away. That suits a trial.
antiAffinity: required
topologyKey: kubernetes.io/hostname

# These values apply to all pods, including those of the Jobs.
nodeSelector: {}
tolerations: []
priorityClassName: ""
podLabels: {}
podAnnotations: {}
# The ids of the user and the group are 10001 (fixed), or the platform sets them (assigned). With auto, only OpenShift does.
userIds: auto
# A key of these two replaces the chart's own, which meet the Pod Security level `restricted`.
podSecurityContext: {}
containerSecurityContext: {}
# These add to the labels and annotations of the Jobs' pods. A Job never ends if a service mesh keeps a sidecar running.
jobLabels: {}
jobAnnotations: {}
# What each pod gets that runs no node: raftctl, the backups and the Jobs.
toolResources:
  requests: {cpu: 10m, memory: 64Mi}

# Name both secrets to use your own certificates and tokens. Otherwise a Job creates the secrets once.
existingSecrets:
  nodes: ""    # ca.crt, tokens, and node-ID.crt and node-ID.key for each node
  raftctl: ""  # ca.crt, and the token of an admin in `token`
# The Job writes these into the certificates that it creates.
clusterDomain: cluster.local
extraNames: []  # further DNS names or addresses, such as those of a balancer

# Saves verified backups to a volume of their own.
backup:
  enabled: false
  schedule: "0 3 * * *"
  keep: 7          # this many backups always stay
  keepWithin: 14d  # and so do all that are younger than this
  storage:
    size: 10Gi
    className: ""

# Runs `raftctl doctor --fix`.
repair:
  enabled: false
  schedule: "*/2 * * * *"

# Objects for the Prometheus Operator.
monitoring:
  serviceMonitor: false
  rules: false  # the alerts cover every cluster, so enable them in only one release
  labels: {}    # the labels by which your Prometheus selects these objects
  secret: ""    # ca.crt, and a token with the role monitor in `token`; the default is the secret that the Job creates

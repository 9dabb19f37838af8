# docs/kubernetes.md explains how to install and operate the chart. Helm refuses unknown and wrong values.
# It does not check the keys inside values that pass to Kubernetes as they are, such as tolerations and security contexts.
#
# As a subchart, copy the chart to charts/raft, and add this to the dependencies of the parent:
#   - {name: raft, version: "*", condition: raft.enabled}
# Put `raft.` before each value that the guide or a message names. In helm commands and in `owner=helm,name=raft`, name the
# parent's release and chart. The chart accepts `global`, but reads nothing from it. Its checks run before Helm creates the
# parent's objects, so a priority class must exist already. If a pull secret does not, the installation is not checked.

# The image that you built from deploy/container/Dockerfile, with a tag for each version. It is required.
image: ""
imagePullPolicy: IfNotPresent
imagePullSecrets: []  # names of secrets

# The name that begins the names of all objects, which cannot be changed later. The default is the name of the release,
# which for a subchart is the parent's. In the guide's kubectl commands, this name takes the place of `raft`.
fullnameOverride: ""
# The name of the cluster, which cannot be changed later. The default is the name of the objects.
cluster: ""
# The number of pods, from 3 to 9. After the installation, raftctl adds and removes the members.
replicas: 3
# Whether the first installation forms an empty cluster. Set it to false to restore a backup instead.
init: true
# While this is true, no pod restarts by itself, and a pod gets new values only when you delete it.
paused: false

# The volume of each node. The guard refuses a later change, and prints the commands that make it.
storage:
  size: 10Gi
  className: ""
resources:
  requests: {cpu: 500m, memory: 256Mi}

# Sections and keys of node.toml, as in `raft: {election_timeout_max_ms: 1000}`. The chart refuses the keys that it sets
# itself, those that switch off elections, and raft.leader_priority, because all pods share their settings.
# `state_machine: {class: Shared}` serves locks and queues instead of keys, and another class needs another release.
# Your own class, such as shop:Shop, must be in the image's Python environment /opt/raft, because the Jobs import it too.
settings:
  kv:
    forward_writes: true

# With required, each node needs a machine of its own. The topology key can also name a zone, but the guard compares only
# machines, so check yourself that each node has a zone of its own.
# With preferred, nodes may share a machine, whose failure can then take the quorum away. That suits a trial.
antiAffinity: required
topologyKey: kubernetes.io/hostname
# As in `[{maxSkew: 1, topologyKey: topology.kubernetes.io/zone, whenUnsatisfiable: DoNotSchedule}]`.
# A constraint without a labelSelector counts the pods of the nodes.
topologySpreadConstraints: []

# These add to the pods of the nodes, in the form of Kubernetes' env, volumes and volumeMounts.
extraEnv: []
extraVolumes: []
extraVolumeMounts: []

# The Service for applications, NAME-client. Put the name of a balancer into extraNames.
# A node listens on IPv6 if its pod's first address is IPv6, so IPv6-only pods need no value.
service:
  type: ClusterIP  # or NodePort or LoadBalancer
  annotations: {}

# With the policy, only nodes reach the Raft port. raftctl and the Jobs always reach the management port.
networkPolicy:
  enabled: false
  # The other sources that reach the management port, such as applications and Prometheus. An empty list admits all.
  # An example is `[{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: shop}}}]`.
  clients: []

# The Services, the disruption budget and the policy know a node by the label app (app), or also by raft-engine/node-of (own),
# which only nodes have. With auto, they take that label if every pod has it when Helm runs, and the pods of 0.9.0 lack it.
# `helm template` and Argo CD cannot see the pods, so give them own for a new release, or once all pods have been replaced.
selectBy: auto

# These values apply to all pods, including those of the Jobs.
nodeSelector: {}
tolerations: []
priorityClassName: ""
podLabels: {}  # any label but app
podAnnotations: {}
# The ids of the user and the group are 10001 (fixed), or the platform sets them (assigned). With auto, only OpenShift does,
# unless the nodes already run as 10001. `helm template` and Argo CD cannot see the nodes, so give them fixed or assigned.
userIds: auto
# A key of these two replaces the chart's own, which meet the Pod Security level `restricted`.
podSecurityContext: {}
containerSecurityContext: {}
# These add to the labels and annotations of the Jobs' pods. Switch off a service mesh's sidecar here, or no Job ends.
jobLabels: {}
jobAnnotations: {}
# What each pod gets that runs no node: raftctl, the backups and the Jobs.
toolResources:
  requests: {cpu: 10m, memory: 64Mi}

# Name both secrets to use your own certificates and tokens. Otherwise a Job creates the secrets once.
# "Set up without Helm" in deploy/kubernetes/README.md has the commands that make them.
existingSecrets:
  nodes: ""    # ca.crt, tokens, and node-ID.crt and node-ID.key for each node
  raftctl: ""  # ca.crt, and the token of an admin in `token`
# The Job writes these into the certificates that it creates. If the certificates lack a name later, the guard refuses the
# upgrade, and prints the commands that add the name. A name that you remove here stays in the certificates.
clusterDomain: cluster.local
extraNames: []  # further DNS names or addresses, such as those of a balancer

# Saves verified backups to a volume of their own.
backup:
  enabled: null  # true starts the backups; an upgrade ends them only with false
  schedule: "0 3 * * *"
  keep: 7          # this many backups always stay
  keepWithin: 14d  # and so do all that are younger than this
  storage:
    size: 10Gi
    className: ""  # cannot be changed later

# A CronJob that runs `raftctl doctor --fix`.
repair:
  enabled: false
  schedule: "*/2 * * * *"

# Objects for the Prometheus Operator.
monitoring:
  serviceMonitor: false
  rules: false  # the alerts cover every cluster, so enable them in only one release
  labels: {}    # the labels by which your Prometheus selects these objects
  secret: ""    # ca.crt, and a token with the role monitor in `token`; the default is the secret that the Job creates

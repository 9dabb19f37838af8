# Three nodes on one machine, to try the container: docker compose -f deploy/container/compose.yaml up
# The nodes are reachable from this machine only. docs/cluster.md has the steps for several machines.
name: raft
x-node: &node
  image: raft-engine
  pull_policy: never  # n1 builds it; no registry has it
  restart: on-failure
  read_only: true
  tmpfs: [/tmp]  # for raft-engine inspect
  cap_drop: [ALL]
  security_opt: [no-new-privileges:true]
  environment:  # for raftctl in these containers
    RAFTCTL_ENDPOINT: n1:9101,n2:9101,n3:9101
    RAFTCTL_STATE: /tmp/raftctl
  stop_grace_period: 60s
  healthcheck:
    test: python -c "import urllib.request as r; r.urlopen('http://127.0.0.1:9101/livez', timeout=2)"
    interval: 10s
services:
  n1:
    <<: *node
    build: {context: ../.., dockerfile: deploy/container/Dockerfile}
    ports: ["127.0.0.1:9101:9101"]
    volumes: ["n1:/var/lib/raft"]
    configs: [{source: n1, target: /etc/raft/node.toml}]
  n2:
    <<: *node
    ports: ["127.0.0.1:9102:9101"]
    volumes: ["n2:/var/lib/raft"]
    configs: [{source: n2, target: /etc/raft/node.toml}]
  n3:
    <<: *node
    ports: ["127.0.0.1:9103:9101"]
    volumes: ["n3:/var/lib/raft"]
    configs: [{source: n3, target: /etc/raft/node.toml}]
volumes: {n1: {}, n2: {}, n3: {}}
# Files, as Compose cannot write `content:` into a read-only container.
configs:
  n1: {file: n1.toml}
  n2: {file: n2.toml}
  n3: {file: n3.toml}

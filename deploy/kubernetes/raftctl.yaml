# Generated from deploy/helm/raft (ae2224b4f715). docs/kubernetes.md says how to use your copy.
# No pod runs with this account. An operator lends it to /scripts/tokens.py, which changes the tokens of the nodes.
apiVersion: v1
kind: ServiceAccount
metadata: {name: raft-tokens}
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: raft-tokens}
rules:
  - {apiGroups: [""], resources: [secrets], verbs: [get, patch], resourceNames: [raft]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: raft-tokens}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: raft-tokens}
subjects: [{kind: ServiceAccount, name: raft-tokens}]
---
# A pod in which raftctl reaches the nodes.
apiVersion: apps/v1
kind: Deployment
metadata: {name: raftctl, labels: {app: raftctl}}
spec:
  replicas: 1
  selector: {matchLabels: {app: raftctl}}
  template:
    metadata:
      labels:
        app: raftctl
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
            - {name: RAFTCTL_WORKLOAD, value: deploy/raftctl}
            - {name: NODE_SECRET, value: "raft"}
          resources:
            requests:
              cpu: 10m
              memory: 64Mi
          volumeMounts:
            - {name: secret, mountPath: /etc/raftctl, readOnly: true}
            - {name: work, mountPath: /operator}
            - {name: tmp, mountPath: /tmp}
            - {name: scripts, mountPath: /scripts, readOnly: true}
            - {name: kubernetes, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
      volumes:
        - {name: secret, secret: {secretName: raftctl, defaultMode: 0440}}
        - {name: work, emptyDir: {}}
        - {name: tmp, emptyDir: {}}
        - {name: scripts, configMap: {name: raft-setup, optional: true}}
        - name: kubernetes
          projected:
            sources:
              - configMap: {name: kube-root-ca.crt, optional: true}
              - downwardAPI: {items: [{path: namespace, fieldRef: {fieldPath: metadata.namespace}}]}
---
apiVersion: v1
kind: ServiceAccount
metadata: {"annotations":{},"labels":{"app":"raft-setup"},"name":"raft-setup"}
---
apiVersion: v1
kind: ConfigMap
metadata: {"annotations":{},"labels":{"app":"raft-setup"},"name":"raft-setup"}
data:
  release.py: |
    """What the scripts of the chart share: the values of their release, its objects in Kubernetes, and raftctl."""
  
    from __future__ import annotations
  
    import base64
    import json
    import os
    import ssl
    import subprocess
    import tomllib
    from dataclasses import dataclass
    from http import HTTPStatus
    from pathlib import Path
    from typing import Any, Final
  
    import httpx
  
    ACCOUNT: Final = Path("/var/run/secrets/kubernetes.io/serviceaccount")
    NODES_MAX: Final = 9
    """The largest value of `replicas`."""
  
  
    @dataclass(frozen=True)
    class Release:
        """The values that the template passes in the variable RELEASE.
  
        `name` begins the names of all objects, and `settings` is the end of node.toml. Only the guard gets the fields that
        have defaults. `pod_template` is the hash of the nodes' pod template, and `keeps_apart` says whether that template forbids
        sharing a machine. With `selects_own_label`, the Services reach only pods that have the chart's own label.
        """
  
        name: str
        helm_release: str
        cluster: str
        replicas: int
        init: bool
        paused: bool
        settings: str
        makes_secrets: bool
        node_secret: str
        admin_secret: str
        cluster_domain: str
        extra_names: list[str]
        pod_template: str = ""
        keeps_apart: bool = False
        selects_own_label: bool = False
        storage_size: str = ""
        storage_class: str = ""
  
        @property
        def marker(self) -> str:
            """The ConfigMap that records that the cluster was formed. Helm does not own it, so it outlives the release."""
            return f"{self.name}-formed"
  
        @property
        def served_class(self) -> str:
            """The class that the nodes serve, or "" for the key-value store."""
            return str(tomllib.loads(self.settings).get("state_machine", {}).get("class", ""))
  
        def pod(self, node_id: int) -> str:
            return f"{self.name}-{node_id - 1}"
  
        def claim(self, node_id: int) -> str:
            return f"data-{self.pod(node_id)}"
  
        def host(self, node_id: int) -> str:
            return f"{self.pod(node_id)}.{self.name}"
  
        def names(self, node_id: int, namespace: str) -> list[str]:
            """Return the names that the certificate of a node must have. Of your own certificates, only `extra_names` are asked."""
            endings = ("", f".{namespace}", f".{namespace}.svc", f".{namespace}.svc.{self.cluster_domain}")
            hosts = (self.host(node_id), f"{self.name}-client") if self.makes_secrets else ()
            return [*(host + ending for host in hosts for ending in endings), *self.extra_names]
  
  
    def id_of_class(name: str) -> str:
        """Return the name that a class of this image has in backups. A renamed class keeps it."""
        from raft_engine.service.served_class import state_kind_named
  
        return state_kind_named(name).name
  
  
    def this_release() -> Release:
        return Release(**json.loads(os.environ["RELEASE"]))
  
  
    class Kubernetes:
        """The objects of the pod's namespace. Any unexpected reply raises an exception, which fails the script.
  
        Without a `token`, requests have that of the pod's account.
        """
  
        def __init__(self, token: str = "") -> None:
            self._token = token
            self.namespace = (ACCOUNT / "namespace").read_text().strip()
            host, port = os.environ["KUBERNETES_SERVICE_HOST"], int(os.environ["KUBERNETES_SERVICE_PORT"])
            trust = ssl.create_default_context(cafile=ACCOUNT / "ca.crt")
            trust.verify_flags &= ~ssl.VERIFY_X509_STRICT  # the CAs of older clusters lack extensions that this flag requires
            url = httpx.URL(scheme="https", host=host, port=port)
            self._client = httpx.Client(base_url=url, verify=trust, timeout=30, trust_env=False)  # a platform may set a proxy
  
        def get(self, kind: str, name: str) -> dict[str, Any] | None:
            """Return an object, or None if it does not exist."""
            reply = self._request("GET", kind, f"/{name}")
            return None if reply.status_code == HTTPStatus.NOT_FOUND else dict(reply.raise_for_status().json())
  
        def create(self, kind: str, name: str, app: str, data: dict[str, str]) -> None:
            """Create a secret or a ConfigMap, unless it exists."""
            reply = self._request("POST", kind, "", {"metadata": {"name": name, "labels": {"app": app}}, "data": data})
            if reply.status_code != HTTPStatus.CONFLICT:
                reply.raise_for_status()
                print(f"created {kind}/{name}")
  
        def change_secret(self, secret: dict[str, Any], data: dict[str, str]) -> bool:
            """Change some keys of a secret. Return False, and change nothing, if it has changed since it was read."""
            patch = {"metadata": {"resourceVersion": secret["metadata"]["resourceVersion"]}, "data": data}
            reply = self._request("PATCH", "secrets", f"/{secret['metadata']['name']}", patch)
            return reply.status_code != HTTPStatus.CONFLICT and reply.raise_for_status().is_success
  
        def _request(self, method: str, kind: str, rest: str, body: object = None) -> httpx.Response:
            token = self._token or (ACCOUNT / "token").read_text().strip()  # the kubelet replaces it every hour
            group = "apis/apps/v1" if kind == "statefulsets" else "api/v1"
            path = f"/{group}/namespaces/{self.namespace}/{kind}{rest}"
            form = "application/merge-patch+json" if method == "PATCH" else "application/json"
            return self._client.request(
                method, path, json=body, headers={"Authorization": f"Bearer {token}", "Content-Type": form}
            )
  
  
    def kubectl(words: str) -> str:
        """Return a command for the operator, whose current namespace may have a release of the same name."""
        return f"kubectl -n {os.environ['RAFTCTL_NAMESPACE']} {words}"
  
  
    def raftctl(words: str) -> str:
        """Return the command with which the operator runs raftctl in its pod."""
        return kubectl(f"exec -it {os.environ['RAFTCTL_WORKLOAD']} -- raftctl {words}")
  
  
    def why_secrets_are_needed(release: Release, kubernetes: Kubernetes) -> str:
        """Name the missing secrets without which pods cannot start, or return "" if there are none."""
        missing = [name for name in (release.node_secret, release.admin_secret) if kubernetes.get("secrets", name) is None]
        if not missing:
            return ""
        subject = f"The secret {missing[0]} is" if len(missing) == 1 else f"The secrets {' and '.join(missing)} are"
        if not release.makes_secrets:
            return f"{subject} missing, so pods cannot start. Create what the value existingSecrets names."
        return (
            f"{subject} missing, so pods cannot start. Restore your copy, or name your own secrets in existingSecrets. "
            'For a new CA and new tokens, follow "Replace lost secrets" in docs/kubernetes.md, which keeps the data.'
        )
  
  
    def log_in(secret: dict[str, Any]) -> None:
        """Give raftctl the CA certificate and the token of a secret."""
        for key, variable in (("ca.crt", "RAFTCTL_CACERT"), ("token", "RAFTCTL_TOKEN_FILE")):
            file = Path(key).absolute()
            file.touch(0o600)
            file.write_bytes(base64.b64decode(secret["data"][key]))
            os.environ[variable] = str(file)
  
  
    def exit_code_of(*command: str) -> int:
        """Run a command, whose output goes to the Job's log."""
        return subprocess.run(command, check=False).returncode
  
  
    def error_of(*arguments: str) -> str:
        """Run raftctl quietly, and return its error, or "" if it has succeeded."""
        done = subprocess.run(["raftctl", "--quiet", *arguments], capture_output=True, text=True, check=False)
        if done.returncode == 0:
            return ""
        return done.stderr.strip().removeprefix("error: ") or f"raftctl exited with {done.returncode}"
  
  
    def failed_checks() -> set[str]:
        """Return the names of the checks of `raftctl health` that fail."""
        done = subprocess.run(["raftctl", "health", "-o", "json"], capture_output=True, check=False)
        checks = json.loads(done.stdout)["data"]["checks"] if done.stdout else []
        return {check["name"] for check in checks if check["condition"] != "ok"}
  
  
    def nodes() -> list[dict[str, Any]]:
        """Return the nodes as `raftctl nodes` reports them. The list is empty if raftctl reaches none."""
        done = subprocess.run(["raftctl", "nodes", "-o", "json"], capture_output=True, check=False)
        return list(json.loads(done.stdout)["data"]["nodes"]) if done.stdout else []
  setup.py: |
    """Creates the secrets of a release and forms its cluster, once in the life of that cluster.
  
    The script may be killed at any step, and may run again or twice at a time. It only creates objects, and Kubernetes lets
    only the first creation of a name succeed. Once the marker exists, the script creates nothing.
    """
  
    from __future__ import annotations
  
    import base64
    import subprocess
    import sys
    import tempfile
    import time
    from datetime import UTC, datetime, timedelta
    from pathlib import Path
    from typing import Any, Final
  
    from release import (
        NODES_MAX,
        Kubernetes,
        Release,
        error_of,
        id_of_class,
        log_in,
        nodes,
        raftctl,
        this_release,
        why_secrets_are_needed,
    )
  
    COPY_WITHIN: Final = timedelta(minutes=10)
    """For this long, the tokens in the CA's secret are taken for those of an interrupted run. Later, some may be revoked."""
    RETRY_S: Final = 5
  
  
    def set_up(release: Release, kubernetes: Kubernetes) -> None:
        if kubernetes.get("configmaps", release.marker):
            if why := why_secrets_are_needed(release, kubernetes):
                if release.makes_secrets:
                    sys.exit(f"error: {why}")
                print(why)  # another program may be about to create them
            print(f"Nothing to do: the ConfigMap {release.marker} records that the cluster was formed.")
            print(f"If all volumes are lost, restore a backup. For an empty cluster, run: {raftctl('init')}")
            return
        if release.makes_secrets:
            create_secrets(release, kubernetes)
        if release.init:
            form(release, kubernetes)
        record = {"cluster": release.cluster}
        if release.served_class:
            record |= {"class": release.served_class, "class-id": id_of_class(release.served_class)}
        kubernetes.create("configmaps", release.marker, release.name, record)
  
  
    def create_secrets(release: Release, kubernetes: Kubernetes) -> None:
        """Store all credentials in the CA's secret, and copy the others from there. So all secrets belong to one CA."""
        name = release.name
        earlier = kubernetes.get("secrets", f"{name}-ca")
        if earlier and kubernetes.get("secrets", name) is None and may_be_outdated(release, kubernetes, earlier):
            sys.exit(
                f"error: the secret {name} is missing, and the tokens in {name}-ca may have been revoked; "
                'follow "Replace lost secrets" in docs/kubernetes.md'
            )
        if earlier is None:
            taken = [one for one in (name, release.admin_secret) if kubernetes.get("secrets", one)]
            if taken:
                sys.exit(f"error: the secret {taken[0]} exists already; name your secrets in the value existingSecrets")
            kubernetes.create("secrets", f"{name}-ca", name, new_credentials(release, kubernetes.namespace))
        stored = kubernetes.get("secrets", f"{name}-ca")
        assert stored is not None
        files = stored["data"]
        of_nodes = {key: data for key, data in files.items() if key in {"ca.crt", "tokens"} or key.startswith("node-")}
        kubernetes.create("secrets", name, name, of_nodes)
        for secret, owner in ((release.admin_secret, "raftctl"), (f"{name}-client", "app"), (f"{name}-monitor", "prometheus")):
            kubernetes.create("secrets", secret, name, {"ca.crt": files["ca.crt"], "token": files[f"{owner}.token"]})
  
  
    def may_be_outdated(release: Release, kubernetes: Kubernetes, authority: dict[str, Any]) -> bool:
        """Whether the nodes' secret may have existed before. The admin's secret is created after it."""
        age = datetime.now(UTC) - datetime.fromisoformat(authority["metadata"]["creationTimestamp"])
        return age > COPY_WITHIN or kubernetes.get("secrets", release.admin_secret) is not None
  
  
    def new_credentials(release: Release, namespace: str) -> dict[str, str]:
        """Return the files of a new CA, with its certificates and tokens, in base64.
  
        Each possible node gets a certificate now, so that growing changes no secret.
        """
        commands = [
            ["cert", "ca", "--domain", release.cluster],
            ["cert", "node", *(f"{node}={','.join(release.names(node, namespace))}" for node in range(1, NODES_MAX + 1))],
            ["token", "create", "admin", "raftctl"],
            ["token", "create", "write", "app"],
            ["token", "create", "monitor", "prometheus"],
        ]
        with tempfile.TemporaryDirectory() as directory:
            for command in commands:
                subprocess.run(["raftctl", "--quiet", *command], cwd=directory, stdout=subprocess.DEVNULL, check=True)
            files = [*Path(directory).glob("certs/[!.]*"), *Path(directory).glob("*.token")]
            return {file.name: base64.b64encode(file.read_bytes()).decode() for file in files}
  
  
    def form(release: Release, kubernetes: Kubernetes) -> None:
        """Run `raftctl init` until a cluster exists. It forms one only if every node answers and is empty."""
        print("Waiting for the nodes. The name of a new pod can take a minute to resolve.")
        reported = ""
        while kubernetes.get("configmaps", release.marker) is None:
            obstacle = try_to_form(release, kubernetes)
            if not obstacle:
                print(f"The cluster {release.cluster} is formed.")
                return
            if obstacle != reported:
                print(f"not yet: {obstacle}")
                reported = obstacle
            time.sleep(RETRY_S)
  
  
    def try_to_form(release: Release, kubernetes: Kubernetes) -> str:
        """Return why there is no cluster yet, or "" if there is one."""
        secret = kubernetes.get("secrets", release.admin_secret)
        if secret is None:
            return f"the secret {release.admin_secret} does not exist"
        log_in(secret)
        exists = any((node["status"] or {}).get("bootstrap_state") == "started" for node in nodes())
        members = [f"--member=https://{release.host(node)}:9101" for node in range(1, release.replicas + 1)]
        error = error_of("init", "--yes", *members)  # init also completes an interrupted init
        return "" if exists else error
  
  
    if __name__ == "__main__":
        set_up(this_release(), Kubernetes())
  tokens.py: |
    """Runs `raftctl token` on the secret of the nodes. It runs in the raftctl pod, so no key leaves Kubernetes.
  
        kubectl -n NAMESPACE create token raft-tokens |
            kubectl -n NAMESPACE exec -i deploy/raftctl -- python /scripts/tokens.py create write shop
  
    Standard input is the token of the account that may change the secret. A new token is printed as the manifest of a secret,
    and only after the nodes' secret has its hash. So a killed script leaves at most the hash of a token that is lost.
    """
  
    from __future__ import annotations
  
    import base64
    import json
    import os
    import re
    import subprocess
    import sys
    import tempfile
    from pathlib import Path
  
    from release import Kubernetes
  
  
    def run(kubernetes: Kubernetes, name: str, arguments: list[str]) -> str:
        """Change the secret `name`, and return the text for standard output. Start again if another program changed it first."""
        while True:
            secret = kubernetes.get("secrets", name)
            if secret is None:
                sys.exit(f'error: the secret {name} is missing; follow "Replace lost secrets" in docs/kubernetes.md')
            tokens, output = _run_on_copy(secret["data"], name, arguments)
            if tokens == secret["data"]["tokens"]:
                return output
            if kubernetes.change_secret(secret, {"tokens": tokens}):
                print(f"The secret {name} has changed. The nodes typically load it within two minutes.", file=sys.stderr)
                return output
  
  
    def _run_on_copy(data: dict[str, str], name: str, arguments: list[str]) -> tuple[str, str]:
        """Return the new tokens file in base64, and the text for standard output."""
        with tempfile.TemporaryDirectory() as directory:
            folder = Path(directory, "certs")
            folder.mkdir(0o700)
            for key in ("ca.crt", "tokens"):
                (folder / key).write_bytes(base64.b64decode(data[key]))
            command = ["raftctl", "--quiet", "token", *arguments]
            done = subprocess.run(command, cwd=directory, stdout=subprocess.PIPE, text=True, check=False)
            if done.returncode:
                sys.exit(done.returncode)
            created = next(Path(directory).glob("*.token"), None)
            output = _manifest(name, created, data["ca.crt"]) if created else done.stdout
            return base64.b64encode((folder / "tokens").read_bytes()).decode(), output
  
  
    def _manifest(name: str, token: Path, authority: str) -> str:
        owner = re.sub(r"[^a-z0-9]+", "-", token.stem.lower()).strip("-")
        data = {"ca.crt": authority, "token": base64.b64encode(token.read_bytes().strip()).decode()}
        return (
            json.dumps({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": f"{name}-token-{owner}"}, "data": data})
            + "\n"
        )
  
  
    if __name__ == "__main__":
        account = "" if sys.stdin.isatty() else sys.stdin.read().strip()
        if not account:
            sys.exit('error: standard input has no token of Kubernetes; see "Give an application a token" in docs/kubernetes.md')
        sys.stdout.write(run(Kubernetes(account), os.environ["NODE_SECRET"], sys.argv[1:]))
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {"annotations":{},"labels":{"app":"raft-setup"},"name":"raft-setup"}
rules:
  - {apiGroups: [""], resources: [configmaps], verbs: [get], resourceNames: [raft-formed]}
  - {apiGroups: [""], resources: [secrets], verbs: [get], resourceNames: [raft, raftctl]}
  - {apiGroups: [""], resources: [configmaps], verbs: [create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {"annotations":{},"labels":{"app":"raft-setup"},"name":"raft-setup"}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: raft-setup}
subjects: [{kind: ServiceAccount, name: raft-setup}]
---
apiVersion: batch/v1
kind: Job
metadata:
  labels: {app: raft-setup}
  name: raft-setup-16e18ac8
spec:
  ttlSecondsAfterFinished: 0
  template:
    metadata:
      labels:
        app: raft-setup
    spec:
      restartPolicy: Never
      terminationGracePeriodSeconds: 1  # the script may be killed at any step
      serviceAccountName: raft-setup
      enableServiceLinks: false
      securityContext:
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: setup
          image: raft-engine
          imagePullPolicy: IfNotPresent
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
          command: [python, -u, /scripts/setup.py]
          workingDir: /tmp
          env:
            - {name: RELEASE, value: "{\"admin_secret\":\"raftctl\",\"cluster\":\"orders\",\"cluster_domain\":\"cluster.local\",\"extra_names\":[],\"helm_release\":\"raft\",\"init\":true,\"makes_secrets\":false,\"name\":\"raft\",\"node_secret\":\"raft\",\"paused\":false,\"replicas\":3,\"settings\":\"\\n[kv]\\nforward_writes = true\"}"}
            - {name: RAFTCTL_ENDPOINT, value: "https://raft-0.raft:9101,https://raft-1.raft:9101,https://raft-2.raft:9101"}
            - {name: RAFTCTL_STATE, value: /tmp/state}
            - {name: no_proxy, value: "*"}
            - {name: RAFTCTL_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: RAFTCTL_WORKLOAD, value: deploy/raftctl}
          resources:
            requests:
              cpu: 10m
              memory: 64Mi
          volumeMounts:
            - {name: scripts, mountPath: /scripts, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: scripts, configMap: {name: raft-setup}}
        - {name: tmp, emptyDir: {medium: Memory}}  # keys never reach the machine's disk

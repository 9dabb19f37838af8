# shellcheck shell=sh
# Runs on a worker after units.sh, and starts containerd, the kubelet and kube-proxy. $1 is the host's number.
# Their data is on the volume /var/lib/raft, because an overlay cannot be laid over the host's own overlay.
mkdir -p /etc/cni/net.d
cd /etc/kubernetes || exit

cat >/etc/cni/net.d/pods.conflist <<END
{"cniVersion": "0.4.0", "name": "pods", "plugins": [{"type": "ptp", "ipam":
 {"type": "host-local", "subnet": "10.244.$1.0/24", "routes": [{"dst": "0.0.0.0/0"}]}}]}
END

# The hosts have no cgroup controllers, and may not lower a process's score for the OOM killer.
cat >containerd.toml <<END
version = 2
root = "/var/lib/raft/containerd"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "docker.io/library/pause:latest"
disable_cgroup = true
disable_apparmor = true
restrict_oom_score_adj = true
cni.bin_dir = "/usr/lib/cni"
END
cat >kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
clusterDNS: [10.0.0.100]
clusterDomain: cluster.local
syncFrequency: 20s  # how soon a pod sees a changed secret
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
featureGates: {KubeletInUserNamespace: true}
cgroupsPerQOS: false
enforceNodeAllocatable: []
failSwapOn: false
localStorageCapacityIsolation: false
makeIPTablesUtilChains: false
evictionHard: {nodefs.available: "0%"}
imageGCHighThresholdPercent: 100  # no registry could bring an image back
END

# The kubelet insists on the kernel's log and on three of its settings. The kernel is shared, so it is shown plain files.
cat >before-kubelet <<'END'
ln -sf null /dev/kmsg
show() {
    echo "$2" >"/run/${1#*/}"
    mountpoint -q "/proc/sys/$1" || mount -o bind,ro "/run/${1#*/}" "/proc/sys/$1"
}
show vm/overcommit_memory 1
show kernel/panic 10
show kernel/panic_on_oops 1
END

service containerd "containerd --config $PWD/containerd.toml" Type=notify Delegate=yes KillMode=process
service kubelet "kubelet --config=$PWD/kubelet.yaml --kubeconfig=$PWD/config --node-ip=10.0.0.$1 \
    --root-dir=/var/lib/raft/kubelet --housekeeping-interval=50s" "ExecStartPre=sh -e $PWD/before-kubelet"
# With zeros, kube-proxy leaves the kernel's settings alone.
service proxy "kube-proxy --kubeconfig=$PWD/config --proxy-mode=nftables --cluster-cidr=10.244.0.0/16 --oom-score-adj=0 \
    --conntrack-max-per-core=0 --conntrack-tcp-timeout-established=0 --conntrack-tcp-timeout-close-wait=0"

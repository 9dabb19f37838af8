# shellcheck shell=sh
# Runs on the host desk after units.sh, and starts the control plane and CoreDNS.
mkdir -p /etc/kubernetes
cd /etc/kubernetes || exit

# One certificate serves as the CA and for the API server, and one token for the operator and all components.
openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=kubernetes -keyout key -out crt \
    -addext subjectAltName=IP:10.0.0.100,IP:10.96.0.1,DNS:kubernetes.default.svc,DNS:kubernetes.default.svc.cluster.local
token=$(openssl rand -hex 16)
echo "$token,admin,1,system:masters" >tokens
export KUBECONFIG=/etc/kubernetes/config
kubectl config set-cluster lab --server=https://10.0.0.100:6443 --certificate-authority=crt --embed-certs
kubectl config set-credentials admin --token="$token"
kubectl config set-context lab --cluster=lab --user=admin --namespace="$1"
kubectl config use-context lab
install -d -o op ~op/.kube
install -o op -m 600 config ~op/.kube/config
sed "s/namespace: $1/namespace: default/" config | install -o op -m 600 /dev/stdin ~op/.kube/first

cat >admission.yaml <<END
apiVersion: apiserver.config.k8s.io/v1
kind: AdmissionConfiguration
plugins:
  - name: PodSecurity
    configuration:
      apiVersion: pod-security.admission.config.k8s.io/v1
      kind: PodSecurityConfiguration
      defaults: {enforce: restricted, warn: restricted}
END

# As with kubeadm, answers are cached for 30 seconds. The second zone stands for the resolver of the outside world.
cat >Corefile <<END
cluster.local {
    bind 10.0.0.100
    kubernetes {
        kubeconfig $KUBECONFIG lab
        ttl 30
    }
    cache 30
}
. {
    bind 10.0.0.100
    template ANY ANY {
        rcode NXDOMAIN
    }
}
END

service etcd "etcd --data-dir /run/etcd"
service apiserver "kube-apiserver --etcd-servers=http://127.0.0.1:2379 --advertise-address=10.0.0.100 \
    --tls-cert-file=crt --tls-private-key-file=key --token-auth-file=tokens --authorization-mode=RBAC \
    --service-account-key-file=key --service-account-signing-key-file=key --service-account-issuer=https://kubernetes.default.svc \
    --service-cluster-ip-range=10.96.0.0/16 --kubelet-preferred-address-types=InternalIP \
    --feature-gates=MutatingAdmissionPolicy=true --runtime-config=admissionregistration.k8s.io/v1beta1=true \
    --admission-control-config-file=admission.yaml --enable-priority-and-fairness=false" "WorkingDirectory=$PWD"
until kubectl get --raw /readyz >/dev/null 2>&1; do sleep 2; done
alone="--kubeconfig=$KUBECONFIG --leader-elect=false --secure-port=0"
service controllers "kube-controller-manager $alone --root-ca-file=$PWD/crt"
service scheduler "kube-scheduler $alone"
service dns "coredns -conf $PWD/Corefile"

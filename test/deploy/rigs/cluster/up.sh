#!/usr/bin/env bash
# Starts a single-node Kubernetes cluster with kube-proxy, CoreDNS and local volumes, and runs a command.
#
#   test/deploy/rigs/sandbox.sh test/deploy/rigs/cluster/up.sh IMAGES COMMAND...
#
# IMAGES is a directory of image archives, which must include localhost/pause:1. The Kubernetes
# programs must be on PATH. The cluster disappears with the sandbox.
set -euo pipefail
state=${SANDBOX:?run this script through test/deploy/rigs/sandbox.sh}/cluster
images=$(realpath "$1")
shift
mkdir -p "$state"/{cni,volumes}
pushd "$state" >/dev/null

start() { "$@" >"$1.log" 2>&1 & }
await() { # await WHAT COMMAND...
	local deadline=$((SECONDS + 180))
	until "${@:2}" >await.log 2>&1; do
		[ $SECONDS -lt $deadline ] || { echo "cluster: timed out waiting for $1" >&2; tail -n 15 ./*.log >&2; exit 1; }
		sleep 0.5
	done
}

export KUBECONFIG=$state/kubeconfig KUBECACHEDIR=$state/cache CONTAINERD_ADDRESS=$state/containerd.sock
openssl genrsa -out service-accounts.key 2048 2>/dev/null
echo 'admin,admin,admin,system:masters' >tokens.csv
cat >kubeconfig <<END
apiVersion: v1
kind: Config
clusters: [{name: test, cluster: {server: "https://127.0.0.1:6443", insecure-skip-tls-verify: true}}]
users: [{name: admin, user: {token: admin}}]
contexts: [{name: test, context: {cluster: test, user: admin}}]
current-context: test
END
chmod 600 kubeconfig
cat >containerd.toml <<END
version = 2
root = "$state/containerd"
[grpc]
  address = "$CONTAINERD_ADDRESS"
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "localhost/pause:1"
  restrict_oom_score_adj = true
  cni = {bin_dir = "/usr/lib/cni", conf_dir = "$state/cni"}
END
cat >cni/bridge.conflist <<END
{"cniVersion": "0.4.0", "name": "pods", "plugins": [{"type": "bridge", "bridge": "cni0", "isDefaultGateway": true, "hairpinMode": true,
  "ipam": {"type": "host-local", "subnet": "10.244.0.0/24"}}]}
END
cat >kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
containerRuntimeEndpoint: unix://$CONTAINERD_ADDRESS
volumePluginDir: $state/plugins
clusterDNS: [10.244.0.1]
clusterDomain: cluster.local
resolvConf: ""
syncFrequency: 15s
failSwapOn: false
cgroupsPerQOS: false
enforceNodeAllocatable: []
localStorageCapacityIsolation: false
evictionHard: {memory.available: 10Mi}
imageGCHighThresholdPercent: 100
END
# The kubelet rejects cgroup v1 by default since Kubernetes 1.35. Older versions ignore the field.
echo 'failCgroupV1: false' >>kubelet.yaml
cat >Corefile <<END
.:53 {
	bind 10.244.0.1
	kubernetes cluster.local {
		kubeconfig $KUBECONFIG test
	}
}
END

# Create the pods' bridge now, because CoreDNS listens on its address. Traffic between pods must pass
# through kube-proxy's rules.
ip link add cni0 address 02:00:00:00:00:01 type bridge
ip address add 10.244.0.1/24 dev cni0
ip link set cni0 up
echo 1 >/proc/sys/net/ipv4/ip_forward
# A connection to a Service for which kube-proxy has no rule yet would take the default route, which leads
# nowhere, and fail with "no route to host" seconds later. Refuse it instead.
iptables -A OUTPUT -d 10.200.0.0/24 -p tcp -j REJECT --reject-with tcp-reset

start containerd --config containerd.toml
start etcd --data-dir etcd --unsafe-no-fsync --log-level warn
start kube-apiserver --etcd-servers http://127.0.0.1:2379 --cert-dir certificates --token-auth-file tokens.csv \
	--service-account-key-file service-accounts.key --service-account-signing-key-file service-accounts.key \
	--service-account-issuer https://cluster.local --authorization-mode RBAC --service-cluster-ip-range 10.200.0.0/24 \
	--kubelet-preferred-address-types Hostname
await containerd ctr version
for image in "$images"/*.tar; do ctr --namespace k8s.io images import "$image" >/dev/null; done
await 'the API server' kubectl get --raw /readyz

start kube-controller-manager --kubeconfig kubeconfig --leader-elect=false --secure-port 0 --flex-volume-plugin-dir plugins \
	--service-account-private-key-file service-accounts.key
start kube-scheduler --kubeconfig kubeconfig --leader-elect=false --secure-port 0
start kubelet --config kubelet.yaml --kubeconfig kubeconfig --hostname-override localhost --node-ip 192.0.2.1 --root-dir "$state/kubelet"
start coredns -conf Corefile
await 'the node' kubectl wait --for=condition=Ready node/localhost
start kube-proxy --kubeconfig kubeconfig --hostname-override localhost --masquerade-all --conntrack-max-per-core 0 --oom-score-adj 0

# There is no provisioner, so create volumes in advance. Each is used by at most one claim.
# The tests lose pods but never the node, so the volumes can be in memory, where a busy disk can't stall them.
mount -t tmpfs -o size=1g tmpfs volumes
for i in $(seq 20); do
	mkdir "volumes/$i"
	cat <<-END
		---
		apiVersion: v1
		kind: PersistentVolume
		metadata: {name: volume-$i}
		spec:
		  accessModes: [ReadWriteOnce]
		  capacity: {storage: 10Gi}
		  local: {path: $state/volumes/$i}
		  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/os, operator: Exists}]}]}}
	END
done | kubectl create --filename - >/dev/null

popd >/dev/null
"$@"

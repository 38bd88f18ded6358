#!/usr/bin/env bash
# Tests the chart and the manifests under load on a temporary Kubernetes cluster, which runs in a
# sandbox. The scenarios are in test/deploy/kube. Needs Linux, root, micromamba and some Debian
# packages (see scripts/services.sh; set INSTALL_PACKAGES=true outside CI).
# Arguments are passed to the test binary, with the prefix of its flags, as in -test.run Adoption.
#
#   KUBE_VERSION   Kubernetes version to install from conda-forge (default 1.32.3, which predates
#                  named sidecar ports in Services)
#   HELM_VERSION   Helm version to install from conda-forge (default 4.2.0)
set -euo pipefail
cd "$(dirname "$0")/../../.."

cannot() { echo "kube: cannot run: $*" >&2; exit 1; }
[ "$(uname)" = Linux ] && [ "$(id -u)" = 0 ] || cannot 'Linux and root are required to create containers'
[ -n "${SERVICES_READY:-}" ] || SERVICES_READY=1 exec scripts/services.sh kube "$0" "$@"
[ -d /usr/lib/cni ] || cannot 'the CNI plugins must be installed in /usr/lib/cni'

kube=${KUBE_VERSION:-1.32.3} helm=${HELM_VERSION:-4.2.0}
programs=$PWD/.cache/kubernetes-$kube-helm-$helm
if [ ! -x "$programs/bin/kubelet" ]; then
	command -v micromamba >/dev/null || cannot 'micromamba is required to install Kubernetes from conda-forge'
	micromamba create --quiet --yes --prefix "$programs" --override-channels --channel conda-forge \
		"kubernetes-server=$kube" "kubernetes-client=$kube" "kubernetes-helm=$helm" etcd=3.4.16 coredns=1.8.4
fi

work=$(mktemp -d /tmp/idemproxy-kube.XXXXXX)
trap 'rm -rf "$work"' EXIT
mkdir "$work"/{images,crds,shop,redis}

# The images get the names that the shipped manifests use. The proxy's image is the equivalent of the
# Dockerfile's last stage, and Redis's holds this machine's Redis with its libraries.
make --no-print-directory build
cp -R deploy/image "$work/idemproxy"
cp bin/idemproxy "$work/idemproxy/"
test/deploy/rigs/cluster/image.sh "$work/images/idemproxy.tar" "$(sed -n 's/^ *image: //p' deploy/kubernetes/example/sidecar-patch.yaml)" "$work/idemproxy" \
	'{"User": "65532:65532", "Env": ["IDEMPROXY_CONFIG=/etc/idemproxy/idemproxy.yaml"], "Entrypoint": ["/idemproxy"], "Cmd": ["serve"]}'
for program in /usr/bin/redis-server /usr/bin/redis-cli; do
	# shellcheck disable=SC2046 # one argument per library
	cp --dereference --parents "$program" $(ldd "$program" | grep -o '/[^ ]*') "$work/redis/"
done
test/deploy/rigs/cluster/image.sh "$work/images/redis.tar" redis:7-alpine "$work/redis" '{"Env": ["PATH=/usr/bin"]}'
CGO_ENABLED=0 go -C test/deploy build -o "$work/shop/shop" ./shop
test/deploy/rigs/cluster/image.sh "$work/images/shop.tar" shop:test "$work/shop" '{"Entrypoint": ["/shop"]}'
# A pod's sandbox container only has to sleep, which the shop does while it boots.
test/deploy/rigs/cluster/image.sh "$work/images/pause.tar" localhost/pause:1 "$work/shop" '{"Entrypoint": ["/shop"], "Env": ["BOOT_DELAY=1000h"]}'

# Collect the definitions of the custom resources that the chart can create.
module_dir() { go -C test/deploy mod download -json "$1" | sed -n 's/.*"Dir": "\(.*\)",/\1/p'; }
cp "$(module_dir github.com/prometheus-operator/prometheus-operator@v0.94.0)"/example/prometheus-operator-crd/monitoring.coreos.com_{servicemonitors,podmonitors,prometheusrules}.yaml \
	"$(module_dir sigs.k8s.io/gateway-api)/config/crd/standard/gateway.networking.k8s.io_httproutes.yaml" "$work/crds/"

go -C test/deploy test -c -o "$work/kube.test" ./kube
echo "kube: Kubernetes $kube, Helm $helm"
cd test/deploy/kube
PATH=$programs/bin:$PATH:/usr/sbin ../rigs/sandbox.sh ../rigs/cluster/up.sh "$work/images" \
	"$work/kube.test" -test.v -test.parallel 100 -test.timeout 40m -crds "$work/crds" "$@"

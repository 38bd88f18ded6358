#!/usr/bin/env bash
# Rehearses a release: make test SUITE=rehearsal
#
# Runs scripts/prepare-release.sh on a copy of the working tree, checks the result, and installs it with `go install`.
# Then runs `make release` against a local registry that requires TLS and a password, verifies every checksum and
# signature, and installs and runs the artifacts for this machine's architecture. That second part runs in the sandbox
# of test/deploy/rigs/with-docker.sh, which has no outside network, and in which the local registry is named ghcr.io.
#
# A real release signs without a key. That needs Sigstore's services, so this test uses a key.
set -euo pipefail
cd "$(dirname "$0")/../../.."
trap 'echo "rehearsal: line $LINENO failed: $BASH_COMMAND" >&2' ERR

# The address has capital letters, which images and module proxies don't allow, and a name other than the program's.
address=Example-Org/retry-proxy version=1.99.0-rc.1 arch=$(go env GOARCH)
module=github.com/$address registry=ghcr.io repository=ghcr.io/example-org/retry-proxy
# Until the project has an address, rehearse the release guide's first step: a candidate of the current version.
if grep -qx 'module idemproxy' go.mod && ! grep -qx '## Unreleased' CHANGELOG.md; then
	version=$(scripts/version.sh | sed 's/[-+].*//')-rc.1
fi

fail() { echo "rehearsal: $*" >&2; exit 1; }

# expect TEXT COMMAND... requires that the command succeeds and prints TEXT.
expect() {
	local output
	output=$("${@:2}" 2>&1) && [[ $output == *"$1"* ]] || fail "${*:2}: want success and '$1', got: $output"
}

# rejects TEXT COMMAND... requires that the command fails and prints TEXT.
rejects() {
	local output
	! output=$("${@:2}" 2>&1) && [[ $output == *"$1"* ]] || fail "${*:2}: want a failure and '$1', got: $output"
}

commit() { git add --all && git -c user.name=test -c user.email=test@localhost commit --quiet --message "$1"; }

# prepare_source creates the release's commit in $SOURCE, and changes to that directory.
prepare_source() {
	mkdir -p "$SOURCE/.cache" .cache/conda
	git ls-files -z --cached --others --exclude-standard | tar -c --null --ignore-failed-read -T - | tar -x --no-same-owner -C "$SOURCE"
	ln -s "$PWD/.cache/conda" "$SOURCE/.cache/"
	cd "$SOURCE"
	export GIT_CONFIG_GLOBAL=/dev/null
	grep -qx -e '## Unreleased' -e "## ${version%-*} .*" CHANGELOG.md || sed -i '0,/^## [0-9]/s//## Unreleased\n\n&/' CHANGELOG.md
	sed -i '/^FROM /s/@sha256:[0-9a-f]*//' Dockerfile # a stand-in can't have the real image's digest
	git init --quiet
	commit copy
	expect "git tag v$version" scripts/prepare-release.sh $address $version
	commit release
}

# install_module DIRECTORY installs the program in DIRECTORY, from a module proxy that serves the current commit. The
# module cache provides the dependencies, and doesn't get the example module.
install_module() {
	local versions
	versions=$1/proxy/$(sed 's/[A-Z]/!\l&/g' <<<$module)/@v # see https://go.dev/ref/mod#goproxy-protocol
	mkdir -p "$versions"
	echo "v$version" >"$versions/list"
	echo "{\"Version\": \"v$version\"}" >"$versions/v$version.info"
	cp go.mod "$versions/v$version.mod"
	git archive --prefix "$module@v$version/" --output "$versions/v$version.zip" HEAD . :!tools :!test/deploy # without the other modules
	env GOPROXY="file://$1/proxy,file://$(go env GOMODCACHE)/cache/download" GOSUMDB=off GOMODCACHE="$1/modules" GOBIN="$1" GOTOOLCHAIN=local \
		CGO_ENABLED=0 "$(go env GOROOT)/bin/go" -C "$1" install -trimpath -modcacherw "$module/cmd/idemproxy@v$version"
}

start_registry() {
	local ip=192.0.2.1 # the sandbox's own address; some clients don't use TLS on loopback
	echo "$ip $registry" >>/etc/hosts
	openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=registry -addext subjectAltName=DNS:$registry \
		-keyout tls.key -out tls.crt 2>/dev/null
	export SSL_CERT_FILE=$PWD/tls.crt
	install -D tls.crt /etc/docker/certs.d/$registry/ca.crt
	htpasswd -Bbn ci secret >htpasswd
	cat >registry.yaml <<-END
		version: 0.1
		storage: {filesystem: {rootdirectory: $PWD/registry}}
		http: {addr: "$ip:443", tls: {certificate: tls.crt, key: tls.key}}
		auth: {htpasswd: {realm: test, path: htpasswd}}
	END
	docker-registry serve registry.yaml >registry.log 2>&1 &
	local deadline=$((SECONDS + 120)) # building the stand-in image may already have taken minutes
	until docker login --username ci --password-stdin $registry <<<secret >/dev/null 2>&1; do
		kill -0 $! 2>/dev/null && [ $SECONDS -lt $deadline ] || fail "cannot log in to the registry: $(tail registry.log)"
		sleep 0.2
	done
}

# check_binary [EMULATOR] FILE requires that a binary reports the version, and executes a payment only once.
check_binary() {
	local demo first
	expect "idemproxy $version (" "$@" version
	"$@" demo >demo.log 2>&1 &
	demo=$!
	pay() { curl -fsS --retry 30 --retry-delay 1 --retry-connrefused http://127.0.0.1:8080/payments -H 'Idempotency-Key: 1' -d '{"amount": 1}' 2>/dev/null; }
	first=$(pay) || fail "$* demo did not accept a payment: $(tail demo.log)"
	[[ $first == *'"charge_no":1,'* && $(pay) == "$first" ]] || fail "$* did not replay the payment $first"
	kill $demo
	wait $demo
}

if [ -z "${SANDBOX:-}" ]; then
	work=$(mktemp -d)
	trap 'rm -rf "$work"' EXIT
	export SOURCE=$work/source
	(
		echo 'rehearsal: preparing and checking the source'
		prepare_source
		make --no-print-directory lint
		CGO_ENABLED=0 go test -trimpath -vet=off -short ./...
		for suite in release chart compose; do make --no-print-directory test SUITE=$suite ARGS=; done
		install_module "$work"
	)
	scripts/services.sh release scripts/release-tools.sh test/deploy/rigs/with-docker.sh test/deploy/rehearsal/run.sh
	echo "rehearsal passed in ${SECONDS}s"
	exit
fi

ARCHITECTURES='amd64 arm64' test/deploy/rigs/standins.sh golang
cd "$SANDBOX"
ln -s "$SOURCE" source
check_binary "$SOURCE/../idemproxy"
rejects "see https://$module/blob/v$version/docs/reference/configuration.md" env IDEMPROXY_TYPO=1 "$SOURCE/../idemproxy" serve
start_registry
export COSIGN_PASSWORD='' GIT_CONFIG_GLOBAL=/dev/null HELM_CACHE_HOME=$SANDBOX/helm HELM_CONFIG_HOME=$SANDBOX/helm
cosign generate-key-pair 2>/dev/null

echo 'rehearsal: publishing'
release() { make --no-print-directory -C source release "$@"; }
rejects "has version $version+$(git -C source rev-parse HEAD | cut -c -8);" release REPOSITORY=$repository
git -C source tag "v$version"
touch source/untracked
rejects '.dirty; commit all changes' release REPOSITORY=$repository
rm source/untracked
rejects 'VERSION is 9.9.9' release REPOSITORY=$repository VERSION=9.9.9
rejects 'set REPOSITORY' release REPOSITORY=$repository:latest
rejects 'run scripts/prepare-release.sh' release REPOSITORY=$registry/another/name
COSIGN_KEY=$PWD/cosign.key COSIGN_USE_SIGNING_CONFIG=false COSIGN_TLOG_UPLOAD=false expect 'release: pushed' release REPOSITORY=$repository

echo 'rehearsal: checking the files'
files=$SANDBOX/source/dist/release verify=(--key cosign.pub --insecure-ignore-tlog)
expect 'Verified OK' cosign verify-blob "${verify[@]}" --bundle "$files/SHA256SUMS.sigstore.json" "$files/SHA256SUMS"
(cd "$files" && sha256sum --check --strict SHA256SUMS)
diff <(cut -c 67- "$files/SHA256SUMS" | sort) <(printf '%s\n' "idemproxy-$version.tgz" \
	"idemproxy_$version"_{linux,darwin}_{amd64,arm64}.{tar.gz,cdx.json} "idemproxy_$version"_linux_{amd64,arm64}.{deb,rpm} | sort)
for sbom in "$files"/*.cdx.json; do expect pkg:golang/github.com/redis/go-redis/v9@ cat "$sbom"; done
for archive in "$files"/*.tar.gz; do tar -xzf "$archive"; done
check_binary "./idemproxy_${version}_linux_$arch/idemproxy"
[ "$arch" = arm64 ] || check_binary qemu-aarch64 "./idemproxy_${version}_linux_arm64/idemproxy"

echo 'rehearsal: checking the image and the chart'
docker image rm "$repository:$version"-{amd64,arm64} >/dev/null
expect "$repository" cosign verify "${verify[@]}" "$repository:$version"
for platform in amd64 arm64; do
	expect payload cosign verify-attestation "${verify[@]}" --type cyclonedx "$repository:$version-$platform"
	# The SBOM was generated from the archive's binary, so the image must contain the same one.
	docker pull --quiet --platform linux/$platform "$repository:$version"
	docker cp --quiet "$(docker create --platform linux/$platform "$repository:$version"):/idemproxy" image-$platform
	cmp image-$platform "idemproxy_${version}_linux_$platform/idemproxy"
	docker image rm --force "$repository:$version" >/dev/null
done
manifests=("idemproxy_${version}_linux_$arch"/deploy/{kubernetes/example/{sidecar-patch,shop},docker/{compose.single,legacy/compose}}.yaml)
for manifest in "${manifests[@]}"; do expect "image: $repository:$version" cat "$manifest"; done
expect "idemproxy $version (" docker run --rm "$repository:$version" version
expect "$repository" cosign verify "${verify[@]}" "$repository/charts/idemproxy:$version"
expect "$repository:$version" helm template "oci://$repository/charts/idemproxy" --version "$version" \
	--set redis.enabled=true --set config.upstream.url=http://app:3000

echo 'rehearsal: installing the packages'
mkdir usr work
mount -t overlay overlay -o lowerdir=/usr,upperdir=usr,workdir=work /usr
check_package() {
	check_binary /usr/bin/idemproxy
	/usr/bin/idemproxy validate --config /etc/idemproxy/idemproxy.yaml
	[ -f /usr/lib/systemd/system/idemproxy.service ] || fail 'the package has no systemd unit'
}
expect ./usr/share/doc/idemproxy/configs/like/kong.yaml dpkg --contents "$files/idemproxy_${version}_linux_$arch.deb"
dpkg --install "$files/idemproxy_${version}_linux_$arch.deb"
check_package
dpkg --purge idemproxy
[ ! -e /usr/bin/idemproxy ] || fail 'dpkg did not remove the binary'
rpm=(rpm --dbpath "$SANDBOX/rpm" --nodeps) # Debian's packages are not in the RPM database
"${rpm[@]}" --install "$files/idemproxy_${version}_linux_$arch.rpm"
check_package
"${rpm[@]}" --erase idemproxy
[ ! -e /usr/bin/idemproxy ] || fail 'rpm did not remove the binary'

#!/usr/bin/env bash
# Builds or publishes a release. Run it through make, which sets VERSION and provides the tools.
#
#   make dist                                     builds archives, packages and SBOMs in dist/release
#   make release REPOSITORY=ghcr.io/OWNER/NAME    also pushes the image and the chart, and signs everything
#
# The image is REPOSITORY:VERSION, and the chart is oci://REPOSITORY/charts/idemproxy. Log in with
# `docker login` first. cosign signs without a key, unless COSIGN_KEY names one.
# See RELEASING.md.
set -euo pipefail
cd "$(dirname "$0")/.."

out=dist/release

fail() { echo "release: $*" >&2; exit 1; }

need() {
	for tool in "$@"; do
		command -v "$tool" >/dev/null || fail "$tool is not installed; put it on your PATH (if micromamba is installed, make fetches all tools except Docker)"
	done
}

checksums() { (cd $out && rm -f SHA256SUMS && shasum -a 256 idemproxy* >SHA256SUMS); }

build_files() {
	need goreleaser syft shasum
	rm -rf $out
	make --no-print-directory build
	mkdir -p dist/completions
	for shell in bash zsh fish powershell; do bin/idemproxy completion $shell >dist/completions/idemproxy.$shell; done
	scripts/notices.sh >dist/THIRD-PARTY-NOTICES
	goreleaser release --snapshot --clean # make determines the version, so every build is a snapshot
	mkdir $out
	cp dist/goreleaser/*.{tar.gz,deb,rpm,cdx.json} $out
	checksums
}

# check_release rejects a checkout that is not exactly the tagged source of VERSION.
check_release() {
	local actual
	actual=$(scripts/version.sh)
	[[ $actual != *+* ]] || fail "this checkout has version $actual; commit all changes, and tag the commit v${actual%%+*}"
	[ "$VERSION" = "$actual" ] || fail "VERSION is $VERSION, but this checkout has version $actual"
	[[ $REPOSITORY =~ ^[^/]+(/[a-z0-9._-]+)+$ ]] ||
		fail "set REPOSITORY to the image's name, in lowercase and without a tag, such as ghcr.io/acme/idemproxy (got '$REPOSITORY')"
	[[ $REPOSITORY != ghcr.io/* ]] || grep -qF "image: $REPOSITORY:$VERSION" deploy/kubernetes/example/sidecar-patch.yaml ||
		fail "the manifests don't name $REPOSITORY:$VERSION; run scripts/prepare-release.sh with this repository's address before you tag a commit"
}

# build_chart packages a copy of the chart whose default image is the released one.
build_chart() {
	rm -rf dist/chart
	cp -R deploy/helm/idemproxy dist/chart
	sed "s|^  repository: .*|  repository: $REPOSITORY|" deploy/helm/idemproxy/values.yaml >dist/chart/values.yaml
	helm package dist/chart --destination $out
	checksums
}

digest() { docker buildx imagetools inspect "$1" | sed -n 's/^Digest: *//p'; }

publish() {
	local arch architectures=(amd64 arm64) images=() pushed
	check_release
	need docker helm cosign

	# Build everything first, so that a failed build publishes nothing. Each architecture gets an
	# image of its own, because Docker's default builder can't produce a multi-platform image.
	build_files
	build_chart
	for arch in "${architectures[@]}"; do
		make --no-print-directory image IMAGE="$REPOSITORY:$VERSION-$arch" IMAGE_FLAGS="--platform linux/$arch --provenance=false"
	done

	# Sign digests rather than tags, which can be moved.
	for arch in "${architectures[@]}"; do
		docker push --quiet "$REPOSITORY:$VERSION-$arch"
		pushed=$REPOSITORY@$(digest "$REPOSITORY:$VERSION-$arch")
		cosign attest --yes --type cyclonedx --predicate "$out/idemproxy_${VERSION}_linux_$arch.cdx.json" "$pushed"
		images+=("$pushed")
	done
	docker buildx imagetools create --tag "$REPOSITORY:$VERSION" "${images[@]}"
	cosign sign --yes --recursive "$REPOSITORY@$(digest "$REPOSITORY:$VERSION")"

	helm push "$out/idemproxy-$VERSION.tgz" "oci://$REPOSITORY/charts"
	cosign sign --yes "$REPOSITORY/charts/idemproxy@$(digest "$REPOSITORY/charts/idemproxy:$VERSION")"

	cosign sign-blob --yes --bundle $out/SHA256SUMS.sigstore.json $out/SHA256SUMS
	echo "release: pushed $REPOSITORY:$VERSION and its chart; upload the files in $out"
}

[ -n "${VERSION:-}" ] || fail 'run this script through make dist or make release'
case ${1:-} in
build) build_files ;;
publish) publish ;;
*) fail 'usage: scripts/release.sh build|publish' ;;
esac

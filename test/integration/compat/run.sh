#!/usr/bin/env bash
# Builds the previous release from the git history, and runs test/integration/compat against it and bin/idemproxy.
# Arguments are passed to go test. Run it with `make test SUITE=compat`.
#
# A checkout without that history skips the test, or fails it if CI=true.
set -euo pipefail
cd "$(dirname "$0")/../../.."

commit=34224c43e872b84b553272cea24bf45c97fe32fe
version=1.2.0+${commit:0:8}
export TEST_PROGRAM=$PWD/bin/idemproxy TEST_OLD_PROGRAM=$PWD/.cache/compat/idemproxy-$commit

if [ ! -x "$TEST_OLD_PROGRAM" ]; then
	if ! error=$(git cat-file -e "$commit^{tree}" 2>&1); then
		cat >&2 <<-END
			compat: Compatibility with $version was NOT TESTED.
			This checkout lacks commit ${commit:0:8}, from which $version is built ($error).
			In a shallow clone, run "git fetch --unshallow". For an exported tree, use a clone instead.
		END
		[ "${CI:-}" != true ] || exit 1
		exit 0
	fi
	source=$PWD/.cache/compat/source
	trap 'rm -rf "$source"' EXIT
	rm -rf "$source"
	mkdir -p "$source"
	git archive "$commit" | tar -x -C "$source"
	echo "compat: building $version"
	# Use the release's own Go, because keys also depend on the standard library's parsers.
	toolchain=go$(sed -n 's/^go //p' "$source/go.mod")
	[ "${GOTOOLCHAIN:-}" != local ] || toolchain=local
	GOTOOLCHAIN=$toolchain CGO_ENABLED=0 go -C "$source" build -buildvcs=false -trimpath \
		-ldflags "-s -w -X main.version=$version" -o "$TEST_OLD_PROGRAM" ./cmd/idemproxy
fi

make --no-print-directory build
CGO_ENABLED=0 scripts/services.sh stores go test -trimpath -count=1 -shuffle=on ./test/integration/compat "$@"

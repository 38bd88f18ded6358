#!/usr/bin/env bash
# Builds version 0.9.0 from the git history, and runs test/integration/compat against it and bin/idemproxy.
# Arguments are passed to go test. Run it with `make test SUITE=compat`.
#
# A checkout without that history skips the test, or fails it if CI=true.
set -euo pipefail
cd "$(dirname "$0")/../../.."

commit=21bd0bd920d8102ea2a1aa78ed1a88743a34f6f5 # version 0.9.0
export TEST_PROGRAM=$PWD/bin/idemproxy TEST_OLD_PROGRAM=$PWD/.cache/compat/idemproxy-$commit

if [ ! -x "$TEST_OLD_PROGRAM" ]; then
	if ! error=$(git cat-file -e "$commit^{tree}" 2>&1); then
		cat >&2 <<-END
			compat: Compatibility with 0.9.0 was NOT TESTED.
			This checkout lacks commit ${commit:0:8}, from which 0.9.0 is built ($error).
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
	echo "compat: building 0.9.0 from commit ${commit:0:8}"
	CGO_ENABLED=0 go -C "$source" build -buildvcs=false -trimpath \
		-ldflags '-s -w -X main.version=0.9.0' -o "$TEST_OLD_PROGRAM" ./cmd/idemproxy
fi

make --no-print-directory build
CGO_ENABLED=0 scripts/services.sh stores go test -trimpath -count=1 -shuffle=on ./test/integration/compat "$@"

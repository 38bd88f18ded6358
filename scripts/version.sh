#!/bin/sh
# Prints the version of this checkout, in Semantic Versioning syntax:
#
#   1.2.3                  the commit is tagged v1.2.3
#   1.2.3+1a2b3c4d         any other commit
#   1.2.3+1a2b3c4d.dirty   there are uncommitted changes
#   1.2.3+unknown          this is not a git checkout
set -eu
cd "$(dirname "$0")/.."

release=$(sed -n 's/^const sourceVersion = "\(.*\)"$/\1/p' cmd/idemproxy/version.go)
# Without the first test, git could describe another project's repository above this directory.
if [ ! -e .git ] || ! commit=$(git rev-parse --verify HEAD 2>/dev/null); then
	echo "$release+unknown"
elif [ -n "$(git status --porcelain)" ]; then
	printf '%s+%.8s.dirty\n' "$release" "$commit"
elif git tag --points-at HEAD | grep -qFx "v$release"; then
	echo "$release"
else
	printf '%s+%.8s\n' "$release" "$commit"
fi

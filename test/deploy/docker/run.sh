#!/usr/bin/env bash
# Builds the image and runs the Compose files in deploy/docker under load: make test SUITE=docker
#
# Arguments are passed to go test. The tests run on the temporary engine of test/deploy/rigs/with-docker.sh,
# which needs Linux and root.
set -euo pipefail
cd "$(dirname "$0")/../../.."
[ -n "${MAKELEVEL:-}" ] || GOTOOLCHAIN=go$(sed -n 's/^go //p' go.mod) # otherwise, the Makefile has set it
export GOTOOLCHAIN

if [ -z "${SANDBOX:-}" ]; then
	go -C test/deploy list -deps -test ./docker ./shop >/dev/null # download modules; the sandbox has no network
	PATH=$PATH:$(scripts/conda-env.sh traefik=3.7.1)
	exec test/deploy/rigs/with-docker.sh test/deploy/docker/run.sh "$@"
fi

# A stand-in can't have the digest that the Dockerfile may pin. This mount exists only in the sandbox.
sed '/^FROM /s/@sha256:[0-9a-f]*//' Dockerfile >"$SANDBOX/Dockerfile"
mount --bind "$SANDBOX/Dockerfile" Dockerfile

test/deploy/rigs/standins.sh golang redis haproxy postgres prometheus nginx php php_fpm traefik
mkdir "$SANDBOX/shop"
CGO_ENABLED=0 go -C test/deploy build -trimpath -o "$SANDBOX/shop/shop" ./shop
tar -C "$SANDBOX/shop" -c shop | docker import --change 'ENTRYPOINT ["/shop"]' - shop:1 >/dev/null
echo "images ready after ${SECONDS}s"

DOCKER_E2E=1 go -C test/deploy test -count=1 -v -parallel 4 -timeout 30m ./docker "$@"
echo "the Docker suite passed in ${SECONDS}s"

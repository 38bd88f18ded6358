#!/usr/bin/env bash
# Runs a command with a temporary Docker engine, inside test/deploy/rigs/sandbox.sh. Needs Linux and root.
#
#   test/deploy/rigs/with-docker.sh COMMAND...
#
# The engine comes from Debian (see scripts/services.sh; set INSTALL_PACKAGES=true outside CI), and
# the client from conda-forge if micromamba is installed. The engine starts without images and can't
# reach a public registry; test/deploy/rigs/standins.sh builds third-party images from local programs.
set -euo pipefail
cd "$(dirname "$0")/../../.."
[ -n "${MAKELEVEL:-}" ] || GOTOOLCHAIN=go$(sed -n 's/^go //p' go.mod) # otherwise, the Makefile has set it
export GOTOOLCHAIN

# These versions support Debian 12's engine. Set DOCKER_CLIENT to test others.
read -ra client <<<"${DOCKER_CLIENT:-docker-cli=28.3.1 docker-compose=2.40.1 docker-buildx=0.29.1}"
client_dir=$PWD/.cache/docker/$(printf '%s\n' "${client[@]#*=}" | paste -sd - -)

fail() { echo "with-docker: $*" >&2; exit 1; }

if [ -z "${SANDBOX:-}" ]; then
	[ "$(uname)" = Linux ] && [ "$(id -u)" = 0 ] || fail 'running a Docker engine requires Linux and root'
	if [ ! -x "$client_dir/bin/docker-compose" ] && command -v micromamba >/dev/null; then
		micromamba create -qy -p "$client_dir" --override-channels -c conda-forge "${client[@]}"
	fi
	# The sandbox has no network.
	go mod download
	exec scripts/services.sh docker test/deploy/rigs/sandbox.sh test/deploy/rigs/with-docker.sh "$@"
fi

export PATH=$client_dir/bin:$PATH:/usr/sbin TMPDIR=$SANDBOX
export DOCKER_HOST=unix://$SANDBOX/docker.sock DOCKER_CONFIG=$SANDBOX/client
unset DOCKER_CONTEXT "${!COMPOSE_@}"
mkdir "$DOCKER_CONFIG"
echo "{\"cliPluginsExtraDirs\": [\"$client_dir/bin\"]}" >"$DOCKER_CONFIG/config.json"
docker compose version >/dev/null && docker buildx version >/dev/null ||
	fail 'the Compose and Buildx plugins are missing; install them, or install micromamba to have them fetched'

# The tests lose containers but never the machine, so the volumes can be in memory, where a busy disk can't stall them.
mkdir -p "$SANDBOX/docker/volumes"
mount -t tmpfs -o size=1g tmpfs "$SANDBOX/docker/volumes"

echo '{}' >"$SANDBOX/daemon.json"
dockerd --config-file "$SANDBOX/daemon.json" --data-root "$SANDBOX/docker" --exec-opt native.cgroupdriver=cgroupfs \
	--host "$DOCKER_HOST" >"$SANDBOX/dockerd.log" 2>&1 &
until docker version >/dev/null 2>&1; do
	kill -0 $! 2>/dev/null && [ $SECONDS -lt 120 ] || fail "dockerd did not start: $(tail "$SANDBOX/dockerd.log")"
	sleep 0.2
done
echo "engine $(docker version -f '{{.Server.Version}}') ($(docker info -f '{{.Driver}}')), Compose $(docker compose version --short)"

exec "$@"

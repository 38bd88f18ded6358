#!/usr/bin/env bash
# Builds the image and runs the Compose files in deploy/docker on a real Docker engine: make docker-e2e
#
# Sends README.md's demo requests through the load balancer, restarts and kills containers, and counts
# the upstream's executions. It is not part of .ci/run.
#
# If an engine is reachable (DOCKER_HOST or the default socket), the script uses it and lets it pull the
# images. Otherwise root starts a temporary dockerd, for which scripts/standins.sh builds the images from
# local programs. Everything is cleaned up afterward, except for images in an existing engine.
#
#   ENTRY_PORT=8180 make docker-e2e        if port 8080 is in use
#   scripts/docker-e2e.sh with_postgres    run one part: with_redis, with_postgres, observed or legacy
set -euo pipefail
cd "$(dirname "$0")/.."

work=$(mktemp -d "${TMPDIR:-/tmp}/idemproxy-docker-e2e.XXXXXX")
parts=${*:-with_redis with_postgres observed legacy}
port=${ENTRY_PORT:-8080}
entry=http://127.0.0.1:$port
engine='' # process ID of the temporary dockerd
files=()  # Compose files of the running project

heading() { printf '\n== %s\n' "$*"; }
ok() { printf 'ok    %s\n' "$*"; }
cannot() { printf 'docker-e2e did not run: %s\n' "$*" >&2; exit 2; }
fail() {
	printf 'FAIL  %s\n' "$*" >&2
	[ ${#files[@]} = 0 ] || compose logs --tail 30 >&2 || true
	exit 1
}

cleanup() {
	local code=$?
	set +e
	[ ${#files[@]} = 0 ] || compose down -v -t 5 >>"$work/log" 2>&1
	[ -z "$engine" ] || stop_engine
	[ $code != 1 ] || { echo "last lines of Docker's output:"; tail -n 20 "$work"/*log; } >&2
	rm -rf "$work"
	exit $code
}
trap cleanup EXIT
trap 'exit 130' INT TERM

# --- the engine

need_tools() {
	local tool
	composer=(docker compose)
	"${composer[@]}" version >/dev/null 2>&1 || composer=(docker-compose)
	for tool in docker curl "${composer[0]}"; do
		command -v "$tool" >/dev/null || cannot "$tool is not installed (Debian: apt-get install docker.io docker-compose curl)"
	done
	! (exec 3<>"/dev/tcp/127.0.0.1/$port") 2>/dev/null || cannot "port $port is in use; choose another one: ENTRY_PORT=8180 make docker-e2e"
}

start_engine() {
	if docker info >/dev/null 2>&1; then
		echo "engine: already running"
		return
	fi
	[ -z "${DOCKER_HOST:-}" ] || cannot "no engine is reachable at DOCKER_HOST=$DOCKER_HOST"
	command -v dockerd >/dev/null || cannot "no engine is reachable, and dockerd is not installed (Debian: apt-get install docker.io)"
	[ "$(id -u)" = 0 ] || cannot "no engine is reachable, and starting one needs root"
	! ip link show docker0 >/dev/null 2>&1 || had_bridge=yes
	export DOCKER_HOST=unix://$work/docker.sock
	# Disable iptables: dockerd would leave its rules behind, and loopback ports don't need them.
	dockerd --log-level warn --iptables=false --data-root "$work/root" --exec-root "$work/exec" \
		--pidfile "$work/dockerd.pid" -H "$DOCKER_HOST" >"$work/dockerd.log" 2>&1 &
	engine=$!
	responds() { docker info >/dev/null 2>&1 || ! kill -0 "$engine" 2>/dev/null; }
	await "the engine to start" responds
	docker info >/dev/null 2>&1 || cannot "dockerd exited: $(tail -n 3 "$work/dockerd.log")"
	echo "engine: temporary, in $work"
	heading "building stand-in images"
	scripts/standins.sh
}

# stop_engine also deletes the network bridges, which dockerd leaves behind.
stop_engine() {
	local bridges
	bridges=$(docker network ls -q --filter driver=bridge --filter type=custom | sed 's/^/br-/')
	[ -n "${had_bridge:-}" ] || bridges+=" docker0"
	kill "$engine"
	while kill -0 "$engine" 2>/dev/null; do sleep 0.1; done
	for bridge in $bridges; do ip link delete "$bridge" 2>/dev/null; done
}

# compose runs Docker Compose on patched copies of $files, because old versions don't support
# `name` and the port may differ. Relative paths still resolve against the original directory.
compose() {
	local file copy args=(--project-directory "deploy/docker/$(dirname "${files[0]}")" -p idemproxy-e2e)
	for file in "${files[@]}"; do
		copy=$work/$(basename "$file")
		sed -e '/^name:/d' -e 's/, restart: true//' -e "s|- ./idemproxy.yaml:|- $work/patient.yaml:|" -e "s/127.0.0.1:8080:8080/127.0.0.1:$port:8080/" "deploy/docker/$file" >"$copy"
		args+=(-f "$copy")
	done
	"${composer[@]}" "${args[@]}" "$@"
}
quietly() { "$@" >>"$work/log" 2>&1; }
container() { compose ps -q "$1"; }

await() { # await DESCRIPTION COMMAND... retries for up to two minutes
	local what=$1
	shift
	for _ in $(seq 600); do
		! "$@" || return 0
		sleep 0.2
	done
	fail "timed out waiting for $what"
}
is_healthy() { [ "$(docker inspect -f '{{.State.Health.Status}}' "$(container "$1")" 2>/dev/null)" = healthy ]; }
healthy() { for service in "$@"; do await "$service to be healthy" is_healthy "$service"; done; }

# build builds the image, with BuildKit if it is available. The legacy builder doesn't support
# BUILDPLATFORM, which only matters for cross-compiling.
build() {
	if docker buildx version >/dev/null 2>&1; then
		quietly docker build -t idemproxy:local . || fail "docker build"
	else
		sed 's/--platform=$BUILDPLATFORM //' Dockerfile >"$work/Dockerfile"
		DOCKER_BUILDKIT=0 quietly docker build -t idemproxy:local -f "$work/Dockerfile" . || fail "docker build"
	fi
}

# ready waits for a service as docs/deploying.md recommends. Old versions lack --wait.
ready() {
	[ "${composer[0]}" != docker ] || quietly compose up -d --wait "$1"
	healthy "$1"
}

up() {
	files=("$@")
	quietly compose up -d || fail "compose up of $*"
	healthy entry
	ok "started and healthy: $(compose ps -q | wc -l) containers"
	confined
}

# confined checks the privileges of the containers' processes in /proc.
confined() {
	local pid status
	[ -n "$engine" ] || return 0 # an existing engine may be remote
	for pid in $(compose ps -q | xargs docker inspect -f '{{.State.Pid}}'); do
		status=$(grep -E '^(Uid|CapEff|CapBnd|NoNewPrivs):' "/proc/$pid/status" | cut -f2 | paste -sd' ' -)
		[[ $status != 0\ * && $status == *" 0000000000000000 0000000000000000 1" ]] || fail "user, capabilities and NoNewPrivs of $(cat "/proc/$pid/comm"): $status"
	done
	ok "no process runs as root, has capabilities or can gain privileges"
}
down() {
	quietly compose down -v
	files=()
}

# --- requests

# request N sends the Nth request of README.md's demo. A test keeps demo-requests.txt in sync with README.md.
request() { bash -c "$(sed -n "$1{s|http://127.0.0.1:8080|$entry|;s|^curl|curl -si|;p;}" scripts/demo-requests.txt)" | tr -d '\r'; }
charges() { curl -sf "$entry/payments" | tr -dc 0-9; }
lowercase() { tr '[:upper:]' '[:lower:]' <<<"$1"; }
expect() { # expect DESCRIPTION PATTERN TEXT
	[[ $3 == *$2* ]] || fail "$1: got $3, want it to contain \"$2\""
	ok "$1"
}
counted() { [ "$(charges)" = "$1" ] || fail "the upstream charged $(charges) times, want $1"; ok "the upstream charged $1 times"; }

demo() {
	local first again slow=$entry/payments?slow=3s
	first=$(request 1)
	expect "the first request gets 201" "201 Created" "$first"
	paid=${first##*$'\n'}
	again=$(request 2)
	expect "a retry gets a replay" "x-idempotent-replay: true" "$(lowercase "$again")"
	expect "   of the first response" "$paid" "$again"
	expect "reusing the key for another payment gets 422" '"code":"key_reuse"' "$(request 3)"
	again=$(for _ in 1 2; do curl -s "$slow" -H 'Idempotency-Key: order-2' -d '{"amount": 700}' & done; wait)
	expect "one of two concurrent requests succeeds" '"amount":700' "$again"
	expect "   the other gets 409" '"code":"in_progress"' "$again"
	counted 2
}
replayed() {
	local again
	again=$(request 1)
	[ "${again##*$'\n'}" = "$paid" ] || fail "$1: the first payment's retry got: $again"
	ok "$1: the first payment's retry gets its response"
}

# client sends each request twice, with a new key for each pair, until $work/stop exists.
# It logs the status of each pair and whether the two responses were identical.
client() {
	local n=0 key a b
	while [ ! -e "$work/stop" ]; do
		key=load-$1-$((n += 1))
		a=$(curl -s -m 30 -w '\n%{http_code}' "$entry/payments" -H "Idempotency-Key: $key" -d '{"amount": 1}') || true
		b=$(curl -s -m 30 -w '\n%{http_code}' "$entry/payments" -H "Idempotency-Key: $key" -d '{"amount": 1}') || true
		[ "$a" = "$b" ] && echo "${a##*$'\n'} same" || echo "${a##*$'\n'} ${b##*$'\n'} DIFFERENT"
	done >"$work/client.$1"
}

rolling_restart() {
	local before=$1 pids=() i keys failed
	rm -f "$work/stop" "$work"/client.*
	for i in 1 2 3 4; do client "$i" & pids+=($!); done
	quietly compose restart proxy-1
	ready proxy-1
	quietly compose up -d --no-deps --force-recreate proxy-2 # simulates an image upgrade
	ready proxy-2
	touch "$work/stop"
	wait "${pids[@]}"
	keys=$(cat "$work"/client.* | wc -l)
	failed=$(cat "$work"/client.* | grep -vc '^201 same$' || true)
	[ "$failed" = 0 ] || fail "$failed of $keys failed: $(cat "$work"/client.* | sort | uniq -c)"
	ok "restarted proxy-1 and recreated proxy-2 under load: $keys keys sent twice, none failed"
	counted $((before + keys))
}

store_outage() { # store_outage SERVICE
	local response
	quietly compose kill "$1"
	response=$(curl -si -m 20 "$entry/payments" -H "Idempotency-Key: outage" -d '{"amount": 1}')
	expect "$1 was killed: a new key gets 503" '"code":"store_unavailable"' "$response"
	expect "   with Retry-After" "retry-after: " "$(lowercase "$response")"
	expect "   unguarded requests are still forwarded" '"charges"' "$(curl -sf "$entry/payments")"
	quietly compose up -d "$1"
	healthy "$1" proxy-1 proxy-2
	reconnected() { [[ $(compose exec -T "$1" /idemproxy healthcheck --ready) != *"the store"* ]]; }
	for proxy in proxy-1 proxy-2; do await "$proxy to reconnect" reconnected "$proxy"; done
	replayed "$1 is back"
}

proxy_crash() {
	local pid before
	[ -n "$engine" ] || return 0 # see confined
	before=$(docker inspect -f '{{.RestartCount}}' "$(container proxy-1)")
	pid=$(docker inspect -f '{{.State.Pid}}' "$(container proxy-1)")
	kill -9 "$pid"
	for i in 1 2 3 4; do replayed "proxy-1 crashed, request $i" >/dev/null; done
	restarted() { [ "$(docker inspect -f '{{.RestartCount}}' "$(container proxy-1)")" -gt "$before" ]; }
	await "proxy-1 to restart" restarted
	healthy proxy-1
	ok "proxy-1 crashed (SIGKILL): proxy-2 took over, and Docker restarted proxy-1"
}

with_redis() {
	heading "compose.yaml"
	up compose.yaml
	demo
	store_outage redis
	counted 2
	proxy_crash
	rolling_restart 2
	replayed "after all restarts"
	down
}

with_postgres() {
	heading "compose.postgres.yaml"
	up compose.postgres.yaml
	demo
	store_outage postgres
	counted 2
	down
}

observed() {
	heading "compose.observability.yaml"
	files=(compose.yaml compose.observability.yaml)
	quietly compose up -d prometheus entry
	healthy prometheus entry
	scraped() { [ "$(curl -sf 'http://127.0.0.1:9092/api/v1/query?query=sum(up)' | grep -c '"2"')" = 1 ]; }
	await "Prometheus to scrape both instances" scraped
	ok "Prometheus scrapes both instances"
	expect "   and has loaded the alert rules" IdemproxyUnknownOutcome "$(curl -sf http://127.0.0.1:9092/api/v1/rules)"
	echo "      (Grafana was not run)"
	down
}

shop() { curl -skf -b "$work/cookies" -c "$work/cookies" "https://127.0.0.1:8443/$1" "${@:2}"; }

legacy() {
	local first
	heading "legacy/compose.yaml"
	files=(legacy/compose.yaml)
	sed 's/fingerprint: 15s/fingerprint: 10m/' deploy/docker/legacy/idemproxy.yaml >"$work/patient.yaml" # a restart may take longer
	quietly compose up -d || fail "compose up"
	await "the shop to start" quietly shop ''
	first=$(shop 'index.php?route=checkout/confirm' -d 'x=37&y=12')
	expect "clicking the image button makes a payment" "Thank you" "$first"
	quietly compose restart idemproxy
	await "the shop to come back" quietly shop ''
	expect "idemproxy restarted, and a second click gets the same page" "$first" "$(shop 'index.php?route=checkout/confirm' -d 'x=38&y=12')"
	expect "there is one payment" "customers: 1" "$(shop '')"
	expect "the shop redirects to https" "https://127.0.0.1:8443/" "$(shop 'index.php?route=cart/add' -d '' -w '%{redirect_url}')"
	down
}

need_tools
start_engine
echo "docker $(docker version -f '{{.Client.Version}}'), engine $(docker version -f '{{.Server.Version}}'), compose $("${composer[@]}" version --short), $(uname -sr)"
heading "the image"
build
docker image inspect -f 'ok    {{.RepoTags}} {{.Size}} bytes, user {{.Config.User}}, entrypoint {{.Config.Entrypoint}}' idemproxy:local
for part in $parts; do "$part"; done
heading "all checks passed in ${SECONDS}s"

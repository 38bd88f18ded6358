#!/usr/bin/env bash
# Builds the image and runs the compose files of deploy/docker on a real Docker engine: make docker-e2e
#
# Sends the requests of README.md's demo through the entry, restarts, kills and loses what a
# cluster loses, and counts what the service executed. Not a part of .ci/run.
#
# The engine: the one that responds (DOCKER_HOST, or the usual socket), which pulls the images. Otherwise, as
# root, a dockerd of its own, which knows no registry: there scripts/standins.sh makes the images from this
# machine's programs. What was started is ended, what was made is removed (but images in an engine that was there).
#
#   ENTRY_PORT=8180 make docker-e2e        where 8080 is taken
#   scripts/docker-e2e.sh with_postgres    only a part: with_redis, with_postgres, observed, legacy
set -euo pipefail
cd "$(dirname "$0")/.."

work=$(mktemp -d "${TMPDIR:-/tmp}/idemproxy-docker-e2e.XXXXXX")
parts=${*:-with_redis with_postgres observed legacy}
port=${ENTRY_PORT:-8080}
entry=http://127.0.0.1:$port
engine='' # the pid of our dockerd
files=()  # of the project that runs

heading() { printf '\n== %s\n' "$*"; }
ok() { printf 'ok    %s\n' "$*"; }
cannot() { printf 'docker-e2e did not run: %s\n' "$*" >&2; exit 2; }
wrong() {
	printf 'WRONG %s\n' "$*" >&2
	[ ${#files[@]} = 0 ] || compose logs --tail 30 >&2 || true
	exit 1
}

cleanup() {
	local code=$?
	set +e
	[ ${#files[@]} = 0 ] || compose down -v -t 5 >>"$work/log" 2>&1
	[ -z "$engine" ] || stop_engine
	[ $code != 1 ] || { echo "the last lines of what Docker said:"; tail -n 20 "$work"/*log; } >&2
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
		command -v "$tool" >/dev/null || cannot "there is no $tool here (Debian: apt-get install docker.io docker-compose curl)"
	done
	! (exec 3<>"/dev/tcp/127.0.0.1/$port") 2>/dev/null || cannot "port $port is taken here; give another one: ENTRY_PORT=8180 make docker-e2e"
}

start_engine() {
	if docker info >/dev/null 2>&1; then
		echo "engine: the one that runs here"
		return
	fi
	[ -z "${DOCKER_HOST:-}" ] || cannot "nobody responds at DOCKER_HOST=$DOCKER_HOST"
	command -v dockerd >/dev/null || cannot "no engine responds, and there is no dockerd to start (Debian: apt-get install docker.io)"
	[ "$(id -u)" = 0 ] || cannot "no engine responds, and only root may start one"
	! ip link show docker0 >/dev/null 2>&1 || had_bridge=yes
	export DOCKER_HOST=unix://$work/docker.sock
	# Without iptables: it would leave its rules behind, and ports on loopback need none.
	dockerd --log-level warn --iptables=false --data-root "$work/root" --exec-root "$work/exec" \
		--pidfile "$work/dockerd.pid" -H "$DOCKER_HOST" >"$work/dockerd.log" 2>&1 &
	engine=$!
	responds() { docker info >/dev/null 2>&1 || ! kill -0 "$engine" 2>/dev/null; }
	await "an engine that responds" responds
	docker info >/dev/null 2>&1 || cannot "dockerd ended: $(tail -n 3 "$work/dockerd.log")"
	echo "engine: our own, in $work"
	heading "stand-ins for the images that a registry would have"
	scripts/standins.sh
}

# Without its engine a network's bridge would stay behind.
stop_engine() {
	local bridges
	bridges=$(docker network ls -q --filter driver=bridge --filter type=custom | sed 's/^/br-/')
	[ -n "${had_bridge:-}" ] || bridges+=" docker0"
	kill "$engine"
	while kill -0 "$engine" 2>/dev/null; do sleep 0.1; done
	for bridge in $bridges; do ip link delete "$bridge" 2>/dev/null; done
}

# compose runs the project of `files`. Old versions know no `name`, and the port may be
# another: then it reads copies, with paths as they stand in the files themselves.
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

await() { # await WHAT COMMAND…: up to two minutes
	local what=$1
	shift
	for _ in $(seq 600); do
		! "$@" || return 0
		sleep 0.2
	done
	wrong "two minutes later: not $what"
}
is_healthy() { [ "$(docker inspect -f '{{.State.Health.Status}}' "$(container "$1")" 2>/dev/null)" = healthy ]; }
healthy() { for service in "$@"; do await "$service healthy" is_healthy "$service"; done; }

# build makes the image, with BuildKit where Docker has it. The builder of old knows no
# BUILDPLATFORM, which only matters to those who build for another kind of machine.
build() {
	if docker buildx version >/dev/null 2>&1; then
		quietly docker build -t idemproxy:local . || wrong "docker build"
	else
		sed 's/--platform=$BUILDPLATFORM //' Dockerfile >"$work/Dockerfile"
		DOCKER_BUILDKIT=0 quietly docker build -t idemproxy:local -f "$work/Dockerfile" . || wrong "docker build"
	fi
}

# ready is how docs/deploying.md says to wait; old versions can't.
ready() {
	[ "${composer[0]}" != docker ] || quietly compose up -d --wait "$1"
	healthy "$1"
}

up() {
	files=("$@")
	quietly compose up -d || wrong "compose up of $*"
	healthy entry
	ok "up, in the order of health: $(compose ps -q | wc -l) containers"
	confined
}

# What the kernel says of their processes.
confined() {
	local pid status
	[ -n "$engine" ] || return 0 # another's engine may be on another machine
	for pid in $(compose ps -q | xargs docker inspect -f '{{.State.Pid}}'); do
		status=$(grep -E '^(Uid|CapEff|CapBnd|NoNewPrivs):' "/proc/$pid/status" | cut -f2 | paste -sd' ')
		[[ $status != 0\ * && $status == *" 0000000000000000 0000000000000000 1" ]] || wrong "user, capabilities and NoNewPrivs of $(cat "/proc/$pid/comm"): $status"
	done
	ok "no process is root, has a capability, or can get one"
}
down() {
	quietly compose down -v
	files=()
}

# --- requests

# request sends the n-th request of README.md's demo, to our port. A test compares them with README.md.
request() { bash -c "$(sed -n "$1{s|http://127.0.0.1:8080|$entry|;s|^curl|curl -si|;p}" scripts/demo-requests.txt)" | tr -d '\r'; }
charges() { curl -sf "$entry/payments" | tr -dc 0-9; }
expect() { # expect WHAT PATTERN TEXT
	[[ $3 == *$2* ]] || wrong "$1: no \"$2\" in: $3"
	ok "$1"
}
counted() { [ "$(charges)" = "$1" ] || wrong "the service charged $(charges) times, want $1"; ok "the service charged $1 times"; }

demo() {
	local first again slow=$entry/payments?slow=3s
	first=$(request 1)
	expect "pays: 201" "201 Created" "$first"
	paid=${first##*$'\n'}
	again=$(request 2)
	expect "the same again: a replay" "x-idempotent-replay: true" "${again,,}"
	expect "   of the first response" "$paid" "$again"
	expect "the key for another payment: 422" '"code":"key_reuse"' "$(request 3)"
	again=$(for _ in 1 2; do curl -s "$slow" -H 'Idempotency-Key: order-2' -d '{"amount": 700}' & done; wait)
	expect "two at once: one pays" '"amount":700' "$again"
	expect "   the other gets 409" '"code":"in_progress"' "$again"
	counted 2
}
replayed() {
	local again
	again=$(request 1)
	[ "${again##*$'\n'}" = "$paid" ] || wrong "$1: the first payment's retry got: $again"
	ok "$1: the first payment's retry gets its response"
}

# client sends one request after the other, each with a key of its own, each twice, until it
# is told to stop; what it got goes to a file: status, status of the retry, same response?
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
	quietly compose up -d --no-deps --force-recreate proxy-2 # as with a new image
	ready proxy-2
	touch "$work/stop"
	wait "${pids[@]}"
	keys=$(cat "$work"/client.* | wc -l)
	failed=$(cat "$work"/client.* | grep -vc '^201 same$' || true)
	[ "$failed" = 0 ] || wrong "$failed of $keys failed: $(cat "$work"/client.* | sort | uniq -c)"
	ok "under load proxy-1 restarted, then proxy-2 made anew: $keys keys sent twice, none failed"
	counted $((before + keys))
}

store_away() { # store_away SERVICE
	local response
	quietly compose kill "$1"
	response=$(curl -si -m 20 "$entry/payments" -H "Idempotency-Key: away" -d '{"amount": 1}')
	expect "$1 was killed: a new key gets 503" '"code":"store_unavailable"' "$response"
	expect "   with Retry-After" "retry-after: " "${response,,}"
	expect "   what is not guarded passes" '"charges"' "$(curl -sf "$entry/payments")"
	quietly compose up -d "$1"
	healthy "$1" proxy-1 proxy-2
	reconnected() { [[ $(compose exec -T "$1" /idemproxy healthcheck --ready) != *"the store"* ]]; }
	for proxy in proxy-1 proxy-2; do await "$proxy reconnected" reconnected "$proxy"; done
	replayed "$1 is back"
}

proxy_crash() {
	local pid before
	[ -n "$engine" ] || return 0 # see confined
	before=$(docker inspect -f '{{.RestartCount}}' "$(container proxy-1)")
	pid=$(docker inspect -f '{{.State.Pid}}' "$(container proxy-1)")
	kill -9 "$pid"
	for i in 1 2 3 4; do replayed "proxy-1 crashed, request $i" >/dev/null; done
	came_back() { [ "$(docker inspect -f '{{.RestartCount}}' "$(container proxy-1)")" -gt "$before" ]; }
	await "started again" came_back
	healthy proxy-1
	ok "proxy-1 crashed (SIGKILL): the other responded at once, and Docker started it again"
}

with_redis() {
	heading "compose.yaml"
	up compose.yaml
	demo
	store_away redis
	counted 2
	proxy_crash
	rolling_restart 2
	replayed "after it all"
	down
}

with_postgres() {
	heading "compose.postgres.yaml"
	up compose.postgres.yaml
	demo
	store_away postgres
	counted 2
	down
}

observed() {
	heading "compose.observability.yaml"
	files=(compose.yaml compose.observability.yaml)
	quietly compose up -d prometheus entry
	healthy prometheus entry
	scraped() { [ "$(curl -sf 'http://127.0.0.1:9092/api/v1/query?query=sum(up)' | grep -c '"2"')" = 1 ]; }
	await "both scraped" scraped
	ok "Prometheus reads both proxies"
	expect "   and has our alerts" IdemproxyUnknownOutcome "$(curl -sf http://127.0.0.1:9092/api/v1/rules)"
	echo "      (Grafana was not run)"
	down
}

shop() { curl -skf -b "$work/cookies" -c "$work/cookies" "https://127.0.0.1:8443/$1" "${@:2}"; }

legacy() {
	local first
	heading "legacy/compose.yaml"
	files=(legacy/compose.yaml)
	sed 's/fingerprint: 15s/fingerprint: 10m/' deploy/docker/legacy/idemproxy.yaml >"$work/patient.yaml" # a restart may take longer
	quietly compose up -d || wrong "compose up"
	await "open" quietly shop ''
	first=$(shop 'index.php?route=checkout/confirm' -d 'x=37&y=12')
	expect "a click on the picture pays" "Thank you" "$first"
	quietly compose restart idemproxy
	await "open again" quietly shop ''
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
heading "all is as it should be, after ${SECONDS}s"

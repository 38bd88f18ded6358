# Everything one does with this repository. GNU make 4.3 or newer, Go 1.21 or newer, git.

# The go command fetches this Go like a module. The environment's GOTOOLCHAIN does not count: it
# is `local` on many machines. `make GOTOOLCHAIN=local …` takes your own Go, 1.27 or newer.
export GOTOOLCHAIN := go1.27.3

VERSION ?= $(shell git describe --tags --always --dirty 2>/dev/null || echo dev)
TOOL    := go tool -modfile=tools/go.mod

.DEFAULT_GOAL := help
.NOTPARALLEL: # several targets write bin/idemproxy
.PHONY: help build install image run test test-servers test-legacy test-differential clients test-deploy lint fmt fmt-check vet vuln tidy-check check-deploy check-release release-snapshot docker-e2e dist chart-sync kube-e2e bench chaos soak chaos-selftest fuzz clean

help: ## list the targets
	@awk -F ':.*## ' '/^[a-z0-9-]+:.*## / { printf "  make %-17s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

# Without symbols for debuggers, and without golang.org/x/net/trace, which gRPC would bring
# along: it uses text/template, for which the linker keeps every method. 24 MB, not 50.
BUILD := -trimpath -tags grpcnotrace -ldflags '-s -w -X main.version=$(VERSION)'

build: ## build bin/idemproxy, one static binary
	CGO_ENABLED=0 go build $(BUILD) -o bin/idemproxy ./cmd/idemproxy

# For targets that need the program as it is now, and compile only if it is older than its source.
bin/idemproxy: go.mod go.sum $(shell find cmd internal ! -name '*_test.go' ! -path '*/testdata*')
	@echo 'Building, which takes about two minutes the first time.'
	@$(MAKE) --no-print-directory build

PREFIX ?= /usr/local
TO      = $(subst $() ,\ ,$(DESTDIR)$(PREFIX))

install: bin/idemproxy ## install program and shell completions below PREFIX (/usr/local), or DESTDIR/PREFIX
	install -d $(addprefix $(TO)/,bin share/bash-completion/completions share/zsh/site-functions share/fish/vendor_completions.d)
	install -m 755 bin/idemproxy $(TO)/bin/idemproxy
	umask 022; bin/idemproxy completion bash >$(TO)/share/bash-completion/completions/idemproxy
	umask 022; bin/idemproxy completion zsh >$(TO)/share/zsh/site-functions/_idemproxy
	umask 022; bin/idemproxy completion fish >$(TO)/share/fish/vendor_completions.d/idemproxy.fish

IMAGE ?= idemproxy:local

image: ## build the container image, IMAGE (idemproxy:local), with Docker
	DOCKER_BUILDKIT=1 docker build --build-arg VERSION=$(VERSION) --build-arg REVISION=$$(git rev-parse HEAD 2>/dev/null) -t $(IMAGE) .

run: bin/idemproxy ## build and run the demo: a sample payments API with the proxy in front
	bin/idemproxy demo

test: ## test the program, with the race detector; fetches the services that takes
	scripts/test.sh

test-servers: ## test the stores on other versions of Redis and PostgreSQL, from conda-forge (needs micromamba)
	scripts/test-servers.sh

test-legacy: ## test the program in front of Apache, Tomcat, gunicorn and others, from Debian (root)
	scripts/test.sh legacy

test-differential: ## compare direct and proxied requests to FastAPI, Flask, Express and Go servers
	scripts/test.sh differential

clients: ## test the program with clients from Debian and npm, and write docs/clients.md (root)
	scripts/test.sh clients

test-deploy: ## test what is deployed: chart, image, compose files, control page
	scripts/test.sh deploy

FUZZTIME ?= 60s

fuzz: ## run every fuzz target in turn, FUZZTIME each (60s)
	scripts/fuzz.sh $(FUZZTIME)

BENCH ?= -write
CADDY := 2.11.9

bench: .cache/caddy-$(CADDY)/caddy ## measure it beside other proxies, in six minutes, and write docs/performance.md (first builds Caddy, which takes minutes)
	services=$$(scripts/services.sh bench); PATH="$$PATH$${services:+:$$services}:$(CURDIR)/$(<D)" go run ./bench $(BENCH)

.cache/caddy-$(CADDY)/caddy: # without it the benchmark leaves Caddy out, and says so
	-GOBIN=$(CURDIR)/$(@D) CGO_ENABLED=0 go install -trimpath -ldflags '-X github.com/caddyserver/caddy/v2.CustomVersion=$(CADDY)' github.com/caddyserver/caddy/v2/cmd/caddy@v$(CADDY)

CHAOS ?= -time 2m

chaos: ## break everything around the program on each store, and judge what it did, with CHAOS (-time 2m; takes three minutes)
	@$(BREAK) $(CHAOS)

SOAK ?= -time 5m -keys 200000 -faults 500 -write

soak: ## the same on all kinds of stores for about an hour, with SOAK (-time 5m -keys 200000 -faults 500 -write), and write docs/chaos.md
	@$(BREAK) -store all $(SOAK)

chaos-selftest: ## test the judge of make chaos: it must find the faults of broken copies of the program
	@$(BREAK) -selftest -time 90s

BREAK = services=$$(scripts/services.sh bench); PATH="$$PATH$${services:+:$$services}" go run ./test/chaos

fmt: ## format the Go code
	$(TOOL) gofumpt -w .

fmt-check: ## fail, with the difference, if the Go code is not formatted
	@diff=$$($(TOOL) gofumpt -d .) && [ -z "$$diff" ] || { echo "$$diff"; echo 'Not formatted: run make fmt.'; exit 1; }

vet: ## run go vet
	go vet ./...
	go -C test/deploy vet ./...

lint: ## run the linters of .golangci.yml (their first build takes minutes)
	$(TOOL) golangci-lint run
	cd test/deploy && go tool -modfile=../../tools/go.mod golangci-lint run

vuln: ## look for known vulnerabilities that the program reaches
	scripts/vulndb.sh
	$(TOOL) govulncheck -db "file://$(CURDIR)/.cache/vulndb" ./...

tidy-check: ## fail, with the difference, if go.mod or go.sum is not tidy
	go mod tidy -diff
	go -C tools mod tidy -diff
	go -C tools/release mod tidy -diff
	go -C test/deploy mod tidy -diff

check-deploy: ## check and test the alerts, and the dashboard's queries, with promtool
	scripts/check-deploy.sh

docker-e2e: ## build the image and run the compose files on a real Docker engine
	scripts/docker-e2e.sh

chart-sync: ## bring the chart's README, schema and copies up to date with what they are made of
	cd test/deploy && UPDATE_GOLDEN=1 go test -count=1 -run 'TestCopies|TestSchemaHolds|TestReadme' ./chart

kube-e2e: ## run the chart on a real Kubernetes node, made here (root; not part of make test)
	scripts/kube-e2e.sh

check-release: ## check .goreleaser.yaml
	go -C tools/release test

release-snapshot: ## make archives and packages in dist/release, and publish nothing (the tool's first build takes minutes)
	COMMIT=$$(git rev-parse --short HEAD) go tool -modfile=tools/release/go.mod goreleaser release --snapshot --clean --skip=publish

dist: build ## write shell completions and the licences of what is in the program to dist/
	mkdir -p dist/completions
	scripts/notices.sh >dist/THIRD-PARTY-NOTICES
	for shell in bash zsh fish powershell; do bin/idemproxy completion $$shell >dist/completions/idemproxy.$$shell || exit 1; done

clean: ## remove what the other targets made
	rm -rf bin dist .cache

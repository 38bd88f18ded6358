# Development tasks. Needs GNU make 4.3 or newer, Go 1.21 or newer, and git.

# The go command downloads this toolchain. The environment's GOTOOLCHAIN is ignored, because many
# machines set it to `local`. To use your own Go (1.27 or newer), run `make GOTOOLCHAIN=local ...`.
export GOTOOLCHAIN := go1.27.3

VERSION ?= $(shell scripts/version.sh)
TOOL    := go tool -modfile=tools/go.mod

.DEFAULT_GOAL := help
.NOTPARALLEL: # several targets write bin/idemproxy
.PHONY: help build install image run generate test cover abuse clients lint fmt fmt-check vet vuln tidy-check check-deploy check-release release-snapshot release release-e2e docker-e2e dist kube-e2e bench fault-table chaos soak chaos-selftest fuzz clean

help: ## list the targets
	@awk -F ':.*## ' '/^[a-z0-9-]+:.*## / { printf "  make %-17s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

# Leave out local paths and debug symbols.
BUILD := -trimpath -ldflags '-s -w -X main.version=$(VERSION)'

build: ## build the static binary bin/idemproxy
	CGO_ENABLED=0 go build $(BUILD) -o bin/idemproxy ./cmd/idemproxy

# Unlike build, this target compiles only if a source file is newer than the binary.
bin/idemproxy: go.mod go.sum $(shell find cmd internal ! -name '*_test.go' ! -path '*/testdata*')
	@echo 'Building, which takes about two minutes the first time.'
	@$(MAKE) --no-print-directory build

PREFIX ?= /usr/local
DEST    = $(subst $() ,\ ,$(DESTDIR)$(PREFIX))

install: bin/idemproxy ## install the binary and shell completions under DESTDIR/PREFIX (default /usr/local)
	install -d $(addprefix $(DEST)/,bin share/bash-completion/completions share/zsh/site-functions share/fish/vendor_completions.d)
	install -m 755 bin/idemproxy $(DEST)/bin/idemproxy
	umask 022; bin/idemproxy completion bash >$(DEST)/share/bash-completion/completions/idemproxy
	umask 022; bin/idemproxy completion zsh >$(DEST)/share/zsh/site-functions/_idemproxy
	umask 022; bin/idemproxy completion fish >$(DEST)/share/fish/vendor_completions.d/idemproxy.fish

IMAGE ?= idemproxy:local

image: ## build the container image with Docker, tagged IMAGE (default idemproxy:local)
	DOCKER_BUILDKIT=1 docker build --build-arg VERSION=$(VERSION) --build-arg REVISION=$$(git rev-parse HEAD 2>/dev/null) \
		--build-arg SOURCE_URL=$(SOURCE_URL) $(IMAGE_FLAGS) -t $(IMAGE) .

run: bin/idemproxy ## build and run the demo, a sample payments API behind the proxy
	bin/idemproxy demo

CHART := deploy/helm/idemproxy

# Run only the tests that write files. Others would fail, because they were compiled with the old schema.
generate: ## update the schemas, reference pages, golden files, and the chart's README and copies (needs only Go)
	UPDATE_GOLDEN=1 CGO_ENABLED=0 go test -trimpath -count=1 -vet=off \
		-run '^Test(Schema|ChartSchema|Fixtures|Reference|MetricsReference|Dashboard)$$' ./internal/config ./internal/metrics ./cmd/idemproxy
	cp deploy/prometheus/rules.yaml $(CHART)/files/rules.yaml
	cp deploy/grafana/idemproxy.json $(CHART)/files/dashboard.json
	go -C test/deploy tool helm-docs --log-level warning --chart-search-root ../../$(CHART)

SUITE := # set on the command line; CONTRIBUTING.md lists the suites

test: ## run the unit and end-to-end tests (needs Redis and PostgreSQL), or SUITE=race, integration, deploy, ...
	@scripts/test.sh $(SUITE)

cover: ## measure the coverage of make test, and write .cache/cover/index.html
	scripts/test.sh cover

abuse: ## run attacks and heavy legitimate load against a proxy with limited memory; ABUSE=-write updates the docs
	scripts/test.sh abuse $(ABUSE)

clients: ## test third-party clients and write docs/guides/clients.md (needs installed Debian packages)
	scripts/test.sh clients

FUZZTIME ?= 60s

fuzz: ## run each fuzz target for FUZZTIME (default 60s)
	scripts/fuzz.sh $(FUZZTIME)

BENCH ?= -write
CADDY := 2.11.9

bench: .cache/caddy-$(CADDY)/caddy ## benchmark against other proxies and write docs/concepts/performance.md (ten minutes, after building Caddy)
	PATH="$(CURDIR)/$(<D):$$PATH" scripts/services.sh performance go run ./bench $(BENCH)

FAULTS ?= -write

fault-table: .cache/caddy-$(CADDY)/caddy ## count the operations that faults duplicate or fail, and write the fault table (two minutes, after building Caddy)
	PATH="$(CURDIR)/$(<D):$$PATH" scripts/services.sh bench go run ./bench/faults $(FAULTS)

.cache/caddy-$(CADDY)/caddy: # if this fails, the benchmarks report Caddy as missing
	-GOBIN=$(CURDIR)/$(@D) CGO_ENABLED=0 go install -trimpath -ldflags '-X github.com/caddyserver/caddy/v2.CustomVersion=$(CADDY)' github.com/caddyserver/caddy/v2/cmd/caddy@v$(CADDY)

CHAOS ?= -time 2m

chaos: ## inject faults on each store and check the guarantees; set flags in CHAOS (three minutes)
	@$(RUN_CHAOS) $(CHAOS)

SOAK ?= -time 5m -keys 100000 -faults 500 -write

soak: ## run chaos on every store configuration and write test/chaos/README.md; set flags in SOAK (two to four hours)
	@$(RUN_CHAOS) -store all $(SOAK)

chaos-selftest: ## verify that the chaos checker detects deliberately broken builds (mutants)
	@$(RUN_CHAOS) -selftest -time 90s

RUN_CHAOS = scripts/services.sh chaos go run ./test/chaos

fmt: ## format the Go code
	$(TOOL) gofumpt -w .

fmt-check: ## fail with a diff if the Go code is not formatted
	@diff=$$($(TOOL) gofumpt -d .) && [ -z "$$diff" ] || { echo "$$diff"; echo 'Not formatted: run make fmt.'; exit 1; }

vet: ## run go vet, also for a 32-bit platform
	go vet ./...
	go -C test/deploy vet ./...
	CGO_ENABLED=0 GOOS=linux GOARCH=386 go vet -gcflags 'all=-N -l -dwarf=false' ./cmd/... ./internal/...

lint: ## run the linters in .golangci.yml (the first run takes minutes to build them)
	$(TOOL) golangci-lint run
	cd test/deploy && go tool -modfile=../../tools/go.mod golangci-lint run

vuln: ## check for known vulnerabilities with govulncheck
	scripts/vulndb.sh
	$(TOOL) govulncheck -db "file://$(CURDIR)/.cache/vulndb" ./...

tidy-check: ## fail with a diff if a go.mod or go.sum is not tidy
	go mod tidy -diff
	go -C tools mod tidy -diff
	go -C test/deploy mod tidy -diff

PROMTOOL := scripts/services.sh promtool promtool

check-deploy: ## check the alerts and dashboard queries with promtool
	$(PROMTOOL) check rules --lint-fatal deploy/prometheus/rules.yaml internal/metrics/testdata/dashboard_queries.yaml
	$(PROMTOOL) test rules deploy/prometheus/rules_test.yaml

docker-e2e: ## build the image and run the Compose files under load (needs root; FULL=1 adds longer scenarios)
	test/rigs/docker-e2e.sh

kube-e2e: ## test the chart and manifests on a temporary Kubernetes cluster; FULL=1 adds long scenarios (needs root)
	test/rigs/kube-e2e.sh

check-release: ## check the GitHub workflows with actionlint, and .ci/run, the release scripts and the entry script with ShellCheck
	scripts/release-tools.sh actionlint .github/workflows/*.yaml
	scripts/release-tools.sh shellcheck --severity=warning scripts/release*.sh scripts/conda-env.sh test/rigs/release-e2e.sh scripts/version.sh .ci/run deploy/entrypoint/entrypoint.sh

release-snapshot: ## build archives, packages and SBOMs in dist/release (needs micromamba, or GoReleaser and Syft)
	VERSION=$(VERSION) scripts/release-tools.sh scripts/release.sh build

release: ## build a tagged commit, push its image and chart to REPOSITORY, and sign everything
	VERSION=$(VERSION) REPOSITORY='$(REPOSITORY)' scripts/release-tools.sh scripts/release.sh publish

release-e2e: ## publish a release to a temporary registry, then verify, install and run it (needs root)
	test/rigs/release-e2e.sh

dist: build ## write shell completions and third-party licenses to dist/
	mkdir -p dist/completions
	scripts/notices.sh >dist/THIRD-PARTY-NOTICES
	for shell in bash zsh fish powershell; do bin/idemproxy completion $$shell >dist/completions/idemproxy.$$shell || exit 1; done

clean: ## remove build output and .cache
	rm -rf bin dist .cache

//go:build linux

package docker

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"sigs.k8s.io/yaml"

	"idemproxy/test/deploy/traffic"
	"idemproxy/test/support/testenv"
)

// This file follows docs/guides/compose.md in projects of several shapes. Their applications exit
// immediately on SIGTERM.

// A page is the path of a document, relative to docs.
type page string

const (
	oneContainer page = "../deploy/entrypoint/README.md"
	guide        page = "guides/compose.md"
	reference    page = "../deploy/docker/README.md"
	changingKeys page = "operations/upgrades.md"
	runbook      page = "operations/unknown-outcomes.md"
)

// rules returns the path of the guide's configuration file.
func (p *project) rules() string { return p.proxy + "/idemproxy.yaml" }

// adapt replaces the word app in a page's text with the name of the guarded service.
func (p *project) adapt(text string) string {
	return regexp.MustCompile(`\bapp\b`).ReplaceAllString(text, p.service)
}

// block returns the page's first code block that contains text.
func (d page) block(t *testing.T, text string) string {
	t.Helper()
	for _, m := range regexp.MustCompile("(?s)```.*?\n(.*?)```").FindAllStringSubmatch(read(t, root+"/docs/"+string(d)), -1) {
		if strings.Contains(m[1], text) {
			return m[1]
		}
	}
	t.Fatalf("%s has no block with %q", d, text)
	return ""
}

// A shape is a kind of project that users have. In its text, ENV stands for the application's
// environment.
type shape struct {
	compose string            // the project before the guide
	files   map[string]string // its other files
	service string            // the service to guard, if it is not app
	// adopt does what steps 1 to 4 ask of this shape, beyond pasting.
	adopt func(*testing.T, *project)
	// balance does the same for step 8. If it is nil, the shape has its own load balancer.
	balance func(*testing.T, *project)
	deploy  []string // the arguments of redeploy.sh
	// check, if set, tests what is special about the shape, after step 6.
	check func(*testing.T, *project)
	// neighbor, if set, starts another service or project on a network that both share, after
	// step 5.
	neighbor func(*testing.T, *project, shape) *project
}

const shopService = `app: {image: "shop:1", environment: ENV`

var shapes = map[string]shape{
	"published port": {
		compose:  `services: {` + shopService + `, ports: ["127.0.0.1:8080:3000"]}, redis: {image: "redis:7-alpine"}}`,
		adopt:    publishProxy,
		balance:  publishEntry,
		deploy:   []string{"app"},
		neighbor: guardSecondService,
	},
	"named networks": {
		compose: `{services: {` + shopService + `, ports: ["127.0.0.1:8080:3000"], networks: [front, back]}}, networks: {front: {}, back: {}}}`,
		adopt: func(t *testing.T, p *project) {
			p.replaceDefaultNetwork(t, "front: {}, back: {}")
			publishProxy(t, p)
		},
		balance: publishEntry,
		deploy:  []string{"app"},
		check:   checkAdminSite,
	},
	"php-fpm": {
		compose: `services: {app: {image: "php:8.2-fpm", environment: ENV, volumes: ["./index.php:/index.php:ro"]}, ` + nginxService + `}`,
		files: map[string]string{
			"index.php": phpShop,
			"nginx.conf": `server { location / { fastcgi_pass app:9000; fastcgi_param SCRIPT_FILENAME /index.php;
				fastcgi_param REQUEST_METHOD $request_method; fastcgi_param QUERY_STRING $query_string; } }`,
		},
		service: "nginx",
		adopt: func(t *testing.T, p *project) {
			p.edit(t, p.rules(), ":3000", ":80")
			publishProxy(t, p)
		},
		balance: publishEntry,
		deploy:  []string{"app", "nginx"},
	},
	"nginx in front": {
		compose: `services: {` + shopService + `}, ` + nginxService + `}`,
		files:   map[string]string{"nginx.conf": `server { location / { proxy_pass http://app:3000; } }`},
		adopt:   pointNginxAtProxy,
		balance: pointNginxAtEntry,
		deploy:  []string{"app"},
	},
	"shared default network": {
		compose: `{networks: {default: {name: a-shared, external: true}}, services: {` + shopService + `}, ` + nginxService + `}}`,
		files:   map[string]string{"nginx.conf": `server { location / { proxy_pass http://app:3000; } }`},
		adopt:   pointNginxAtProxy,
		balance: pointNginxAtEntry,
		deploy:  []string{"app"},
		neighbor: func(t *testing.T, _ *project, s shape) *project { // it follows the whole guide too
			staging := newUserProject(t, s)
			staging.paste(t)
			s.adopt(t, staging)
			staging.addSecondInstance(t, s)
			return staging
		},
	},
	"migration": {
		compose: `services: {` + shopService + `, ports: ["127.0.0.1:8080:3000"], depends_on: {migrate: {condition: service_completed_successfully}}},
			migrate: {image: "redis:7-alpine", command: [sh, /project/migrate.sh], volumes: [".:/project"]}}`,
		files:   map[string]string{"migrate.sh": "echo 1 >/project/schema"},
		adopt:   publishProxy,
		balance: publishEntry,
		deploy:  []string{"app"},
		check:   checkMigration,
	},
	"Traefik": {
		compose: traefikProject(oneRouter),
		adopt:   moveTraefikLabels,
		deploy:  []string{"app"},
		neighbor: func(t *testing.T, _ *project, _ shape) *project { // it has no proxy
			staging := newUserProject(t, shape{compose: `{networks: {web: {name: web, external: true}},
				services: {` + shopService + `, networks: [web], ports: ["127.0.0.1:8080:3000"]}}}`})
			staging.up(t)
			return staging
		},
	},
	"Traefik with two routers": {
		compose: traefikProject(twoRouters),
		adopt:   moveTraefikLabels,
		deploy:  []string{"app"},
		neighbor: func(t *testing.T, _ *project, s shape) *project { // it pastes the same labels
			staging := newUserProject(t, s)
			staging.merge(t, "networks: {web: {external: true}}")
			staging.paste(t)
			s.adopt(t, staging)
			staging.addSecondInstance(t, s)
			return staging
		},
	},
}

func publishProxy(t *testing.T, p *project) { p.movePort(t, p.service, p.proxy) }

func publishEntry(t *testing.T, p *project) { p.movePort(t, p.proxy, p.proxy+"-entry") }

// guardSecondService follows the whole guide again, for a second service in the same project.
func guardSecondService(t *testing.T, first *project, s shape) *project {
	p := *first
	p.service, p.proxy, p.url, p.provider = "billing", "billing-idemproxy", "http://"+p.host+":8081", newProvider(t)
	p.merge(t, fmt.Sprintf(`services: {billing: {image: "shop:1", environment: {LISTEN: ":3000", PROVIDER_URL: %q}}}`, p.provider.URL))
	p.paste(t)
	p.addIdentity(t)
	s.adopt(t, &p)
	p.up(t)
	p.wantRejected(t, p.redeploy(p.proxy), p.proxy, "no other instance")

	// A client may send the same key to both services.
	paid := first.pay(t)
	if res := traffic.Pay(t.Context(), client, p.url, paid.key, 0); res.Replayed || p.provider.Charges(paid.key) != 1 {
		t.Errorf("the second service answered the first one's key with %v", res)
	}
	p.addSecondInstance(t, s)
	first.proxies = first.proxy
	return &p
}

// checkAdminSite adds a service that extends the application, and listens on the same port. It
// stays for the rest of the test.
func checkAdminSite(t *testing.T, p *project) {
	networks := find(t, read(t, root+"/docs/"+string(guide)), `networks: !override \[default]`)
	p.write(t, "compose.override.yaml", fmt.Sprintf("services: {admin: {extends: {file: compose.yaml, service: app}, environment: {PROVIDER_URL: %q}, %s}}",
		newProvider(t).URL, strings.Replace(networks, "default", "front, back", 1)))
	p.up(t)
}

// A guarded admin site that extends the application must not keep the application's alias.
func TestGuardedCopyHasOnlyItsOwnAlias(t *testing.T) {
	parallel(t)
	p := newUserProject(t, shapes["published port"])
	p.paste(t)
	publishProxy(t, p)
	admin := *p
	admin.service, admin.proxy, admin.url, admin.provider = "admin", "admin-idemproxy", "http://"+p.host+":8081", newProvider(t)
	p.merge(t, fmt.Sprintf("services: {admin: {extends: app, environment: {PROVIDER_URL: %q}}}", admin.provider.URL))
	admin.paste(t)
	publishProxy(t, &admin)

	tag := strings.Trim(find(t, read(t, root+"/docs/"+string(reference)), "`networks: !override`"), "`")
	p.edit(t, "compose.yaml", `(?m)^(    extends: app\n    )networks:`, "${1}"+tag)
	p.up(t)
	admin.awaitApplication(t)
	wantOwnPayments(t, p, &admin)
}

func pointNginxAtProxy(t *testing.T, p *project) {
	p.merge(t, "services: {nginx: {"+find(t, read(t, root+"/docs/"+string(guide)), `networks: \[default, idemproxy-http]`)+"}}")
	host := find(t, read(t, root+"/docs/"+string(guide)), `proxy_set_header Host \$host;`)
	p.edit(t, "nginx.conf", "proxy_pass [^;]*;", strings.ReplaceAll(host+guide.block(t, "resolver"), "$", "$$"))
}

func pointNginxAtEntry(t *testing.T, p *project) {
	p.edit(t, "nginx.conf", `\$proxy \S+:`, "$$proxy app-idemproxy-entry:")
	p.compose(t, "restart", "nginx")
}

// replaceDefaultNetwork does what step 1 asks of a service that lists its networks.
func (p *project) replaceDefaultNetwork(t *testing.T, networks string) {
	t.Helper()
	for _, service := range []string{p.service, p.proxy} {
		p.merge(t, fmt.Sprintf("services: {%s: {networks: {default: null, %s}}}", service, networks))
	}
}

// wantOwnPayments checks that each project's own application executes all of its payments.
func wantOwnPayments(t *testing.T, projects ...*project) {
	t.Helper()
	for _, p := range projects {
		result := traffic.Start(t, traffic.Options{URL: p.url, Provider: p.provider, SendOnce: true})
		result.Await("more payments", func(r traffic.Result) bool { return r.Completed >= 100 })
		keys := result.Stop().Keys
		if strayed := slices.DeleteFunc(slices.Clone(keys), func(key string) bool { return p.provider.Charges(key) == 1 }); len(strayed) > 0 {
			t.Errorf("%d of %d payments were not executed by their own project", len(strayed), len(keys))
		}
	}
}

// The labels of two applications. HOST and NAME stand for values that differ between projects. The
// second application names its Traefik service, and its user forgets to delete that label.
const (
	oneRouter  = "'traefik.http.routers.shop-NAME.rule=Host(`HOST`)', 'traefik.http.services.shop.loadbalancer.server.port=3000'"
	twoRouters = "'traefik.http.routers.site-NAME.rule=Host(`HOST`)', 'traefik.http.routers.api-NAME.rule=Host(`HOST`) && Path(`/payments`)', " +
		"'traefik.http.services.backend.loadbalancer.server.port=3000'"
)

func traefikProject(labels string) string {
	return `{networks: {web: {name: web}}, services: {` + shopService + `, networks: [web], labels: [traefik.enable=true, ` + labels + `]},
		traefik: {image: "traefik:v3.7", ports: ["127.0.0.1:8080:80"], networks: [web], volumes: ["${SANDBOX}/docker.sock:/var/run/docker.sock"],
		command: [--entrypoints.web.address=:80, --providers.docker.exposedbydefault=false]}}}`
}

// traefikLabels returns the labels that the guide asks the proxy to have.
func (p *project) traefikLabels(t *testing.T) []string {
	t.Helper()
	var file struct {
		Services struct{ App struct{ Labels []string } }
	}
	var pasted struct{ Labels []string }
	check(t, yaml.Unmarshal([]byte(read(t, filepath.Join(p.dir, "compose.yaml"))), &file))
	check(t, yaml.Unmarshal([]byte(guide.block(t, "traefik.docker.network")), &pasted))
	own := slices.DeleteFunc(file.Services.App.Labels, func(label string) bool { return strings.Contains(label, ".services.shop.") })
	labels := slices.Clone(own)
	for _, label := range pasted.Labels {
		if !strings.Contains(label, "ROUTER") {
			labels = append(labels, label)
			continue
		}
		for _, m := range regexp.MustCompile(`routers\.([\w-]+)\.rule`).FindAllStringSubmatch(strings.Join(own, " "), -1) {
			labels = append(labels, strings.Replace(label, "ROUTER", m[1], 1))
		}
	}
	return labels
}

// setProxyLabels gives the proxy the labels, which are a list or a map, and the application none.
func (p *project) setProxyLabels(t *testing.T, labels any) {
	t.Helper()
	text, err := json.Marshal(labels)
	check(t, err)
	p.merge(t, fmt.Sprintf("services: {app: {labels: null}, app-idemproxy: {labels: %s}}", text))
}

func moveTraefikLabels(t *testing.T, p *project) {
	p.replaceDefaultNetwork(t, "web: {}")
	p.setProxyLabels(t, p.traefikLabels(t))
}

// Compose doesn't expand the keys of a map, so all projects would have the same service.
func TestTraefikLabelsAsMapFailLoudly(t *testing.T) {
	parallel(t)
	oneTraefik.Lock()
	t.Cleanup(oneTraefik.Unlock)
	p := newUserProject(t, shapes["Traefik"])
	p.paste(t)
	p.replaceDefaultNetwork(t, "web: {}")
	labels := map[string]string{}
	for _, label := range p.traefikLabels(t) {
		name, value, _ := strings.Cut(label, "=")
		labels[name] = value
	}
	p.setProxyLabels(t, labels)
	p.compose(t, "up", "--detach", "--wait")
	testenv.Eventually(t, "Traefik reports the missing service", func() bool {
		return strings.Contains(p.compose(t, "logs", "traefik"), `-app-idemproxy@docker\" does not exist`)
	})
	if res := traffic.Get(t.Context(), client, p.url+"/payments"); res.Status != http.StatusNotFound {
		t.Errorf("got %v, want 404", res)
	}
}

// The application has two Traefik routers: one for payments, with an IP allowlist, and a public one
// for another port. Both use the middleware "tag". The proxy's container must define it too,
// because the application's labels disappear while its container is replaced.
func TestTraefikRouterForAnotherPort(t *testing.T) {
	parallel(t)
	oneTraefik.Lock()
	t.Cleanup(oneTraefik.Unlock)
	const (
		shared   = "'traefik.http.middlewares.tag.headers.customresponseheaders.Tag=1'"
		payments = "'traefik.http.routers.pay.rule=Host(`HOST`)', 'traefik.http.routers.pay.middlewares=office,tag', " +
			"'traefik.http.middlewares.office.ipallowlist.sourcerange=10.0.0.0/8,172.16.0.0/12,192.168.0.0/16'"
		public = "'traefik.http.routers.public.rule=Host(`public.example`)', traefik.http.routers.public.middlewares=tag, " +
			"traefik.http.routers.public.service=public, traefik.http.services.public.loadbalancer.server.port=4000"
	)
	p := newUserProject(t, shape{compose: traefikProject(shared + ", " + payments)})
	p.paste(t)
	moveTraefikLabels(t, p)
	find(t, read(t, root+"/docs/"+string(guide)), "leave that router and its Traefik service where they are")
	p.merge(t, `services: {app: {environment: {LISTEN: ":3000 :4000"}, labels: [traefik.enable=true, traefik.docker.network=web, `+shared+", "+public+"]}}")
	p.up(t)
	p.testRedeploy(t)

	// Only a request from Traefik's own container has an address outside the allowlist.
	for host, want := range map[string]string{p.host: "403 Forbidden", "public.example": ":4000"} {
		testenv.Eventually(t, "a stranger's request for "+host+" gets "+want, func() bool {
			out, _ := p.command("docker", "compose", "exec", "-T", "traefik", "wget", "-SO-", "--header", "Host: "+host, "http://127.0.0.1/payments").CombinedOutput()
			return strings.Contains(string(out), want)
		})
	}
}

// oneTraefik lets one test with Traefik run at a time, because Traefik sees the labels of all.
var oneTraefik sync.Mutex

// checkMigration deploys with a migration that fails, and then with one that succeeds.
func checkMigration(t *testing.T, p *project) {
	before := p.container(t, "app")
	p.flawless(t, func() {
		p.write(t, "migrate.sh", "echo the migration failed; exit 1")
		p.wantRejected(t, p.follow(t, guide, "migrate"), "app", "the migration failed")
		p.write(t, "migrate.sh", "echo 2 >/project/schema")
		run(t, p.follow(t, guide, "migrate"))
	})
	if schema := read(t, filepath.Join(p.dir, "schema")); schema != "2\n" || p.container(t, "app") == before {
		t.Errorf("got schema %q, want 2 and a new container", schema)
	}
}

const nginxService = `nginx: {image: "nginx:1.28", ports: ["127.0.0.1:8080:80"], depends_on: [app], volumes: ["./nginx.conf:/etc/nginx/conf.d/default.conf:ro"]}`

// phpShop is a PHP version of command shop.
const phpShop = `<?php
if ($_SERVER['REQUEST_METHOD'] == 'POST') {
    file_get_contents(getenv('PROVIDER_URL') . '/?id=' . ($_GET['id'] ?? ''));
    usleep(1000 * (int) ($_GET['slow'] ?? 0));
    http_response_code(201);
}
echo bin2hex(random_bytes(16));
`

// newUserProject returns a project of the given shape, without the proxy. It doesn't start it.
func newUserProject(t *testing.T, s shape) *project {
	t.Helper()
	p := openProject(t)
	p.provider, p.service = newProvider(t), cmp.Or(s.service, "app")
	p.proxy = p.service + "-idemproxy"
	p.write(t, "compose.yaml", "{}")
	env := fmt.Sprintf(`{LISTEN: ":3000", BOOT_DELAY: 2s, PROVIDER_URL: %q}`, p.provider.URL)
	p.merge(t, strings.NewReplacer("ENV", env, "HOST", p.host, "NAME", strings.ReplaceAll(p.host, ".", "-"), "\t", " ").Replace(s.compose))
	for name, text := range s.files {
		p.write(t, name, text)
	}
	return p
}

// paste adds the guide's services, its configuration file, and redeploy.sh to the project.
func (p *project) paste(t *testing.T) {
	t.Helper()
	p.merge(t, p.adapt(guide.block(t, "appendonly")))
	p.write(t, p.rules(), p.adapt(guide.block(t, "key_prefix")))
	p.edit(t, p.rules(), `(?m)^store:\n`, "${0}  "+storeTimeout+"\n")
	run(t, exec.Command("cp", root+"/deploy/docker/redeploy.sh", p.dir))
}

// addIdentity chooses the identity that package traffic sends.
func (p *project) addIdentity(t *testing.T) {
	t.Helper()
	p.edit(t, p.rules(), `replay_scope_headers: \[Authorization\].*`, "identity_header: X-Account\n    replay_scope_headers: []")
}

// ports returns the ports that a service publishes in compose.yaml.
func (p *project) ports(t *testing.T, service string) []string {
	t.Helper()
	var file struct {
		Services map[string]struct{ Ports []string }
	}
	check(t, yaml.Unmarshal([]byte(read(t, filepath.Join(p.dir, "compose.yaml"))), &file))
	return file.Services[service].Ports
}

func (p *project) setPorts(t *testing.T, service string, ports []string) {
	t.Helper()
	text, err := json.Marshal(ports)
	check(t, err)
	p.merge(t, fmt.Sprintf("services: {%s: {ports: %s}}", service, text))
}

// movePort moves the clients' port to another service, and leaves any other port where it is.
func (p *project) movePort(t *testing.T, from, to string) {
	t.Helper()
	published := strings.TrimPrefix(p.url, "http://") + ":"
	p.setPorts(t, from, slices.DeleteFunc(p.ports(t, from), func(port string) bool { return strings.HasPrefix(port, published) }))
	p.setPorts(t, to, []string{published + "8080"})
}

// addStatusPage adds the settings of the status page, to which step 7 links.
func (p *project) addStatusPage(t *testing.T) {
	t.Helper()
	run(t, p.follow(t, reference, "/dev/urandom"))
	before := p.ports(t, p.proxy)
	p.merge(t, p.adapt(reference.block(t, "CONTROL_LISTEN: ")))
	p.setPorts(t, p.proxy, append(before, p.ports(t, p.proxy)...))
}

// wantStatusPage checks that the control API accepts the token from addStatusPage.
func (p *project) wantStatusPage(t *testing.T) {
	t.Helper()
	testenv.Eventually(t, "the status page accepts the token", func() bool {
		return p.shell(`curl -f -H "Authorization: Bearer $(cat private/control.token)" http://`+p.host+":9091/api/status").Run() == nil
	})
}

// awaitReload waits until the last line that step 7 finds in the log contains result.
func (p *project) awaitReload(t *testing.T, result string) {
	t.Helper()
	testenv.Eventually(t, "the last line of step 7 says "+result, func() bool {
		out, _ := p.follow(t, guide, "--since 1m").Output() // grep fails until there is a line
		lines := strings.Split(strings.TrimSpace(string(out)), "\n")
		return strings.Contains(lines[len(lines)-1], result)
	})
}

// editRules follows step 7: it adds a route, and replaces the proxy to turn on the status page.
func (p *project) editRules(t *testing.T) {
	t.Helper()
	p.edit(t, p.rules(), `\z`, guide.block(t, "ttl: 72h"))
	p.awaitReload(t, "configuration reloaded")

	p.addStatusPage(t)
	run(t, p.follow(t, guide, "--force-recreate"))
	p.wantStatusPage(t)
	p.awaitApplication(t)
}

// addSecondInstance follows step 8.
func (p *project) addSecondInstance(t *testing.T, s shape) {
	t.Helper()
	p.merge(t, p.adapt(guide.block(t, "idemproxy-entry")))
	p.merge(t, p.adapt("services: {app-idemproxy: {depends_on: {app: {restart: null}}}}"))
	if s.balance == nil {
		p.merge(t, "{services: {app-idemproxy-entry: null}, networks: {idemproxy-entry: null}}")
	} else {
		run(t, exec.Command("cp", "-R", root+"/deploy/docker/haproxy", p.dir))
		s.balance(t, p)
	}
	p.up(t)
}

// merge applies settings to compose.yaml as a JSON merge patch (RFC 7386), in which null deletes.
func (p *project) merge(t *testing.T, settings string) {
	t.Helper()
	// The YAML library drops tags, so a plain string stands in for this one.
	const reset, placeholder = "!reset []", "RESET"
	prepare := strings.NewReplacer(reset, placeholder, `"127.0.0.1:`, `"`+p.host+":")
	var file, patch any
	check(t, yaml.Unmarshal([]byte(prepare.Replace(read(t, filepath.Join(p.dir, "compose.yaml")))), &file))
	check(t, yaml.Unmarshal([]byte(prepare.Replace(settings)), &patch))

	text, err := yaml.Marshal(merged(file, patch))
	check(t, err)
	p.write(t, "compose.yaml", strings.ReplaceAll(string(text), placeholder, reset))
}

func merged(target, patch any) any {
	into, ok := target.(map[string]any)
	from, isMap := patch.(map[string]any)
	if !ok || !isMap {
		return patch
	}
	for key, value := range from {
		into[key] = merged(into[key], value)
		if value == nil {
			delete(into, key)
		}
	}
	return into
}

// follow returns a command that runs the page's first block that contains text.
func (p *project) follow(t *testing.T, d page, text string) *exec.Cmd {
	t.Helper()
	ours := strings.NewReplacer("http://127.0.0.1:8080", p.url, "Authorization: Bearer key-of-acme", "X-Account: acme")
	return p.command("sh", "-ec", ours.Replace(p.adapt(d.block(t, text))))
}

// isReplayed runs the check of step 5.
func (p *project) isReplayed(t *testing.T) bool {
	t.Helper()
	out, err := p.follow(t, guide, "key-of-acme").Output()
	return err == nil && strings.Contains(strings.ToLower(string(out)), "x-idempotent-replay: true")
}

// TestGuide follows all steps of the guide in order, including the optional ones.
func TestGuide(t *testing.T) {
	parallel(t)
	// Docker resolves a name on the first network that has it, in alphabetical order.
	docker(t, "network", "create", "a-shared")
	t.Cleanup(func() { docker(t, "network", "rm", "a-shared") })
	for name, s := range shapes {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			if strings.HasPrefix(name, "Traefik") {
				oneTraefik.Lock()
				t.Cleanup(oneTraefik.Unlock)
			}
			p := newUserProject(t, s)
			p.up(t)
			if p.isReplayed(t) {
				t.Fatal("the guide's check passes without the proxy")
			}
			p.paste(t)
			p.addIdentity(t)
			s.adopt(t, p)
			wantExit(t, p.follow(t, guide, "up -d --wait"), 0, ": ok (1 route)")
			testenv.Eventually(t, "the guide's check passes", func() bool { return p.isReplayed(t) })
			var neighbors []*project
			if s.neighbor != nil {
				neighbors = append(neighbors, s.neighbor(t, p, s))
			}
			p.wantReplaced(t, s.deploy...)
			wantOwnPayments(t, p)
			if s.check != nil {
				s.check(t, p)
			}
			run(t, p.follow(t, guide, "keys list --failed"))

			paid := p.pay(t)
			p.editRules(t)
			p.addSecondInstance(t, s)
			p.wantStatusPage(t)
			testenv.Eventually(t, "the project responds", func() bool { return p.isReplayed(t) })
			for _, proxy := range p.bothProxies() {
				p.awaitRotation(t, proxy, paid)
			}
			p.wantReplaced(t, s.deploy...)
			p.testRedeployProxies(t)
			wantOwnPayments(t, append(neighbors, p)...)
		})
	}
}

func TestEditingRules(t *testing.T) {
	parallel(t)
	p := newUserProject(t, shapes["published port"])
	p.paste(t)
	p.addIdentity(t)
	publishProxy(t, p)
	p.edit(t, p.rules(), `\{json: /order_no}`, "{query: id}")
	p.up(t)
	p.holdKey(t)
	if listed := run(t, p.follow(t, guide, "--failed")); !strings.Contains(listed, heldKey) {
		t.Errorf("the list doesn't show the reference:\n%s", listed)
	}
	validate := func() *exec.Cmd { return p.shell(find(t, guide.block(t, "--strict --check-store"), ".*validate.*")) }

	p.flawless(t, func() {
		p.edit(t, p.rules(), `\z`, strings.ReplaceAll(guide.block(t, "ttl: 72h"), "/orders", "/payments"))
		p.awaitReload(t, "configuration reloaded")
		wantExit(t, validate(), 0, ": ok (2 routes)")

		// validate accepts this change, but a reload doesn't.
		undo := p.edit(t, p.rules(), "ttl: 72h", "fingerprint: {parts: [method, path]}")
		p.awaitReload(t, "configuration rejected")
		undo()
		p.awaitReload(t, "configuration reloaded")

		undo = p.edit(t, p.rules(), "ttl: 72h", "scope_by_route: true")
		p.awaitReload(t, "configuration rejected")
		wantExit(t, validate(), 2, "key settings changed")
		wantExit(t, p.follow(t, guide, "--force-recreate"), 2, "key settings changed")
		undo()

		// Only the image's user can tell that the proxy may not read a file.
		check(t, os.WriteFile(filepath.Join(p.dir, p.proxy, "token"), []byte(strings.Repeat("t", 32)), 0o600))
		undo = p.edit(t, p.rules(), `\A`, "control: {listen: ':9091', token_file: /etc/idemproxy/token}\n")
		wantExit(t, p.follow(t, guide, "--force-recreate"), 2, "would not start as user 65532")
		wantExit(t, p.shell("docker compose exec -T --user 1000 app-idemproxy /idemproxy validate --strict --check-store"), 0, "as user 1000")
		undo()
	})
	p.wantKeys(t, p.proxy, "orders")

	before := p.container(t, p.proxy)
	p.losesNothing(t, func(*traffic.Load) { run(t, p.follow(t, guide, "--force-recreate")) })
	if p.container(t, p.proxy) == before {
		t.Error("the only proxy was not replaced")
	}
	p.retryHeldKey(t, "outcome_unknown")

	// The export leaves out a fresh failure, which may still be running, but all.csv shows it.
	export := runbook.block(t, "--older-than 1h")
	run(t, p.shell(export))
	if strings.Contains(read(t, p.dir+"/failed.csv"), heldKey) || !strings.Contains(read(t, p.dir+"/all.csv"), heldKey) {
		t.Error("want the fresh failure only in all.csv")
	}
	run(t, p.shell(strings.Replace(export, "--older-than 1h", "--older-than 1ms", 1)))
	run(t, p.shell("sed '/,"+heldKey+",/s/,,,,$/,executed,,,/' failed.csv >checked.csv"))
	wantExit(t, p.follow(t, runbook, "--from-file -"), 0, "1 resolved")
	p.retryHeldKey(t, "response_not_stored")
}

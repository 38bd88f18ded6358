package chart

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"
)

// merged maps each object's name to the fields that it must have after testdata/other-charts.yaml
// is merged over the chart's defaults.
var merged = map[string]string{
	"Deployment release-idemproxy": `
spec:
  revisionHistoryLimit: 3
  minReadySeconds: 5
  strategy: {type: RollingUpdate, rollingUpdate: {maxUnavailable: 0, maxSurge: 2}}
  template:
    spec:
      automountServiceAccountToken: false
      hostAliases: [{ip: 10.0.0.1, hostnames: [redis]}]
      dnsPolicy: None
      runtimeClassName: gvisor
      initContainers: [{name: wait-for-redis}]
      volumes:
        - {name: idemproxy-config, configMap: {name: release-idemproxy}}
        - {name: idemproxy-secrets, secret: null, csi: {driver: secrets-store.csi.k8s.io}}
        - {name: tmp, emptyDir: {}}
      containers:
        - name: idemproxy
          image: registry.example.com/idemproxy:1.2.3
          args: [serve, --log-level=debug]
          env: [{name: IDEMPROXY_CONFIG}, {name: POD_NAME, value: mine, valueFrom: null}, {name: GOMEMLIMIT, value: 100MiB}]
          envFrom: [{configMapRef: {name: env}}]
          lifecycle: {preStop: {sleep: {seconds: 1}}}
          readinessProbe: {failureThreshold: 5, periodSeconds: 2, httpGet: {path: /readyz}}
          volumeMounts: [{name: idemproxy-config}, {name: idemproxy-secrets}, {name: tmp, mountPath: /tmp}]
        - {name: exporter, image: exporter}`,
	"Service release-idemproxy": `
spec:
  type: LoadBalancer
  externalTrafficPolicy: Local
  loadBalancerSourceRanges: [10.0.0.0/8]
  ports: [{name: http, port: 80, targetPort: idem-http, nodePort: 30080, appProtocol: http}]`,
	"ServiceMonitor release-idemproxy": `
spec:
  jobLabel: app.kubernetes.io/instance
  endpoints: [{port: admin, path: /metrics, interval: 30s, scrapeTimeout: 10s, relabelings: [{regex: pod}]}]`,
	"Ingress release-idemproxy": `
spec:
  ingressClassName: nginx
  tls: [{secretName: shop}]
  rules:
    - {host: shop.example.com, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: release-idemproxy, port: {name: http}}}}]}}
    - {host: null, http: {paths: [{path: /api, pathType: Exact, backend: {service: {name: release-idemproxy, port: {name: http}}}}]}}`,
	"HTTPRoute release-idemproxy": `
spec:
  parentRefs: [{name: public, sectionName: https}]
  hostnames: [shop.example.com]
  rules: [{matches: [{path: {type: PathPrefix, value: /}}], backendRefs: [{name: release-idemproxy, port: 80}]}]`,
	"ConfigMap release-idemproxy-more": `{}`,
	"ConfigMap release-text":           `{}`,
}

// TestSpecs checks that the rendered objects contain both the fields that the user set and the
// chart's defaults.
func TestSpecs(t *testing.T) {
	found := render(t, "testdata/other-charts.yaml")
	for name, text := range merged {
		i := slices.IndexFunc(found, func(o object) bool { return o.String() == name })
		if i < 0 {
			t.Errorf("no %s", name)
			continue
		}
		var got, want any
		if err := yaml.Unmarshal(found[i].text, &got); err != nil {
			t.Fatal(err)
		}
		if err := yaml.Unmarshal([]byte(text), &want); err != nil {
			t.Fatal(err)
		}
		if path := firstMismatch(got, want); path != "" {
			t.Errorf("%s lacks %s\n%s", name, path, found[i].text)
		}
	}
}

// firstMismatch returns the path of a value in want that is missing or different in got, or "" if
// there is none. Lists must have the same length and order.
func firstMismatch(got, want any) string {
	switch want := want.(type) {
	case map[string]any:
		has, _ := got.(map[string]any)
		for key, value := range want {
			if path := firstMismatch(has[key], value); path != "" {
				return "." + key + path
			}
		}
		return ""
	case []any:
		has, _ := got.([]any)
		for i, value := range want {
			if len(has) != len(want) {
				return " (wrong length)"
			}
			if path := firstMismatch(has[i], value); path != "" {
				return "[]" + path
			}
		}
		return ""
	default:
		if got != want {
			return " (wrong value)"
		}
		return ""
	}
}

// TestUmbrella checks that two aliases of the chart in one release get different key prefixes, so
// that they can share a store.
func TestUmbrella(t *testing.T) {
	dir := t.TempDir()
	if err := os.CopyFS(filepath.Join(dir, "idemproxy"), os.DirFS(chartDir)); err != nil {
		t.Fatal(err)
	}
	umbrella := filepath.Join(dir, "umbrella")
	if err := os.Mkdir(umbrella, 0o755); err != nil {
		t.Fatal(err)
	}
	const description = `
apiVersion: v2
name: umbrella
version: 0.1.0
dependencies:
  - {name: idemproxy, version: ">=0.1.0-0", repository: "file://../idemproxy", condition: idemproxy.enabled}
  - {name: idemproxy, alias: orders, version: ">=0.1.0-0", repository: "file://../idemproxy", condition: orders.enabled}
`
	if err := os.WriteFile(filepath.Join(umbrella, "Chart.yaml"), []byte(description), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := helm("dependency", "update", umbrella); err != nil {
		t.Fatal(err)
	}
	const both = `
idemproxy: &values {existingSecret: store, config: {upstream: {url: "http://app:3000"}}}
orders: *values
`
	for values, want := range map[string][]string{
		both: {"idem:somewhere:release:", "idem:somewhere:release:orders:"},
		strings.Replace(both, "*values", "{enabled: false}", 1): {"idem:somewhere:release:"},
	} {
		text, err := helm("template", "release", umbrella, "--namespace", "somewhere", "-f", file(t, values))
		if err != nil {
			t.Fatal(err)
		}
		found := objects(t, text)
		checkAll(t, found)
		if got := prefixes(t, found); !slices.Equal(got, want) {
			t.Errorf("%s: got prefixes %v, want %v", values, got, want)
		}
	}
}

// prefixes returns the distinct, sorted key prefixes of a release's configurations.
func prefixes(t *testing.T, found []object) []string {
	t.Helper()
	var all []string
	for _, o := range found {
		var config struct {
			Store struct {
				KeyPrefix string `json:"key_prefix"`
			}
		}
		if text := o.config(); text != "" {
			if err := yaml.Unmarshal([]byte(text), &config); err != nil {
				t.Fatal(err)
			}
			all = append(all, config.Store.KeyPrefix)
		}
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// TestKeyPrefix checks that each release gets its own key prefix by default, and that the
// installation notes explain the prefix.
func TestKeyPrefix(t *testing.T) {
	for values, want := range map[string]string{
		`{}`:                                     "idem:somewhere:blue:",
		`config: {store: {type: postgres}}`:      "idem:somewhere:blue:",
		`config: {store: {key_prefix: "shop:"}}`: "shop:",
	} {
		name := file(t, values)
		text, err := helm("template", "blue", chartDir, "--namespace", "somewhere", "-f", baseValues, "-f", name)
		if err != nil {
			t.Fatal(err)
		}
		if got := prefixes(t, objects(t, text)); !slices.Equal(got, []string{want}) {
			t.Errorf("%s: got prefix %v, want %s", values, got, want)
		}
		notes, err := helm("install", "blue", chartDir, "--dry-run=client", "--namespace", "somewhere", "-f", baseValues, "-f", name)
		if err != nil {
			t.Fatal(err)
		}
		_, notes, _ = strings.Cut(notes, "NOTES:")
		if !strings.Contains(notes, "under "+want+" (config.store.key_prefix)") || !strings.Contains(notes, "canary or blue/green release this store and prefix") {
			t.Errorf("%s: the notes don't explain the prefix:\n%s", values, notes)
		}
	}
}

// The example request in the chart's installation notes must include the configured identity
// header.
func TestNotesIncludeIdentityHeader(t *testing.T) {
	for values, want := range map[string]string{
		`config: {routes: [{name: a, path: /a, identity_header: X-Account}]}`: "-H 'X-Account: me' -d",
		`config: {defaults: {identity_header: X-Client}}`:                     "-H 'X-Client: me' -d",
		`config: {routes: []}`: "-H 'Idempotency-Key: try-1' -d",
	} {
		notes, err := helm("install", "blue", chartDir, "--dry-run=client", "-f", baseValues, "-f", file(t, values))
		if err != nil {
			t.Fatal(err)
		}
		if !strings.Contains(notes, want) {
			t.Errorf("%s: no %s in\n%s", values, want, notes)
		}
	}
}

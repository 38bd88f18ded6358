package kube

import (
	"fmt"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"idemproxy/test/deploy/traffic"
)

const chart = deploy + "/helm/idemproxy"

// upgrade installs or upgrades a release with the given values, and waits until its pods are ready.
func (n *namespace) upgrade(release, chart, values string) {
	n.t.Helper()
	n.run(values, "helm", "upgrade", "--install", release, chart, "--values", "-", "--wait")
}

// requirePreflightFailure checks that an upgrade fails for the given reason, and replaces no pod.
func (n *namespace) requirePreflightFailure(release, chart, values, selector, reason string) {
	n.t.Helper()
	pods := n.pods(selector)
	out, err := n.try(values, "helm", "upgrade", release, chart, "--values", "-", "--wait")
	logs := n.kubectl("logs", "--selector", "app.kubernetes.io/name=idemproxy-preflight")
	if err == nil || !strings.Contains(logs, reason) || !slices.Equal(pods, n.pods(selector)) {
		n.t.Fatalf("got %v, want the preflight check to stop the upgrade\n%s\n%s", err, out, logs)
	}
	n.t.Log(out)
}

const (
	standaloneValues = `
redis: {enabled: true}
config:
  upstream: {url: "http://shop"}
  routes: [{name: payments, path: /payments}]
podDisruptionBudget: {enabled: true}
`
	proxies = "app.kubernetes.io/name=idemproxy"
)

// installStandalone installs the chart in front of the test application, whose preStop hook sleeps
// for the given time.
func (n *namespace) installStandalone(preStop time.Duration, values string) {
	n.t.Helper()
	shop := n.withShop(read(n.t, deploy+"/kubernetes/example/shop.yaml"))
	n.apply(replace(n.t, shop, "sleep: {seconds: 5}", fmt.Sprintf("sleep: {seconds: %.0f}", preStop.Seconds())))
	n.upgrade("idemproxy", chart, values)
	n.awaitRollout("deployment/shop")
}

// awaitKeySettings waits until a workload's proxy has stored its key settings. A proxy that started
// before its store does that up to five seconds after it has become ready.
func (n *namespace) awaitKeySettings(workload string) {
	n.t.Helper()
	n.await("the key settings to be stored", func() bool {
		out, err := n.try("", "kubectl", "exec", workload, "--container", "idemproxy", "--", "/idemproxy", "validate", "--check-store")
		return err == nil && !strings.Contains(out, "nothing to compare") && !strings.Contains(out, "were not checked")
	})
}

func TestStandaloneRollouts(t *testing.T) {
	n := newNamespace(t)
	const endpointRemoval, maxConnectionAge = 5 * time.Second, 10 * time.Second
	n.installStandalone(endpointRemoval+maxConnectionAge+slowest, standaloneValues)
	n.run("", "helm", "test", "idemproxy")

	n.step("upgrade the proxies", func(n *namespace) {
		pods := n.pods(proxies)
		result := n.underLoad("idemproxy", traffic.Options{Slowest: 2 * time.Second, LateRetries: 15 * time.Second}, func(*traffic.Load) {
			n.upgrade("idemproxy", chart, replace(n.t, standaloneValues, "path: /payments", "path: /payments, ttl: 48h"))
			n.awaitRollout("deployment/idemproxy")
		})
		if !result.Flawless() || result.Bypassed > 0 || result.LateRetries == 0 {
			n.t.Error("want late retries, no duplicates, unknown outcomes or failed requests, and none that bypassed the proxy")
		}
		if slices.Contains(n.pods(proxies), pods[0]) {
			n.t.Error("the upgrade did not replace the pods")
		}
		n.requireListedKeys("deployment/idemproxy")
	})
	n.step("restart the application", func(n *namespace) {
		n.requireFlawless("idemproxy", slowest, func() { n.restart("deployment/shop") })
	})
	n.step("kill the proxies", func(n *namespace) {
		result := n.underLoad("idemproxy", traffic.Options{Slowest: time.Second}, func(load *traffic.Load) {
			pods := n.pods(proxies)
			n.kill(pods[0])
			load.AwaitPayments()
			n.kubectl("delete", "pod", pods[1], "--force", "--grace-period", "0")
			n.awaitRollout("deployment/idemproxy")
		})
		if result.Duplicates > 0 {
			n.t.Error("want no duplicates")
		}
	})
}

// The user's file has no drain_delay, so the pods must get the chart's.
func TestRolloutsWithExistingConfigMap(t *testing.T) {
	n := newNamespace(t)
	n.kubectl("create", "configmap", "mine", "--from-literal", `idemproxy.yaml=
upstream: {url: "http://shop"}
store:
  type: redis
  key_prefix: "shop:"
  redis: {url: "redis://idemproxy-redis:6379/0", password_file: /etc/idemproxy/redis/redis-password}
routes: [{name: payments, path: /payments}]`)
	n.installStandalone(time.Second, "{existingConfigMap: mine, redis: {enabled: true}}")

	n.requireFlawless("idemproxy", 0, func() {
		n.restart("deployment/idemproxy")
		n.restart("deployment/idemproxy")
	})
}

func TestStandaloneUpgrades(t *testing.T) {
	n := newNamespace(t)
	values := standaloneValues + "onConfigChange: reload\n"
	n.installStandalone(time.Second, replace(t, values, "redis: {enabled: true}\nconfig:", "replicaCount: 1\nconfig:\n  store: {type: memory}"))
	// The preflight Job runs before this upgrade has created Redis and its Secret.
	n.upgrade("idemproxy", chart, values)
	n.awaitRollout("deployment/idemproxy")
	pods := n.pods(proxies)

	n.step("a change of identity is stopped", func(n *namespace) {
		changed := replace(n.t, values, "path: /payments", "path: /payments, identity_header: X-Account")
		n.awaitKeySettings("deployment/idemproxy")
		keys := n.payments("idemproxy")
		n.requireFlawless("idemproxy", 0, func() { n.requirePreflightFailure("idemproxy", chart, changed, proxies, "identity_header") })
		n.requireReplays("idemproxy", keys)
	})
	n.step("a new route is reloaded", func(n *namespace) {
		n.upgrade("idemproxy", chart, replace(n.t, values, "routes: [", "routes: [{name: refunds, path: /refunds}, "))
		url := n.url("idemproxy")
		n.await("every proxy to require a key", func() bool {
			for range 20 {
				if res := traffic.Pay(n.t.Context(), singleUse, url+"/refunds?", "", 0); res.Status != http.StatusBadRequest {
					return false
				}
			}
			return true
		})
		if after := n.pods(proxies); !slices.Equal(pods, after) {
			n.t.Errorf("pods %v were replaced by %v", pods, after)
		}
	})
	n.step("a new version accepts the change", func(n *namespace) {
		n.upgrade("idemproxy", chart, replace(n.t, values, "path: /payments", `path: /payments, identity_header: X-Account, version: "2"`))
	})
	n.step("an unreachable store does not stop an upgrade", func(n *namespace) {
		n.kubectl("delete", "statefulset/idemproxy-redis", "--cascade=foreground")
		n.upgrade("idemproxy", chart, values)
	})
}

// TestSidecarChart installs the example application chart, which bundles Redis.
func TestSidecarChart(t *testing.T) {
	n := newNamespace(t)
	shop := copyOf(t, deploy+"/helm") + "/examples/shop"
	n.run("", "helm", "dependency", "update", shop)

	n.step("as shipped, with a Job", func(n *namespace) {
		// The Job's health check proves that the sidecar started first.
		n.upgrade("shop", shop, `job: {args: [healthcheck, "--url=http://127.0.0.1:19090/healthz"]}`)
		n.url("shop")
		n.kubectl("wait", "--for", "condition=Complete", "job/shop-job", "--timeout", "3m")
	})
	values := "image: {repository: shop, tag: test}\nenv: " + n.shopEnv(":8080") + "\n"
	n.upgrade("shop", shop, values)
	n.awaitRollout("deployment/shop")

	n.step("a change of identity is stopped", func(n *namespace) {
		n.requirePreflightFailure("shop", shop, values+"idemproxy: {config: {defaults: {identity_header: X-Account}}}", "app=shop", "identity_header")
	})
	n.step("upgrade", func(n *namespace) {
		pods := n.pods("app=shop")
		n.requireFlawless("shop", slowest, func() {
			n.upgrade("shop", shop, values+"idemproxy: {config: {defaults: {ttl: 48h}}}")
			n.awaitRollout("deployment/shop")
		})
		if slices.Contains(n.pods("app=shop"), pods[0]) {
			n.t.Error("the upgrade did not replace the pods")
		}
		n.requireListedKeys("deployment/shop")
	})
}

// TestDryRuns has the API server validate the chart with each of the values files in
// ../chart/testdata.
func TestDryRuns(t *testing.T) {
	n := newNamespace(t)
	n.kubectl("create", "--filename", *crds)
	n.kubectl("wait", "--for", "condition=Established", "--filename", *crds, "--timeout", "3m")
	n.apply(`{apiVersion: node.k8s.io/v1, kind: RuntimeClass, metadata: {name: gvisor}, handler: runsc}`)
	n.apply(`{apiVersion: scheduling.k8s.io/v1, kind: PriorityClass, metadata: {name: high}, value: 1000}`)

	files, err := filepath.Glob("../chart/testdata/*.yaml")
	if err != nil || len(files) == 0 {
		t.Fatal("no values files", err)
	}
	for _, file := range files {
		manifests := n.run("", "helm", "template", "dry", chart, "--values", "../chart/testdata/needed.yml", "--values", file)
		if out, err := n.try(manifests, "kubectl", "apply", "--dry-run=server", "--filename", "-"); err != nil || strings.Contains(out, "Warning") {
			t.Errorf("%s: %v\n%s", file, err, out)
		}
	}
}

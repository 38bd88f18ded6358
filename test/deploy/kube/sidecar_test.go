package kube

import (
	"crypto/rand"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"idemproxy/test/deploy/traffic"
)

// installSidecar applies the example with the test application, and returns the example's
// directory.
func (n *namespace) installSidecar() (dir string) {
	n.t.Helper()
	n.installRedis()
	dir = n.example()
	n.deployShop("apply", "--kustomize", dir)
	return dir
}

func TestSidecarRollouts(t *testing.T) {
	n := newNamespace(t)
	dir := n.installSidecar()

	n.step("restart", func(n *namespace) {
		n.requireFlawless("shop", slowest, func() { n.restart("deployment/shop") })
	})
	n.step("a version that never listens", func(n *namespace) {
		n.requireFlawless("shop", 0, func() {
			n.kubectl("set", "env", "deployment/shop", "--containers", "shop", "BOOT_DELAY=1000h")
			n.await("a third pod whose proxy is ready and whose application is running", func() bool {
				return strings.Count(n.kubectl("get", "pods", "--selector", "app=shop", "--output",
					"jsonpath={..initContainerStatuses[0].ready} {..containerStatuses[0].started}"), "true") == 6
			})
			if out, err := n.try("", "kubectl", "rollout", "status", "deployment/shop", "--timeout", "6s"); err == nil {
				n.t.Errorf("the rollout succeeded: %s", out)
			}
		})
	})
	n.step("restart with a sleep instead of the preStop endpoint", func(n *namespace) {
		patch := dir + "/sidecar-patch.yaml"
		write(n.t, patch, replace(n.t, read(n.t, patch), "httpGet: {path: /prestop, port: 19090}", "sleep: {seconds: 5}"))
		edit(n.t, patch, "          env:\n", "          env:\n            - {name: IDEMPROXY_DEFAULTS_REFERENCE_QUERY, value: id}\n")
		n.deployShop("apply", "--kustomize", dir)
		result := n.underLoad("shop", traffic.Options{Slowest: slowest}, func(*traffic.Load) { n.restart("deployment/shop"); n.restart("deployment/shop") })
		if result.Unknown == 0 || result.Duplicates > 0 {
			n.t.Error("want some unknown outcomes, to show that the hook is needed, and no duplicates")
		}
		listed := n.kubectl("exec", "deployment/shop", "--container", "idemproxy", "--", "/idemproxy", "keys", "list", "--state", "unknown")
		n.t.Log(listed)
		if named := slices.DeleteFunc(result.Keys, func(key string) bool { return !strings.Contains(listed, key) }); len(named) != result.Unknown {
			n.t.Errorf("keys list shows %d of the keys that the clients sent, want %d", len(named), result.Unknown)
		}
	})
}

func TestRedisFailures(t *testing.T) {
	n := newNamespace(t)
	n.installSidecar()
	const redis = "statefulset/idemproxy-redis"
	before := n.payments("shop")

	n.step("outage", func(n *namespace) {
		result := n.underLoad("shop", traffic.Options{}, func(load *traffic.Load) {
			n.kubectl("scale", redis, "--replicas", "0")
			n.kubectl("wait", "--for", "delete", "pod/idemproxy-redis-0", "--timeout", "2m")
			// Outlast the readiness probes, which would take the pods out of the Service within 4
			// s.
			served := load.Result().Unguarded
			load.Await("traffic during the outage", func(r traffic.Result) bool { return r.Failed > 0 && r.Unguarded > served+400 })
			n.kubectl("scale", redis, "--replicas", "1")
			n.awaitRollout(redis)
		})
		if result.UnguardedFailed+result.Duplicates > 0 {
			n.t.Error("want no failed unguarded requests and no duplicates")
		}
	})
	n.step("a pod that is replaced during an outage stays unready", func(n *namespace) {
		n.kubectl("scale", redis, "--replicas", "0")
		n.kubectl("wait", "--for", "delete", "pod/idemproxy-redis-0", "--timeout", "2m")
		n.kubectl("delete", "pod", n.pods("app=shop")[0])
		ready := func(containers string) int {
			return strings.Count(n.kubectl("get", "pods", "--selector", "app=shop", "--output", "jsonpath={.."+containers+"[0].ready}"), "true")
		}
		n.await("the new pod's application to be ready", func() bool { return ready("containerStatuses") == 2 })
		if got := ready("initContainerStatuses"); got != 1 {
			n.t.Errorf("%d proxies are ready, want only the old one", got)
		}
		n.kubectl("scale", redis, "--replicas", "1")
		n.awaitRollout("deployment/shop")
	})
	n.step("keys survive the loss of the pod", func(n *namespace) {
		n.requireReplays("shop", before)
		if logs := n.proxyLogs("app=shop"); strings.Contains(logs, "store lost data") || strings.Contains(logs, "store warning") {
			n.t.Errorf("unexpected warning:\n%s", logs)
		}
	})
	n.step("the loss of the volume is reported", func(n *namespace) {
		n.kubectl("scale", redis, "--replicas", "0")
		n.kubectl("delete", "persistentvolumeclaim/data-idemproxy-redis-0")
		n.kubectl("scale", redis, "--replicas", "1")
		// A proxy detects data loss when its marker entry disappears. The newer pod may not have
		// written one yet.
		n.await("a proxy to report the loss", func() bool { return strings.Contains(n.proxyLogs("app=shop"), "store lost data") })
		n.requireFlawless("shop", 0, func() {})
	})
}

// payments makes 100 payments and returns their keys.
func (n *namespace) payments(service string) (keys []string) {
	n.t.Helper()
	url := n.url(service)
	for range 100 {
		keys = append(keys, rand.Text())
		if res := traffic.Pay(n.t.Context(), singleUse, url, keys[len(keys)-1], 0); res.Status != http.StatusCreated {
			n.t.Fatalf("got %v, want 201", res)
		}
	}
	return keys
}

// requireReplays resends the keys returned by payments, and checks that none is executed again.
func (n *namespace) requireReplays(service string, keys []string) {
	n.t.Helper()
	url := n.url(service)
	for _, key := range keys {
		var res traffic.Response
		n.await("the store to be available", func() bool {
			res = traffic.Pay(n.t.Context(), singleUse, url, key, 0)
			return res.Status != http.StatusServiceUnavailable
		})
		if !res.Replayed || n.provider.Charges(key) != 1 {
			n.t.Fatalf("payment %s: got %v after %d executions, want a replay", key, res, n.provider.Charges(key))
		}
	}
	n.t.Logf("%d payments resent: 0 duplicates", len(keys))
}

// TestShippedManifests applies the example without any change, and then gives it a configuration
// file.
func TestShippedManifests(t *testing.T) {
	n := newNamespace(t)
	n.installRedis()
	n.deployShop("apply", "--kustomize", deploy+"/kubernetes/example")

	url, key := n.url("shop"), rand.Text()
	first, second := traffic.Pay(t.Context(), singleUse, url, key, time.Millisecond), traffic.Pay(t.Context(), singleUse, url, key, time.Millisecond)
	if first.Status != http.StatusCreated || !second.Replayed || second.Body != first.Body {
		t.Errorf("got %v and then %v, want a 201 and its replay", first, second)
	}
	n.requireListedKeys("deployment/shop")

	const config = "routes: [{name: default, path: /, missing_header: pass-through}]\n"
	n.step("preflight check", func(n *namespace) {
		check := []string{"exec", "--stdin", "deployment/shop", "--container", "idemproxy", "--", "/idemproxy", "validate", "--check-store", "/dev/stdin"}
		n.awaitKeySettings("deployment/shop")
		n.run(config, "kubectl", check...)
		if out, err := n.try(config+"defaults: {identity_header: X-Account}", "kubectl", check...); err == nil || !strings.Contains(out, "identity_header") {
			n.t.Errorf("got %v, want a failure that names identity_header:\n%s", err, out)
		}
	})
	n.step("routes from a ConfigMap", func(n *namespace) {
		n.kubectl("create", "configmap", "idemproxy", "--from-literal", "idemproxy.yaml="+replace(n.t, config, "pass-through", "reject"))
		n.deployShop("patch", "deployment/shop", "--patch", `spec: {template: {spec: {volumes: [{name: config, configMap: {name: idemproxy}}],
  initContainers: [{name: idemproxy, volumeMounts: [{name: config, mountPath: /etc/idemproxy}]}]}}}`)
		if res := traffic.Pay(n.t.Context(), singleUse, n.url("shop"), "", 0); res.Status != http.StatusBadRequest || res.Code == "" {
			n.t.Errorf("got %v, want the proxy to require a key", res)
		}
	})
}

// requireListedKeys checks that `keys list` works without flags in a workload's proxy container.
func (n *namespace) requireListedKeys(workload string) {
	n.t.Helper()
	if out := n.kubectl("exec", workload, "--container", "idemproxy", "--", "/idemproxy", "keys", "list"); !strings.Contains(out, "completed") {
		n.t.Errorf("keys list shows no completed key:\n%s", out)
	}
}

package kube

import (
	"slices"
	"strings"
	"testing"
	"time"

	"idemproxy/test/deploy/traffic"
)

// example returns a copy of deploy/kubernetes/example that runs the test application.
func (n *namespace) example(extraEnv ...string) (dir string) {
	n.t.Helper()
	dir = copyOf(n.t, deploy+"/kubernetes/example")
	write(n.t, dir+"/shop.yaml", n.withShop(read(n.t, dir+"/shop.yaml"), extraEnv...))
	return dir
}

// deployShop runs kubectl, and waits for the resulting rollout of the application.
func (n *namespace) deployShop(args ...string) {
	n.t.Helper()
	n.kubectl(args...)
	n.awaitRollout("deployment/shop")
}

// TestAdoption follows docs/guides/kubernetes.md to add the sidecar to an application under load,
// and to roll it back.
func TestAdoption(t *testing.T) {
	n := newNamespace(t)
	n.installRedis()
	// The first rollout stops pods that clients are connected to directly. No proxy can protect
	// those connections, so this application closes them itself.
	dir := n.example(`{name: GRACEFUL, value: "yes"}`)
	// Kustomize keeps the flow style of a list that it merges the sidecar into.
	write(t, dir+"/shop.yaml", replace(t, read(t, dir+"/shop.yaml"), "      containers:", `      initContainers: [{name: setup, image: "idemproxy:1.2.0", args: [version],
        securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}}]
      containers:`))
	n.deployShop("apply", "--filename", dir+"/shop.yaml")

	n.step("add the sidecar", func(n *namespace) {
		n.requireSwitch(true, func() { n.deployShop("apply", "--kustomize", dir) })
	})
	n.step("apply it again", func(n *namespace) {
		// This load also checks the replay header of each payment's duplicate.
		n.requireFlawless("shop", 0, func() { n.requireSamePods("apply", "--kustomize", dir) })
	})
	n.step("roll back", func(n *namespace) {
		n.requireSwitch(false, func() { n.deployShop("rollout", "undo", "deployment/shop") })
	})
	n.step("remove the patch, so that it can be added again", func(n *namespace) {
		again := []string{"apply", "--kustomize", dir, "--dry-run=server"}
		if out, err := n.try("", "kubectl", again...); err == nil || !strings.Contains(out, "more than 1 handler") {
			n.t.Errorf("got %v, want the conflict of preStop hooks that the guide warns about:\n%s", err, out)
		}
		n.requireSamePods("apply", "--filename", dir+"/shop.yaml")
		n.kubectl(again...)
	})
}

// requireSwitch calls event under load. It checks that no request failed, and whether requests
// bypass the proxy afterward.
func (n *namespace) requireSwitch(proxied bool, event func()) {
	n.t.Helper()
	result := n.underLoad("shop", traffic.Options{SendOnce: true}, func(load *traffic.Load) {
		event()
		before := load.Result()
		load.Await("more payments", func(r traffic.Result) bool { return r.Completed > before.Completed+100 })
		if bypassed := load.Result().Bypassed - before.Bypassed; (bypassed == 0) != proxied {
			n.t.Errorf("%d requests bypassed the proxy after the rollout; want the proxy in use: %t", bypassed, proxied)
		}
	})
	if !result.Flawless() {
		n.t.Error("want no failed requests")
	}
}

// requireSamePods checks that a kubectl command replaces none of the application's pods.
func (n *namespace) requireSamePods(args ...string) {
	n.t.Helper()
	before := n.pods("app=shop")
	n.deployShop(args...)
	if after := n.pods("app=shop"); !slices.Equal(before, after) {
		n.t.Errorf("pods %v were replaced by %v", before, after)
	}
}

// TestAdoptionWithAbruptApplication shows that an application that loses requests in its own
// rollouts loses none when pods with the sidecar are replaced, even by a rollback.
func TestAdoptionWithAbruptApplication(t *testing.T) {
	n := newNamespace(t)
	n.installRedis()
	dir := n.example()
	n.deployShop("apply", "--filename", dir+"/shop.yaml")

	direct := traffic.Options{SendOnce: true, Slowest: time.Second}
	n.step("a rollout without the proxy", func(n *namespace) {
		if n.underLoad("shop", direct, func(*traffic.Load) { n.restart("deployment/shop") }).Duplicates == 0 {
			n.t.Error("the application is expected to lose responses, so that retries execute again")
		}
	})
	n.deployShop("apply", "--kustomize", dir)
	n.step("roll back", func(n *namespace) {
		result := n.underLoad("shop", direct, func(*traffic.Load) { n.deployShop("rollout", "undo", "deployment/shop") })
		if !result.Flawless() || result.Bypassed == 0 {
			n.t.Error("want no failed requests, and some that reached the pods without the sidecar")
		}
	})
}

package kube

import (
	"slices"
	"strconv"
	"strings"
	"testing"
)

// TestWiringMistakes checks that a wrong port fails no request, and lets none bypass the proxy.
func TestWiringMistakes(t *testing.T) {
	n := newNamespace(t)
	n.installRedis()
	dir := n.quickExample()
	n.deployShop("apply", "--kustomize", dir)

	n.step("a numeric targetPort", func(n *namespace) {
		defer edit(n.t, dir+"/shop.yaml", "targetPort: http", "targetPort: 8080")()
		n.requireFlawless("shop", 0, func() {
			if out, err := n.try("", "kubectl", "apply", "--kustomize", dir); err == nil || !strings.Contains(out, "targetPort` is missing") {
				n.t.Errorf("got %v, want Kustomize to reject the targetPort:\n%s", err, out)
			}
		})
	})
	n.step("a port with a protocol", func(n *namespace) {
		defer edit(n.t, dir+"/shop.yaml", "containerPort: 8080}", "containerPort: 8080, protocol: TCP}")()
		out, err := n.try("", "kubectl", "apply", "--kustomize", dir, "--dry-run=server")
		if err == nil || !strings.Contains(out, `Duplicate value: "http"`) {
			n.t.Errorf("got %v, want the error that the reference lists:\n%s", err, out)
		}
		defer edit(n.t, dir+"/sidecar-patch.yaml", "8080}", "8080, protocol: TCP}")()
		n.t.Log(n.kubectl("kustomize", dir))
		n.kubectl("apply", "--kustomize", dir, "--dry-run=server")
	})
	n.step("a wrong port name", func(n *namespace) {
		defer edit(n.t, dir+"/sidecar-patch.yaml", "name: http,", "name: web,")()
		n.requireFlawless("shop", 0, func() {
			// The replacements correct the name. Without them, only the readiness probe catches the
			// mistake.
			n.requireSamePods("apply", "--kustomize", dir)
			write(n.t, dir+"/kustomization.yaml", "resources: [shop.yaml]\npatches: [{path: sidecar-patch.yaml}]\n")
			n.requireStall(dir, n.repeatedEvent("Readiness probe errored"))
		})
	})
	n.step("a wrong upstream port", func(n *namespace) {
		defer edit(n.t, dir+"/sidecar-patch.yaml", "127.0.0.1:8080", "127.0.0.1:3000")()
		n.requireFlawless("shop", 0, func() { n.requireStall(dir, n.repeatedEvent(":18080/payments")) })
	})
	n.step("correct the patch", func(n *namespace) {
		n.requireFlawless("shop", 0, func() { n.deployShop("apply", "--kustomize", dir) })
	})
	n.step("a long pause makes a pod unready", func(n *namespace) {
		pod := n.pods("app=shop")[0]
		n.shell(dir, "set -o pipefail; kubectl wait --for condition=Ready=false --timeout 2m pod/"+pod+
			" | kubectl exec --stdin "+pod+" --container idemproxy -- /idemproxy pause --stdin --for 5m")
		n.kubectl("wait", "--for", "condition=Ready", "--timeout", "2m", "pod/"+pod)
	})
}

// requireStall applies dir, and waits until the new pod shows a symptom. It ends the test if that
// pod becomes ready.
func (n *namespace) requireStall(dir string, symptom func(pod string) bool) {
	n.t.Helper()
	old := n.pods("app=shop")
	n.kubectl("apply", "--kustomize", dir)
	n.await("the rollout to stall", func() bool {
		added := slices.DeleteFunc(n.pods("app=shop"), func(pod string) bool { return slices.Contains(old, pod) })
		if len(added) == 0 {
			return false
		}
		stalled := symptom(added[0])
		if n.kubectl("get", "pod", added[0], "--output", `jsonpath={.status.conditions[?(@.type=="Ready")].status}`) == "True" {
			n.t.Fatalf("%s is ready, want the rollout to stall", added[0])
		}
		return stalled
	})
}

// repeatedEvent returns a function that reports whether a pod has had five events that contain
// text.
func (n *namespace) repeatedEvent(text string) func(pod string) bool {
	return func(pod string) bool {
		total := 0
		for line := range strings.Lines(n.kubectl("get", "events", "--field-selector", "involvedObject.name="+pod,
			"--output", `jsonpath={range .items[*]}{.count} {.message}{"\n"}{end}`)) {
			if count, message, _ := strings.Cut(line, " "); strings.Contains(message, text) {
				times, _ := strconv.Atoi(count)
				total += times
			}
		}
		return total >= 5
	}
}

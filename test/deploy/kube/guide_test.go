package kube

import (
	"crypto/rand"
	"net/http"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	monitoring "github.com/prometheus-operator/prometheus-operator/pkg/apis/monitoring/v1"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/yaml"

	"idemproxy/test/deploy/traffic"
)

// guideBlock returns the first code block that contains text, in the Kubernetes guide or the pages
// that continue it.
func guideBlock(t *testing.T, text string) string {
	t.Helper()
	for _, page := range []string{"guides/kubernetes.md", "../deploy/kubernetes/README.md", "operations/upgrades.md"} {
		for _, block := range regexp.MustCompile("(?s)```.*?\n(.*?)```").FindAllStringSubmatch(read(t, "../../../docs/"+page), -1) {
			if strings.Contains(block[1], text) {
				return block[1]
			}
		}
	}
	t.Fatalf("the guide has no code block with %q", text)
	return ""
}

// shell runs a script of kubectl and helm commands in the namespace and in dir, and returns its
// output.
func (n *namespace) shell(dir, script string) string {
	n.t.Helper()
	cmd := exec.CommandContext(n.t.Context(), "bash", "-ec", `export HELM_NAMESPACE=$0; kubectl() { command kubectl --namespace "$0" "$@"; }; `+script, n.name)
	cmd.Dir = dir
	out, err := cmd.CombinedOutput()
	if err != nil {
		n.t.Fatalf("%s%v\n%s", script, err, out)
	}
	return strings.TrimSpace(string(out))
}

// edit replaces text in a file, and returns a function that restores the file.
func edit(t *testing.T, name, old, replacement string) (undo func()) {
	t.Helper()
	before := read(t, name)
	write(t, name, replace(t, before, old, replacement))
	return func() { write(t, name, before) }
}

// quickExample is like example, but the application listens immediately, so it is never the reason
// for an unready pod.
func (n *namespace) quickExample() (dir string) {
	n.t.Helper()
	dir = n.example()
	edit(n.t, dir+"/shop.yaml", "value: "+bootDelay.String(), "value: 0s")
	return dir
}

// checkResult follows step 5 for the pods that have the given label.
func (n *namespace) checkResult(dir, label string) {
	n.t.Helper()
	ours := strings.NewReplacer("https://shop.example.com", n.url("shop"), "Authorization: Bearer key-of-acme", "X-Account: acme",
		"app.kubernetes.io/name=shop", label)
	if out := n.shell(dir, ours.Replace(guideBlock(n.t, "key-of-acme"))); !strings.Contains(out, "X-Idempotent-Replay: true") {
		n.t.Errorf("got no replay:\n%s", out)
	}
	n.shell(dir, ours.Replace(guideBlock(n.t, `grep '"reference"'`)))
	n.shell(dir, guideBlock(n.t, "keys list --failed"))
}

// TestHelmGuide follows all steps of the guide in order, including the optional ones, with a chart
// from helm create that is already installed.
func TestHelmGuide(t *testing.T) {
	n := newNamespace(t)
	parent := t.TempDir()
	if err := os.CopyFS(parent+"/idemproxy/deploy/helm", os.DirFS(deploy+"/helm")); err != nil {
		t.Fatal(err)
	}
	n.shell(parent, "helm create shop")
	dir := parent + "/shop"
	template, values := dir+"/templates/deployment.yaml", dir+"/values.yaml"
	edit(t, template, "{{ .Values.service.port }}", "8080")
	edit(t, template, "          ports:", "          env: "+n.shopEnv(":8080")+"\n          ports:")
	edit(t, values, "replicaCount: 1", "replicaCount: 2")
	edit(t, values, "repository: nginx", "repository: shop")
	edit(t, values, `tag: ""`, "tag: test")
	edit(t, values, "podSecurityContext: {}", "podSecurityContext: {runAsNonRoot: true, runAsUser: 1000, seccompProfile: {type: RuntimeDefault}}")
	edit(t, values, "\nsecurityContext: {}", "\nsecurityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}")
	edit(t, template, "value: "+bootDelay.String(), "value: 2s")
	n.run("", "helm", "install", "shop", dir, "--wait")
	original := read(t, template)

	n.step("add the sidecar", func(n *namespace) {
		edit(n.t, values, "livenessProbe:\n  httpGet:\n    path: /\n    port: http", "livenessProbe:\n  httpGet:\n    path: /\n    port: 8080")
		write(n.t, dir+"/Chart.yaml", read(n.t, dir+"/Chart.yaml")+strings.ReplaceAll(guideBlock(n.t, "dependencies:"), "CHECKOUT", "../idemproxy"))
		write(n.t, values, read(n.t, values)+guideBlock(n.t, "mode: sidecar"))
		edit(n.t, values, "registry.example.com/", "")
		edit(n.t, values, "replay_scope_headers: [Authorization]", "identity_header: X-Account\n        replay_scope_headers: []")
		lines := regexp.MustCompile(`(?s)    metadata:\n(.*)    spec:\n(.*)      containers:.*?(          ports:.*)`).FindStringSubmatch(guideBlock(n.t, "idemproxy.sidecar.volumes"))
		edit(n.t, template, "\n    metadata:\n", "\n    metadata:\n"+lines[1])
		edit(n.t, template, "\n    spec:\n", "\n    spec:\n"+lines[2])
		edit(n.t, template, regexp.MustCompile(`(?s)          ports:.*?protocol: TCP\n`).FindString(read(n.t, template)), lines[3])

		out := n.shell(dir, guideBlock(n.t, "helm dependency update"))
		if strings.Contains(out, "no such file") || strings.Contains(out, "at most once") {
			n.t.Errorf("the first upgrade prints more than warnings:\n%s", out)
		}
		n.awaitRollout("deployment/shop")
		n.checkResult(dir, "app.kubernetes.io/name=shop")
		firstPort := "kubectl get deployment/shop --output 'jsonpath={.spec.template.spec.containers[0].ports[0].containerPort}'"
		if got := n.shell(dir, firstPort); got != "18080" {
			n.t.Errorf("the chart's port-forward takes port %s, want the proxy's", got)
		}
	})
	n.step("upgrade, with the status page and a real warning", func(n *namespace) {
		n.shell(dir, guideBlock(n.t, "create secret generic idemproxy-control"))
		control := regexp.MustCompile("`(control: \\{.*?)`").FindStringSubmatch(read(n.t, deploy+"/kubernetes/README.md"))[1]
		edit(n.t, values, "  config:\n", "  existingSecret: idemproxy-control\n  config:\n    "+control+"\n")
		edit(n.t, values, "    routes:\n", "    routes:\n      - {name: refunds, path: /refunds, version: refunds}\n")
		pods := n.pods("app.kubernetes.io/name=shop")
		n.requireFlawless("shop", slowest, func() {
			if out := n.shell(dir, guideBlock(n.t, "helm dependency update")); !strings.Contains(out, "no client identity") {
				n.t.Errorf("want a warning about the new route:\n%s", out)
			}
			n.awaitRollout("deployment/shop")
		})
		if after := n.pods("app.kubernetes.io/name=shop"); len(after) != 2 || slices.Contains(after, pods[0]) {
			n.t.Errorf("got the pods %v, want two instead of %v", after, pods)
		}
	})
	n.step("add a canary", func(n *namespace) { n.addCanary(dir) })
	n.step("remove the sidecar, and then Redis", func(n *namespace) {
		write(n.t, template, original)
		n.requireSwitch(false, func() {
			n.shell(dir, guideBlock(n.t, "helm dependency update"))
			n.awaitRollout("deployment/shop")
		})
		edit(n.t, values, "redis: {enabled: true", "redis: {enabled: false")
		n.shell(dir, guideBlock(n.t, "helm dependency update"))
		if got := n.kubectl("get", "statefulsets", "--output", "name"); got != "" {
			n.t.Errorf("got %s, want no Redis", got)
		}
	})
}

// addCanary installs a second release of the chart in dir, checks that each release replays the
// payments of the other, and uninstalls it.
func (n *namespace) addCanary(dir string) {
	n.t.Helper()
	earlier := n.payments("shop")
	values := strings.ReplaceAll(guideBlock(n.t, "# canary.yaml"), "NAMESPACE", n.name)
	printed := n.shell(dir, guideBlock(n.t, "kubectl get configmap"))
	for _, setting := range []string{`key_prefix: "(.*?)"`, `url: "(.*?)"`} {
		if value := regexp.MustCompile(setting).FindStringSubmatch(values)[1]; !strings.Contains(printed, value) {
			n.t.Errorf("the running release's configuration doesn't have %s:\n%s", value, printed)
		}
	}

	write(n.t, dir+"/canary.yaml", values)
	n.shell(dir, guideBlock(n.t, "--values canary.yaml"))
	n.requireReplays("shop-canary", earlier)
	n.requireReplays("shop", n.payments("shop-canary"))

	n.run("", "helm", "uninstall", "shop-canary", "--wait")
	n.requireReplays("shop", earlier)
}

// TestLaterChanges follows the guide to add a route and an identity while a key is held.
func TestLaterChanges(t *testing.T) {
	n := newNamespace(t)
	n.installRedis()
	dir := n.quickExample()
	n.deployShop("apply", "--kustomize", dir)
	n.awaitKeySettings("deployment/shop")
	completed, held := n.payments("shop"), n.holdKey()
	routes := guideBlock(t, "&default {")
	mountRoutes(t, dir)

	n.step("a route with an identity stalls the rollout", func(n *namespace) {
		write(n.t, dir+"/idemproxy.yaml", replace(n.t, routes, "ttl: 72h", "identity_header: X-Account"))
		n.requireFlawless("shop", 0, func() {
			n.requireStall(dir, func(pod string) bool {
				// The restart shows that the first attempt wrote nothing that would let the second
				// one start.
				logs, _ := n.try("", "kubectl", "logs", pod, "--container", "idemproxy")
				state := n.kubectl("get", "pod", pod, "--output", "jsonpath={..initContainerStatuses[0].restartCount} {..lastState.terminated.exitCode}")
				return strings.Contains(logs, "key settings changed") && !strings.HasPrefix(state, "0") && strings.HasSuffix(state, " 2")
			})
		})
		n.requireHeld(held, "outcome_unknown")
	})
	n.step("a route with a ttl keeps the keys", func(n *namespace) {
		write(n.t, dir+"/idemproxy.yaml", routes)
		n.shell(dir, guideBlock(n.t, "/dev/stdin"))
		n.requireFlawless("shop", 0, func() { n.deployShop("apply", "--kustomize", dir) })
		n.requireHeld(held, "outcome_unknown")
		n.requireReplays("shop", completed)
		if out := n.shell(dir, "kubectl exec deployment/shop --container idemproxy -- /idemproxy keys list --route payments"); !strings.Contains(out, "completed") {
			n.t.Errorf("the new route has no completed key:\n%s", out)
		}
	})
	n.step("add an identity", func(n *namespace) {
		hash := regexp.MustCompile(`[\w-]{43}`).FindString(n.shell(dir, guideBlock(n.t, "exec deployment/shop --container idemproxy -- /idemproxy keys list")))
		n.kubectl("exec", "deployment/shop", "--container", "idemproxy", "--", "/idemproxy", "keys", "resolve", "--hash="+hash, "--executed", "--yes")
		n.requireHeld(held, "response_not_stored")
		write(n.t, dir+"/idemproxy.yaml", guideBlock(n.t, "version: 2"))
		// These clients retry throughout the outage, but don't resend a payment that has succeeded.
		result := n.underLoad("shop", traffic.Options{SendOnce: true}, func(*traffic.Load) {
			n.shell(dir, guideBlock(n.t, "--replicas 0")+guideBlock(n.t, "--replicas 2"))
		})
		if result.Duplicates > 0 || result.Completed != len(result.Keys) {
			n.t.Error("want every payment to be executed once")
		}
		n.requireFlawless("shop", 0, func() {})
		if res := traffic.Pay(n.t.Context(), singleUse, n.url("shop"), completed[0], 0); n.provider.Charges(completed[0]) != 2 {
			n.t.Errorf("got %v, want a late retry to run again, as the guide warns", res)
		}
	})
}

// mountRoutes makes the Kustomize example in dir read its routes from idemproxy.yaml.
func mountRoutes(t *testing.T, dir string) {
	t.Helper()
	write(t, dir+"/kustomization.yaml", read(t, dir+"/kustomization.yaml")+"configMapGenerator: [{name: idemproxy, files: [idemproxy.yaml]}]\n")
	edit(t, dir+"/sidecar-patch.yaml", "      initContainers:\n        - name: idemproxy\n", `      volumes: [{name: rules, configMap: {name: idemproxy}}]
      initContainers:
        - name: idemproxy
          volumeMounts: [{name: rules, mountPath: /etc/idemproxy}]
`)
}

// holdKey kills the proxies during a payment, and returns its key once the outcome is unknown.
func (n *namespace) holdKey() string {
	n.t.Helper()
	url, key := n.url("shop"), rand.Text()
	go traffic.Pay(n.t.Context(), singleUse, url, key, time.Hour)
	n.await("the payment to be executed", func() bool { return n.provider.Charges(key) > 0 })
	for _, pod := range n.pods("app=shop") {
		n.kill(pod)
	}
	n.await("the key to be held", func() bool {
		return traffic.Pay(n.t.Context(), singleUse, url, key, time.Hour).Code == "outcome_unknown"
	})
	n.awaitRollout("deployment/shop")
	return key
}

// requireHeld checks that a retry of the payment from holdKey is rejected with the given code.
func (n *namespace) requireHeld(key, code string) {
	n.t.Helper()
	if res := traffic.Pay(n.t.Context(), singleUse, n.url("shop"), key, time.Hour); res.Code != code || n.provider.Charges(key) != 1 {
		n.t.Errorf("got %v after %d executions, want %s after one", res, n.provider.Charges(key), code)
	}
}

// TestKustomizeGuide follows all steps of the guide in order, including the optional ones, with an
// application that is already running.
func TestKustomizeGuide(t *testing.T) {
	n := newNamespace(t)
	dir := n.quickExample()
	n.deployShop("apply", "--filename", dir+"/shop.yaml")
	apply := func(n *namespace) {
		n.shell(dir, guideBlock(n.t, "apply --kustomize"))
		n.awaitRollout("deployment/shop")
	}

	var earlier []string
	n.step("add the sidecar", func(n *namespace) {
		n.shell(deploy+"/..", guideBlock(n.t, "redis.yaml"))
		patch := dir + "/sidecar-patch.yaml"
		for _, m := range regexp.MustCompile(`(?m)^#   (- .*(REFERENCE_JSON|X-Account|REPLAY_SCOPE_HEADERS, value: "").*\n)`).FindAllStringSubmatch(read(n.t, patch), -1) {
			edit(n.t, patch, "          env:\n", "          env:\n            "+strings.Replace(m[1], "/order_id", "/order_no", 1))
		}
		write(n.t, dir+"/kustomization.yaml", "resources: [shop.yaml]\n"+guideBlock(n.t, "replacements:"))
		apply(n)
		n.checkResult(dir, "app=shop")
		earlier = n.payments("shop")
	})
	n.step("add routes", func(n *namespace) {
		write(n.t, dir+"/idemproxy.yaml", guideBlock(n.t, "&default {"))
		mountRoutes(n.t, dir)
		n.shell(dir, guideBlock(n.t, "/dev/stdin"))
		apply(n)
	})
	n.step("turn on the status page", func(n *namespace) {
		n.shell(dir, guideBlock(n.t, "create secret generic idemproxy-control"))
		write(n.t, dir+"/status-patch.yaml", guideBlock(n.t, "name: IDEMPROXY_CONTROL_LISTEN"))
		edit(n.t, dir+"/kustomization.yaml", "replacements:", "  - path: status-patch.yaml\nreplacements:")
		apply(n)
		n.requireReplays("shop", earlier)
	})
	n.step("metrics", func(n *namespace) {
		// The cluster has no Prometheus Operator, so the test finds the PodMonitor's targets
		// itself.
		var monitor monitoring.PodMonitor
		if err := yaml.UnmarshalStrict([]byte(guideBlock(n.t, "PodMonitor")), &monitor); err != nil {
			n.t.Fatal(err)
		}
		endpoint, pods := monitor.Spec.PodMetricsEndpoints[0], n.pods(meta.FormatLabelSelector(&monitor.Spec.Selector))
		if len(pods) != 2 {
			n.t.Errorf("the PodMonitor selects %v, want both pods", pods)
		}
		for _, pod := range pods {
			address := n.kubectl("get", "pod", pod, "--output", `jsonpath={.status.podIP}:{..ports[?(@.name=="`+*endpoint.Port+`")].containerPort}`)
			n.awaitPage("http://"+address+endpoint.Path, "idemproxy_build_info")
		}
	})
	n.step("status page", func(n *namespace) {
		n.portForward("19091")
		n.awaitPage("http://127.0.0.1:19091/", "<title>")
		for token, want := range map[string]int{n.shell(dir, guideBlock(n.t, "base64decode")): http.StatusOK, "wrong": http.StatusUnauthorized} {
			req, _ := http.NewRequestWithContext(n.t.Context(), http.MethodGet, "http://127.0.0.1:19091/api/status", nil)
			req.Header.Set("Authorization", "Bearer "+token)
			res, err := singleUse.Do(req)
			if err != nil {
				n.t.Fatal(err)
			}
			res.Body.Close()
			if res.StatusCode != want {
				n.t.Errorf("token %q: got %s, want %d", token, res.Status, want)
			}
		}
	})
	n.step("remove the sidecar", func(n *namespace) {
		n.requireSwitch(false, func() { n.deployShop("rollout", "undo", "deployment/shop", "--to-revision", "1") })
		n.requireSamePods("apply", "--filename", dir+"/shop.yaml")
	})
}

// portForward runs the guide's command that forwards a port, until the test ends.
func (n *namespace) portForward(port string) {
	n.t.Helper()
	args := strings.Fields(guideBlock(n.t, "port-forward deployment/shop "+port))[1:]
	cmd := exec.CommandContext(n.t.Context(), "kubectl", append(args, "--namespace", n.name)...)
	if err := cmd.Start(); err != nil {
		n.t.Fatal(err)
	}
	n.t.Cleanup(func() { _ = cmd.Wait() })
}

func (n *namespace) awaitPage(url, text string) {
	n.t.Helper()
	n.await(text+" at "+url, func() bool { return strings.Contains(traffic.Get(n.t.Context(), singleUse, url).Body, text) })
}

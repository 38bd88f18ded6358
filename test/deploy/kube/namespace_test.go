// Package kube tests deploy/helm and deploy/kubernetes on a real cluster. Each test sends traffic
// through a Service while it changes the deployment, and counts executions. Run the tests with
// `make test SUITE=kube`, which starts the cluster.
package kube

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"idemproxy/test/deploy/traffic"
	"idemproxy/test/support/testenv"
)

const (
	deploy = "../../../deploy"
	// nodeIP is the node's address on the pods' network.
	nodeIP = "10.244.0.1"
)

var crds = flag.String("crds", "", "`directory` of the CustomResourceDefinitions that the chart needs")

const (
	// bootDelay is how long the application takes to start listening.
	bootDelay = 20 * time.Second
	// slowest is the duration of the slowest payment in tests that restart the application. It is
	// longer than the delay of /prestop.
	slowest = 10 * time.Second
)

// A namespace is one test's part of the cluster. It enforces the restricted Pod Security Standard.
type namespace struct {
	t        *testing.T
	name     string
	provider *traffic.Provider
}

// slots limits how many tests use the node at the same time. -test.parallel must exceed the number
// of tests.
var slots = make(chan struct{}, 4)

// runInParallel is like t.Parallel, but the tests that are declared first, which take longest,
// start first.
func runInParallel(t *testing.T) {
	select {
	case slots <- struct{}{}:
		t.Parallel()
	default:
		t.Parallel()
		slots <- struct{}{}
	}
	t.Cleanup(func() { <-slots })
}

// newNamespace marks t as parallel and creates a namespace for it.
func newNamespace(t *testing.T) *namespace {
	t.Helper()
	if *crds == "" {
		t.Skip("needs a cluster; run make test SUITE=kube")
	}
	runInParallel(t)
	name := strings.ToLower(regexp.MustCompile(`[^A-Za-z0-9]`).ReplaceAllString(strings.TrimPrefix(t.Name(), "Test"), "-"))
	n := &namespace{t: t, name: name, provider: traffic.NewProvider(t, nodeIP)}
	n.apply(fmt.Sprintf(`{apiVersion: v1, kind: Namespace, metadata: {name: %s, labels: {
		pod-security.kubernetes.io/enforce: restricted, pod-security.kubernetes.io/warn: restricted}}}`, name))
	t.Cleanup(func() {
		if t.Failed() {
			n.logDiagnostics()
		}
		_, _ = n.try("", "kubectl", "delete", "namespace", name, "--wait=false") // frees the node's capacity
	})
	return n
}

// in returns n for use in a subtest.
func (n *namespace) in(t *testing.T) *namespace { return &namespace{t, n.name, n.provider} }

// step runs a scenario as a subtest. Later steps depend on it, so its failure ends the test.
func (n *namespace) step(name string, run func(*namespace)) {
	if !n.t.Run(name, func(t *testing.T) { run(n.in(t)) }) {
		n.t.FailNow()
	}
}

func (n *namespace) logDiagnostics() {
	for _, args := range []string{"get pods --output wide", "get events --field-selector type=Warning", "logs --all-containers --prefix --tail 8 --selector !none"} {
		out, _ := n.try("", "kubectl", strings.Fields(args)...)
		n.t.Logf("kubectl %s\n%s", args, out)
	}
}

// try runs kubectl or helm in the namespace, and returns its combined output.
func (n *namespace) try(stdin, program string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 6*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, program, append([]string{"--namespace", n.name}, args...)...)
	cmd.Stdin = strings.NewReader(stdin)
	out, err := cmd.CombinedOutput()
	return strings.TrimSpace(string(out)), err
}

// run is like try, but ends the test if the program fails.
func (n *namespace) run(stdin, program string, args ...string) string {
	n.t.Helper()
	out, err := n.try(stdin, program, args...)
	if err != nil {
		n.t.Fatalf("%s %s: %v\n%s", program, strings.Join(args, " "), err, out)
	}
	return out
}

func (n *namespace) kubectl(args ...string) string {
	n.t.Helper()
	return n.run("", "kubectl", args...)
}

func (n *namespace) apply(manifests string) {
	n.t.Helper()
	n.run("# YAML\n"+manifests, "kubectl", "apply", "--filename", "-")
}

// await polls until done returns true.
func (n *namespace) await(what string, done func() bool) {
	n.t.Helper()
	if !testenv.Poll(4*time.Minute, done) {
		n.t.Fatalf("timed out waiting for %s", what)
	}
}

// awaitRollout waits until a workload's new pods are ready and its old pods are gone.
func (n *namespace) awaitRollout(workload string) {
	n.t.Helper()
	n.kubectl("rollout", "status", workload, "--timeout", "5m")
	n.await("the old pods to exit", func() bool {
		return n.kubectl("get", "pods", "--output", "jsonpath={.items[*].metadata.deletionTimestamp}") == ""
	})
}

func (n *namespace) restart(workload string) {
	n.t.Helper()
	n.kubectl("rollout", "restart", workload)
	n.awaitRollout(workload)
}

// pods returns the names of the pods that match a label selector.
func (n *namespace) pods(selector string) []string {
	n.t.Helper()
	return strings.Fields(n.kubectl("get", "pods", "--selector", selector, "--output", "jsonpath={.items[*].metadata.name}"))
}

// proxyLogs returns the logs of the proxies in the pods that match a label selector.
func (n *namespace) proxyLogs(selector string) string {
	n.t.Helper()
	return n.kubectl("logs", "--container", "idemproxy", "--tail", "-1", "--selector", selector)
}

// kill sends SIGKILL to the proxy in a pod, as the OOM killer would.
func (n *namespace) kill(pod string) {
	n.t.Helper()
	processes, _ := filepath.Glob("/proc/[0-9]*")
	for _, dir := range processes {
		environment, _ := os.ReadFile(dir + "/environ")
		command, _ := os.ReadFile(dir + "/cmdline")
		pid, _ := strconv.Atoi(filepath.Base(dir))
		if bytes.Contains(environment, []byte("POD_NAME="+pod+"\x00")) && bytes.HasPrefix(command, []byte("/idemproxy\x00serve")) && syscall.Kill(pid, syscall.SIGKILL) == nil {
			return
		}
	}
	n.t.Fatalf("no proxy process in %s", pod)
}

// singleUse is a client that opens a connection for each request.
var singleUse = &http.Client{Timeout: time.Minute, Transport: &http.Transport{DisableKeepAlives: true}}

// url returns the URL of a Service's cluster IP, once kube-proxy routes it.
func (n *namespace) url(service string) string {
	n.t.Helper()
	url := "http://" + n.kubectl("get", "service", service, "--output", "jsonpath={.spec.clusterIP}")
	n.await("a response from the Service "+service, func() bool {
		ctx, cancel := context.WithTimeout(n.t.Context(), 2*time.Second)
		defer cancel()
		return traffic.Get(ctx, singleUse, url+"/payments").Status == http.StatusOK
	})
	return url
}

// underLoad calls event while clients use a Service, and returns their totals.
func (n *namespace) underLoad(service string, o traffic.Options, event func(*traffic.Load)) traffic.Result {
	n.t.Helper()
	o.URL, o.Provider = n.url(service), n.provider
	load := traffic.Start(n.t, o)
	event(load)
	load.AwaitPayments()
	return load.Stop()
}

// requireFlawless calls event under load, and checks that no request failed or bypassed the proxy.
func (n *namespace) requireFlawless(service string, slowest time.Duration, event func()) traffic.Result {
	n.t.Helper()
	result := n.underLoad(service, traffic.Options{Slowest: slowest}, func(*traffic.Load) { event() })
	if !result.Flawless() || result.Bypassed > 0 {
		n.t.Error("want no duplicates, unknown outcomes or failed requests, and none that bypassed the proxy")
	}
	return result
}

// shopEnv returns the environment of the test application, as a YAML list.
func (n *namespace) shopEnv(listen string, extra ...string) string {
	return fmt.Sprintf(`[{name: LISTEN, value: %q}, {name: BOOT_DELAY, value: %v}, {name: PROVIDER_URL, value: %q}, %s]`,
		listen, bootDelay, n.provider.URL, strings.Join(extra, ", "))
}

// withShop replaces the sample API in a shipped manifest with the test application.
func (n *namespace) withShop(manifest string, extraEnv ...string) string {
	n.t.Helper()
	sample := regexp.MustCompile(`image: \S+ # the sample API.*\n( *)args: \[demo, --api=(.*?)\]`).FindStringSubmatch(manifest)
	if sample == nil {
		n.t.Fatal("the manifest has no container with the sample API")
	}
	return strings.Replace(manifest, sample[0], "image: shop:test\n"+sample[1]+"env: "+n.shopEnv(sample[2], extraEnv...), 1)
}

// installRedis follows the instructions in redis.yaml.
func (n *namespace) installRedis() {
	n.t.Helper()
	n.kubectl("create", "secret", "generic", "idemproxy", "--from-literal=redis-password=0123456789abcdef")
	n.kubectl("apply", "--filename", deploy+"/kubernetes/redis.yaml")
}

// copyOf returns a temporary copy of a directory.
func copyOf(t *testing.T, dir string) string {
	t.Helper()
	copied := t.TempDir()
	if err := os.CopyFS(copied, os.DirFS(dir)); err != nil {
		t.Fatal(err)
	}
	return copied
}

func read(t *testing.T, name string) string {
	t.Helper()
	content, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	return string(content)
}

func write(t *testing.T, name, content string) {
	t.Helper()
	if err := os.WriteFile(name, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
}

// replace is like strings.ReplaceAll, but ends the test if text does not contain old.
func replace(t *testing.T, text, old, replacement string) string {
	t.Helper()
	if !strings.Contains(text, old) {
		t.Fatalf("no %q in:\n%s", old, text)
	}
	return strings.ReplaceAll(text, old, replacement)
}

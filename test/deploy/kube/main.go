// Command kube implements `make kube-e2e`, which tests the chart on a real Kubernetes node. It
// subjects the standalone and sidecar modes to rolling restarts and pod failures while counting
// executions. It prints each step and stops at the first failure.
//
// The command also stands in for kube-proxy and CoreDNS: its clients and DNS server read each
// Service's addresses from EndpointSlices.
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"time"
)

// An installation holds the cluster and the state that the steps share.
type installation struct {
	helm      string // path of the helm binary
	root      string // repository root
	scratch   string
	namespace string
	cluster   cluster
}

func main() {
	var in installation
	flag.StringVar(&in.helm, "helm", "helm", "the helm binary")
	flag.StringVar(&in.root, "root", "../..", "root of the repository")
	flag.StringVar(&in.scratch, "scratch", os.TempDir(), "directory for temporary files")
	dns := flag.String("dns", "", "listen address of the DNS server for pods")
	flag.Parse()
	in.namespace = "shop"
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	err := in.run(ctx, *dns)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "kube-e2e FAILED:", err)
		os.Exit(1)
	}
	fmt.Println("\nkube-e2e passed")
}

// run starts a DNS server at the address dns and then executes the test's steps in order.
func (in *installation) run(ctx context.Context, dns string) error {
	if err := in.cluster.serveDNS(ctx, dns); err != nil {
		return err
	}
	go in.cluster.watch(ctx)
	for _, step := range []struct {
		name string
		run  func(context.Context) error
	}{
		{"create a restricted namespace, Redis and an upstream", in.prepare},
		{"validate all test manifests with a server-side dry run", in.dryRuns},
		{"standalone: two replicas", in.installStandalone},
		{"standalone: helm test", in.helmTest},
		{"standalone: a rolling restart under load", in.standaloneRestart},
		{"standalone: force-delete a pod and kill a process under load", in.standaloneKills},
		{"standalone: an edited ConfigMap is reloaded", in.reload},
		{"sidecar: install an application with two replicas and a Job", in.installSidecar},
		{"sidecar: the Job completes", in.jobCompletes},
		{"sidecar: a rolling restart under load", in.sidecarRestart},
	} {
		start := time.Now()
		fmt.Printf("\n=== %s\n", step.name)
		if err := step.run(ctx); err != nil {
			in.printDiagnostics()
			return fmt.Errorf("%s: %w", step.name, err)
		}
		fmt.Printf("--- ok, %.0f s\n", time.Since(start).Seconds())
	}
	return nil
}

// printDiagnostics prints pods, events, and logs to help explain a failure.
func (in *installation) printDiagnostics() {
	for _, args := range [][]string{{"get", "pods", "-o", "wide"}, {"get", "events"}, {"logs", "--all-containers", "--tail=20", "--prefix", "-l", "app.kubernetes.io/instance=idem"}} {
		out, _ := in.kubectl(context.Background(), "", args...)
		fmt.Println(out)
	}
}

func (in *installation) prepare(ctx context.Context) error {
	if _, err := in.kubectl(ctx, "", "apply", "--server-side", "-f", filepath.Join(in.scratch, "crds")); err != nil {
		return err
	}
	if _, err := in.kubectl(ctx, prerequisites, "apply", "-f", "-"); err != nil {
		return err
	}
	return in.rolledOut(ctx, "deployment/redis", "deployment/app")
}

// dryRuns renders the chart with each test values file and has the API server validate the rendered
// manifests.
func (in *installation) dryRuns(ctx context.Context) error {
	dir := filepath.Join(in.root, "test/deploy/chart/testdata")
	files, err := filepath.Glob(filepath.Join(dir, "*.yaml"))
	if err != nil || len(files) == 0 {
		return fmt.Errorf("no values in %s: %w", dir, err)
	}
	for _, file := range files {
		text, err := run(ctx, "", in.helm, "template", "dry", in.chart(), "--namespace", in.namespace, "-f", filepath.Join(dir, "needed.yml"), "-f", file)
		if err != nil {
			return err
		}
		if err := in.dryRun(ctx, filepath.Base(file), text); err != nil {
			return err
		}
	}
	plain, err := os.ReadFile(filepath.Join(in.root, "deploy/kubernetes/sidecar.yaml"))
	if err != nil {
		return err
	}
	return in.dryRun(ctx, "deploy/kubernetes/sidecar.yaml", string(plain))
}

func (in *installation) dryRun(ctx context.Context, name, manifests string) error {
	out, err := in.kubectl(ctx, manifests, "apply", "--dry-run=server", "-f", "-")
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	if strings.Contains(out, "Warning") {
		return fmt.Errorf("%s: %s", name, out)
	}
	fmt.Printf("%s: %d objects\n", name, strings.Count(out, "(server dry run)"))
	return nil
}

func (in *installation) chart() string { return filepath.Join(in.root, "deploy/helm/idemproxy") }

func (in *installation) installStandalone(ctx context.Context) error {
	return in.install(ctx, "idem", in.chart(), standaloneValues)
}

// install installs or upgrades a release and waits until its pods are ready.
func (in *installation) install(ctx context.Context, release, chart, values string) error {
	file := filepath.Join(in.scratch, release+".yaml")
	if err := os.WriteFile(file, []byte(values), 0o600); err != nil {
		return err
	}
	if _, err := run(ctx, "", in.helm, "upgrade", "--install", release, chart, "--namespace", in.namespace, "-f", file, "--wait", "--timeout", "120s"); err != nil {
		return err
	}
	fmt.Println("helm installed", release)
	return nil
}

func (in *installation) helmTest(ctx context.Context) error {
	out, err := run(ctx, "", in.helm, "test", "idem", "--namespace", in.namespace, "--timeout", "60s", "--logs")
	fmt.Print(out)
	return err
}

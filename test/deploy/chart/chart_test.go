// Package chart tests deploy/helm and deploy/kubernetes. It renders the chart with helm in every
// supported setup, validates each manifest as a cluster would, and validates the embedded
// configuration with the idemproxy binary. These tests need no cluster; `make test SUITE=kube` uses
// one.
package chart

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	core "k8s.io/api/core/v1"

	"idemproxy/test/support/testenv"
)

const root = "../../.."

func TestMain(m *testing.M) {
	if _, err := exec.LookPath("helm"); err != nil {
		fmt.Fprintln(os.Stderr, "helm is not installed; install it, or install micromamba and run make test SUITE=chart")
		os.Exit(1)
	}
	m.Run()
}

// helm runs helm and returns its standard output.
func helm(args ...string) (string, error) {
	var errs strings.Builder
	cmd := exec.Command("helm", args...)
	cmd.Stderr = &errs
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("helm %s: %w\n%s%s", strings.Join(args, " "), err, out, errs.String())
	}
	return string(out), err
}

const chartDir = root + "/deploy/helm/idemproxy"

// baseValues is the file that holds the chart's required values. Each of the other files in
// testdata describes one setup and is applied on top of baseValues. `make test SUITE=kube` uses the
// same files.
const baseValues = "testdata/needed.yml"

// render renders the chart with the given values file and decodes the manifests.
func render(t *testing.T, values string) []object {
	t.Helper()
	text, err := helm("template", "release", chartDir, "--namespace", "somewhere", "-f", baseValues, "-f", values)
	if err != nil {
		t.Fatal(err)
	}
	return objects(t, text)
}

func file(t *testing.T, content string) string {
	t.Helper()
	f, err := os.CreateTemp("", "idemproxy-values-*.yaml") //nolint:usetesting // helm splits file names at commas, which t.TempDir may contain
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.Remove(f.Name()) })
	if _, err := f.WriteString(content); err != nil {
		t.Fatal(err)
	}
	if err := f.Close(); err != nil {
		t.Fatal(err)
	}
	return f.Name()
}

func TestValuesFiles(t *testing.T) {
	files, err := filepath.Glob("testdata/*.yaml")
	if err != nil || len(files) < 10 {
		t.Fatal(files, err)
	}
	for _, values := range files {
		t.Run(filepath.Base(values), func(t *testing.T) {
			t.Parallel()
			if out, err := helm("lint", "--strict", chartDir, "-f", baseValues, "-f", values); err != nil {
				t.Errorf("%v\n%s", err, out)
			}
			checkAll(t, render(t, values))
		})
	}
}

// TestShop renders the example application chart, which includes the sidecar.
func TestShop(t *testing.T) {
	dir := t.TempDir()
	if err := os.CopyFS(dir, os.DirFS(root+"/deploy/helm")); err != nil {
		t.Fatal(err)
	}
	shop := filepath.Join(dir, "examples/shop")
	if _, err := helm("dependency", "update", shop); err != nil {
		t.Fatal(err)
	}
	for name, values := range map[string]string{
		"native sidecar and job": `job: {args: [version]}`,
		"regular container":      `idemproxy: {sidecar: {native: false}, onConfigChange: reload}`,
		"file store":             `idemproxy: {replicaCount: 1, redis: {enabled: false}, config: {store: {type: file}}}`,
		"extra volume":           `idemproxy: {podSpec: {volumes: [{name: tmp, emptyDir: {}}], containers: [{name: idemproxy, volumeMounts: [{name: tmp, mountPath: /tmp}]}]}}`,
		"postgres store":         `idemproxy: {redis: {enabled: false}, existingSecret: store, config: {store: {type: postgres}}}`,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			text, err := helm("template", "shop", shop, "--namespace", "somewhere", "-f", file(t, values))
			if err != nil {
				t.Fatal(err)
			}
			found := objects(t, text)
			checkAll(t, found)
			native := !strings.Contains(values, "native: false")
			for _, o := range found {
				if s, ok := o.typed.(*core.Service); ok && o.Name == "shop" && s.Spec.Ports[0].TargetPort.StrVal != "http" {
					t.Errorf("%s doesn't target the port name, so a rollback would cause an outage", o)
				}
				if pod := o.pod(); pod != nil && strings.HasPrefix(pod.Labels["app"], "shop") {
					containers := pod.Spec.Containers
					if native {
						containers = pod.Spec.InitContainers
					}
					if len(containers) == 0 || containers[0].Name != "idemproxy" || (containers[0].RestartPolicy != nil) != native || native && *containers[0].RestartPolicy != "Always" {
						t.Errorf("%s: the sidecar is missing or has the wrong restart policy", o)
					} else if l := containers[0].Lifecycle; native != (l != nil && slices.Equal(l.PreStop.Exec.Command, []string{"/idemproxy", "drain"})) {
						t.Errorf("%s: preStop %v", o, l)
					}
				}
			}
		})
	}
	if _, err := helm("template", "shop", shop, "-f", file(t, `idemproxy: {mode: standalone, config: {store: {type: redis}}}`)); err == nil || !strings.Contains(err.Error(), "set mode: sidecar") {
		t.Errorf("sidecar template in standalone mode: got %v, want an error about the mode", err)
	}
}

// TestShippedValuesAreStrict checks that the default values and every example are free of warnings,
// unless their file says that it "fails `validate --strict`" and why.
func TestShippedValuesAreStrict(t *testing.T) {
	for name, extract := range map[string]*regexp.Regexp{
		"deploy/helm/idemproxy/values.yaml":     regexp.MustCompile(`(?s)(.+)`),
		"deploy/helm/examples/shop/values.yaml": regexp.MustCompile(`(?ms)^idemproxy:\n(.+)`),
		"deploy/helm/idemproxy/README.md":       regexp.MustCompile(`(?s)<<'EOF'\n(.*?\n)EOF`),
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			text := string(read(t, root+"/"+name))
			values := extract.FindStringSubmatch(text)
			if values == nil {
				t.Fatal("found no values")
			}
			args := []string{"template", "release", chartDir, "-f", file(t, values[1])}
			if strings.Contains(values[1], `url: ""`) { // these have no default
				args = append(args, "--set", "config.upstream.url=http://app:3000,existingSecret=store")
			}
			manifests, err := helm(args...)
			if err != nil {
				t.Fatal(err)
			}
			found := objects(t, manifests)
			i := slices.IndexFunc(found, func(o object) bool { return o.config() != "" })
			if i < 0 {
				t.Fatal("found no configuration")
			}
			checkConfig(t, found[i].config())
			out, err := testenv.Command(testenv.RequireBinary(t), "validate", "--strict", file(t, found[i].config())).CombinedOutput()
			if excused := strings.Contains(values[1], "fails `validate --strict`"); excused != (err != nil) {
				t.Errorf("the values say that they fail validate --strict: %t; got\n%s", excused, out)
			}
		})
	}
}

func TestPlainManifests(t *testing.T) {
	files, err := filepath.Glob(root + "/deploy/kubernetes/*.yaml")
	if err != nil || len(files) == 0 {
		t.Fatal("no manifests", err)
	}
	for _, name := range files {
		content, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		checkAll(t, objects(t, string(content)))
	}
}

// TestSidecarPatch checks that the patch's variables fail `validate --strict` in the image, and
// pass with each of the choices that its comments offer.
func TestSidecarPatch(t *testing.T) {
	patch := string(read(t, root+"/deploy/kubernetes/example/sidecar-patch.yaml"))
	pasted := strings.Replace(patch, "$patch: replace", "", 1)
	validate := func(manifest string) ([]byte, error) {
		cmd := testenv.Command(testenv.RequireBinary(t), "validate", "--strict", root+"/deploy/image/etc/idemproxy/idemproxy.yaml")
		for _, v := range objects(t, manifest)[0].pod().Spec.InitContainers[0].Env {
			cmd.Env = append(cmd.Env, v.Name+"="+v.Value)
		}
		return cmd.CombinedOutput()
	}
	if out, err := validate(pasted); err == nil || !strings.Contains(string(out), "no client identity") {
		t.Errorf("got %v, want a warning about the identity:\n%s", err, out)
	}
	choices := regexp.MustCompile(`(?m)(^#   - .*(IDENTITY|SCOPE).*\n)+`).FindAllString(patch, -1)
	if len(choices) != 4 {
		t.Fatalf("got the choices %q, want four", choices)
	}
	for _, choice := range choices {
		variables := strings.ReplaceAll(choice, "#   ", strings.Repeat(" ", 12))
		if out, err := validate(strings.Replace(pasted, " env:\n", " env:\n"+variables, 1)); err != nil {
			t.Errorf("%s%v\n%s", choice, err, out)
		}
	}
}

// TestInvalidValuesAreRejected covers values that are misspelled, that would let an operation
// execute twice, or that would kill pods too early.
func TestInvalidValuesAreRejected(t *testing.T) {
	for values, want := range map[string]string{
		`config: {store: {type: memory}}`: `replicaCount: the "memory" store is local to one replica`,
		`config: {store: {type: file}}`:   `replicaCount: the "file" store is local to one replica`,
		`{replicaCount: 1, autoscaling: {enabled: true}, config: {store: {type: memory}}}`: `replicaCount: the "memory" store is local to one replica`,
		`{mode: sidecar, config: {store: {type: memory}}}`:                                 `confirm that with replicaCount: 1`,
		`{mode: sidecar, config: {upstream: {url: "http://localhost:8080"}}}`:              `config.server.listen: port 8080 is the application's port`,
		`{existingSecret: "", redis: {enabled: true}, config: {store: {type: postgres}}}`:  `the store's URL as postgres-url`,
		`{redis: {enabled: true}, config: {store: {redis: {wait_replicas: 1}}}}`:           `Disable it to use your own store`,
		`terminationGracePeriodSeconds: 34`:                                                `terminationGracePeriodSeconds: 34 is less than server.drain_delay plus server.shutdown_grace (35 s)`,
		`{terminationGracePeriodSeconds: 60, config: {server: {drain_delay: 1m}}}`:         `server.shutdown_grace (90 s)`,
		`config: {upstream: {url: ""}}`:                                                    `config.upstream.url: required`,
		`{mode: sidecar, metrics: {monitor: {enabled: true}}}`:                             `metrics.monitor.podSelector: required in sidecar mode`,
		`config: {admin: {listen: ""}}`:                                                    `config.admin.listen: must be an address with a numeric port`,
		`config: {server: {listen: "${LISTEN}"}}`:                                          `config.server.listen: must be an address with a numeric port`,
		`config: {admin: {listen: "127.0.0.1:9090"}}`:                                      `config.admin.listen: probes and Services can't reach a loopback address`,
		`config: {server: {listen: "localhost:8080"}}`:                                     `config.server.listen: probes and Services can't reach a loopback address`,
		`config: {server: {drain_delay: "${DELAY:-5s}"}}`:                                  `terminationGracePeriodSeconds: required when`,
		`config: {server: {drain_delay: 5}}`:                                               `/config/server/drain_delay`,
		`{replicaCount: 1, config: {store: {type: null}}}`:                                 `config.store.type: required`,
		`podSpec: {containers: [{name: idemproxy, args: [serve, --store=memory]}]}`:        `args: set config.store.type`,
		`config: {store: {type: "${STORE}"}}`:                                              `config.store.type: can't be a variable`,
		`extraEnv: [{name: IDEMPROXY_STORE_TYPE, value: memory}]`:                          `env: can't set IDEMPROXY_STORE_TYPE`,
		`podSpec: {containers: [{name: idemproxy, args: ["--listen=:9000"]}]}`:             `args: set config.server.listen`,
		`enabled: false`:              `enabled: false only works with`,
		`podSpec: {containers: null}`: `podSpec.containers: must be a list`,
		`podSpec: {containers: [{name: idemproxy, ports: null}]}`:                                               `need the port idem-admin`,
		`podSpec: {containers: [{name: idemproxy, ports: [{name: idem-http, containerPort: 1}]}]}`:              `need the port idem-http`,
		`podSpec: {containers: [{name: idemproxy, volumeMounts: null}]}`:                                        `can't remove args or volumeMounts`,
		`podSpec: {terminationGracePeriodSeconds: 1}`:                                                           `podSpec.terminationGracePeriodSeconds: set terminationGracePeriodSeconds`,
		`deploymentSpec: {replicas: 3}`:                                                                         `deploymentSpec.replicas: set replicaCount`,
		`{replicaCount: 1, deploymentSpec: {strategy: {type: RollingUpdate}}, config: {store: {type: memory}}}`: `deploymentSpec.strategy: can't be set with the memory or file store`,
		`serviceMonitorSpec: {jobLabel: a}`:                                                                     `serviceMonitorSpec: has no effect unless metrics.monitor.enabled`,
		`{mode: sidecar, ingress: {enabled: true}}`:                                                             `not supported in sidecar mode`,
		`{mode: sidecar, podSpec: {hostNetwork: true}}`:                                                         `podSpec: sidecar mode supports only`,
		`{mode: sidecar, podSpec: {containers: [{name: other}]}}`:                                               `podSpec: sidecar mode supports only`,
		`ingress: {enabled: true}`:                                                                              `ingress.hosts: must list a host`,
		`httpRoute: {enabled: true}`:                                                                            `httpRoute.parentRefs: must list a Gateway`,
		`ingress: {enabled: true, hosts: [{hots: a}]}`:                                                          `additional properties 'hots' not allowed`,
		`{autoscaling: {enabled: true}, resources: {requests: {cpu: null}}}`:                                    `resources.requests.cpu: required for autoscaling`,
		`resources: null`: `missing property 'resources'`,
		`commonLabels: {app.kubernetes.io/name: mine}`:     `commonLabels: can't set app.kubernetes.io/name`,
		`existingSecret: ""`:                               `existingSecret: set it to a Secret with the store's URL as redis-url`,
		`service: {port: null}`:                            `missing property 'port'`,
		`nameOverride: my.app`:                             `/nameOverride`,
		`replcas: 3`:                                       `additional properties 'replcas' not allowed`,
		`image: {tga: v1}`:                                 `additional properties 'tga' not allowed`,
		`metrics: {monitor: {enable: true}}`:               `additional properties 'enable' not allowed`,
		`config: {stroe: {type: redis}}`:                   `additional properties 'stroe' not allowed`,
		`config: {routes: [{name: a, path: /a, tll: 1h}]}`: `additional properties 'tll' not allowed`,
		`config: {store: {type: mysql}}`:                   `/config/store/type`,
		`mode: daemon`:                                     `/mode`,
		`replicaCount: two`:                                `/replicaCount`,
	} {
		t.Run(values, func(t *testing.T) {
			t.Parallel()
			_, err := helm("template", "release", chartDir, "-f", baseValues, "-f", file(t, values))
			if err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("got %v\nwant %s", err, want)
			}
		})
	}
}

// The examples' preStop.sleep hooks need Kubernetes 1.30.
func TestOldClusterIsRejected(t *testing.T) {
	if _, err := helm("template", "release", chartDir, "-f", baseValues, "--kube-version", "1.29.9"); err == nil || !strings.Contains(err.Error(), "1.30") {
		t.Errorf("got %v, want an error that names the minimum version", err)
	}
}

// TestPreflight checks that the preflight Job reads the new configuration, and that it doesn't wait
// for objects that the upgrade has yet to create.
func TestPreflight(t *testing.T) {
	for values, want := range map[string]string{
		`{}`:                          "release-idemproxy-preflight",
		`preflight: null`:             "release-idemproxy-preflight",
		`mode: sidecar`:               "release-idemproxy-preflight",
		`redis: {enabled: true}`:      "release-idemproxy-preflight",
		`existingConfigMap: mine`:     "mine",
		`preflight: {enabled: false}`: "",
		`{replicaCount: 1, config: {store: {type: file}}}`: "",
	} {
		var got string
		configs := map[string]string{}
		for _, o := range render(t, file(t, values)) {
			if o.Kind == "ConfigMap" {
				configs[o.Name] = o.config()
			}
			if o.Kind != "Job" {
				continue
			}
			pod := o.pod().Spec
			got = pod.Volumes[0].ConfigMap.Name
			if args := pod.Containers[0].Args; !slices.Equal(args, []string{"validate", "--check-store"}) {
				t.Errorf("%s: the Job runs %v", values, args)
			}
			if secret := pod.Volumes[1].Secret; secret.Optional == nil || !*secret.Optional || pod.ServiceAccountName != "" {
				t.Errorf("%s: the Job requires the Secret or the ServiceAccount", values)
			}
		}
		if got != want {
			t.Errorf("%s: the Job reads the ConfigMap %q, want %q", values, got, want)
		}
		if pods := configs["release-idemproxy"]; got != "" && configs[got] != pods {
			t.Errorf("%s: the Job reads\n%s\nbut the pods read\n%s", values, configs[got], pods)
		}
	}
}

// An upgrade stops the only pod of a memory or file store first, so a file that the new version
// rejects would take the service down.
func TestPreflightValidatesExistingConfigMapOfLocalStore(t *testing.T) {
	for _, store := range []string{
		`config: {store: {type: memory}}`,
		`config: {store: {type: file}}`,
		`config: {store: {type: file}}, persistence: {existingClaim: keys}`,
		`config: {store: {type: file}}, mode: sidecar`,
	} {
		found := render(t, file(t, "{existingConfigMap: mine, replicaCount: 1, "+store+"}"))
		i := slices.IndexFunc(found, func(o object) bool { return o.Kind == "Job" })
		if i < 0 {
			t.Fatalf("%s: there is no preflight Job", store)
		}
		pod := found[i].pod().Spec
		if name := pod.Volumes[0].ConfigMap.Name; name != "mine" {
			t.Errorf("%s: the Job reads the ConfigMap %q", store, name)
		}
		for _, mount := range pod.Containers[0].VolumeMounts {
			usable := func(v core.Volume) bool { return v.Name == mount.Name && v.PersistentVolumeClaim == nil }
			if !slices.ContainsFunc(pod.Volumes, usable) {
				t.Errorf("%s: the Job's volume %s is missing, or is the running pod's", store, mount.Name)
			}
		}
	}
}

// The chart can't read an existing ConfigMap, so the program has to choose between the two values.
func TestDrainDelayWithExistingConfigMap(t *testing.T) {
	for _, tc := range []struct{ values, server, want string }{
		{"", "", "5s"},
		{"", "drain_delay: 2s", "2s"},
		{"", "drain_delay: 0s", "0s"},
		{"config: {server: {drain_delay: 20s}}", "", "20s"},
		{"terminationGracePeriodSeconds: 60, config: {server: {drain_delay: '${DELAY:-7s}'}}", "", "7s"},
	} {
		found := render(t, file(t, "{existingConfigMap: mine, "+tc.values+"}"))
		pod := found[slices.IndexFunc(found, func(o object) bool { return o.Kind == "Deployment" })].pod()
		cmd := testenv.Command(testenv.RequireBinary(t), "validate", "--print", file(t, "{upstream: {url: 'http://app'}, store: {type: memory}, server: {"+tc.server+"}}"))
		for _, v := range pod.Spec.Containers[0].Env {
			cmd.Env = append(cmd.Env, v.Name+"="+v.Value)
		}
		out, err := cmd.Output()
		if got := regexp.MustCompile(`drain_delay: \S+`).Find(out); err != nil || string(got) != "drain_delay: "+tc.want {
			t.Errorf("%+v: got %q, error %v", tc, got, err)
		}
	}
}

// TestCopiesOfContainers checks that the plain manifests match the other definitions of their
// containers.
func TestCopiesOfContainers(t *testing.T) {
	last := func(found []object) core.PodSpec { return found[len(found)-1].pod().Spec }
	plain := func(name string) core.PodSpec {
		return last(objects(t, string(read(t, root+"/deploy/kubernetes/"+name))))
	}
	patch := last(objects(t, strings.Replace(string(read(t, root+"/deploy/kubernetes/example/sidecar-patch.yaml")), "$patch: replace", "", 1))).InitContainers[0]
	chart := last(slices.DeleteFunc(render(t, file(t, `{}`)), func(o object) bool { return o.Kind != "Deployment" })).Containers[0]
	if !reflect.DeepEqual(patch.Resources, chart.Resources) || !reflect.DeepEqual(patch.SecurityContext, chart.SecurityContext) {
		t.Error("the proxy's resources or security context differ between sidecar-patch.yaml and the chart")
	}
	bundled := slices.DeleteFunc(render(t, file(t, `redis: {enabled: true, existingSecret: idemproxy}`)), func(o object) bool { return o.Kind != "StatefulSet" })
	if !reflect.DeepEqual(plain("redis.yaml").Containers, last(bundled).Containers) {
		t.Error("the Redis container differs between redis.yaml and the chart")
	}
}

// TestGracePeriod checks that the grace period covers the proxy's maximum shutdown time.
func TestGracePeriod(t *testing.T) {
	for values, want := range map[string]int64{
		`{}`: 5 + 30 + 5,
		`config: {server: {drain_delay: 1m30s, shutdown_grace: 1500ms}}`:                        90 + 2 + 5,
		`config: {server: {drain_delay: 1.5h, shutdown_grace: 0s}}`:                             5400 + 5,
		`terminationGracePeriodSeconds: 35`:                                                     35,
		`{terminationGracePeriodSeconds: 70, config: {server: {drain_delay: "${DELAY:-40s}"}}}`: 70,
		`config: {server: {drain_delay: "0", shutdown_grace: 500ms}}`:                           1 + 5,
	} {
		for _, o := range render(t, file(t, values)) {
			if pod := o.pod(); o.Kind == "Deployment" && *pod.Spec.TerminationGracePeriodSeconds != want {
				t.Errorf("%s: got %d s, want %d", values, *pod.Spec.TerminationGracePeriodSeconds, want)
			}
		}
	}
}

// TestConfigChange checks that a configuration change restarts the pods unless the proxy can apply
// the change by reloading.
func TestConfigChange(t *testing.T) {
	checksum := func(values string) string {
		for _, o := range render(t, file(t, values)) {
			if o.Kind == "Deployment" {
				return o.pod().Annotations["checksum/idemproxy"]
			}
		}
		t.Fatal("no Deployment")
		return ""
	}
	before, after := checksum(`{}`), checksum(`config: {log: {level: debug}}`)
	if before == "" || before == after || before != checksum(`{podLabels: {a: b}}`) {
		t.Errorf("got checksums %q and %q, want them to change with the configuration only", before, after)
	}
	reloads := checksum(`onConfigChange: reload`)
	for values, restart := range map[string]bool{
		`{onConfigChange: reload, config: {log: {level: debug}, limits: {max_concurrent: 9}, defaults: {ttl: 2h}, routes: [{name: other, path: /other}]}}`: false,
		`{onConfigChange: reload, config: {log: {format: console}}}`:                                                                                       true,
		`{onConfigChange: reload, config: {server: {drain_delay: 9s}}}`:                                                                                    true,
	} {
		if got := checksum(values); got == "" || (got != reloads) != restart {
			t.Errorf("%s: got checksum %q, baseline %q", values, got, reloads)
		}
	}
}

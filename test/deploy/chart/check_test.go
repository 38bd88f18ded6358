package chart

import (
	"slices"
	"strconv"
	"testing"

	monitoring "github.com/prometheus-operator/prometheus-operator/pkg/apis/monitoring/v1"
	apps "k8s.io/api/apps/v1"
	autoscaling "k8s.io/api/autoscaling/v2"
	core "k8s.io/api/core/v1"
	networking "k8s.io/api/networking/v1"
	policy "k8s.io/api/policy/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/util/validation"
	podsecurity "k8s.io/pod-security-admission/api"
	podpolicy "k8s.io/pod-security-admission/policy"

	"idemproxy/test/support/testenv"
)

// checkAll checks the manifests of one release.
func checkAll(t *testing.T, found []object) {
	t.Helper()
	names := map[string]bool{}
	for _, o := range found {
		if names[o.String()] || len(validation.IsDNS1123Label(o.Name)) > 0 || len(o.Name) > 63 {
			t.Errorf("%s: duplicate or invalid name", o)
		}
		names[o.String()] = true
		checkSchema(t, o)
		for key, value := range o.Labels {
			if errs := append(validation.IsQualifiedName(key), validation.IsValidLabelValue(value)...); len(errs) > 0 {
				t.Errorf("%s: label %s: %s: %v", o, key, value, errs)
			}
		}
		if pod := o.pod(); pod != nil {
			checkPod(t, o, pod)
		}
		if o.config() != "" {
			checkConfig(t, o.config())
		}
	}
	checkSelectors(t, found)
	checkReferences(t, found)
}

// checkPod verifies that the pod meets the restricted Pod Security Standard, using both the
// official evaluator and field-by-field checks. It then checks the proxy's container.
func checkPod(t *testing.T, o object, pod *core.PodTemplateSpec) {
	t.Helper()
	evaluator, err := podpolicy.NewEvaluator(podpolicy.DefaultChecks(), nil)
	if err != nil {
		t.Fatal(err)
	}
	restricted := podsecurity.LevelVersion{Level: podsecurity.LevelRestricted, Version: podsecurity.LatestVersion()}
	for _, r := range evaluator.EvaluatePod(restricted, &pod.ObjectMeta, &pod.Spec) {
		if !r.Allowed {
			t.Errorf("%s: not restricted: %s: %s", o, r.ForbiddenReason, r.ForbiddenDetail)
		}
	}
	if a := pod.Spec.AutomountServiceAccountToken; a == nil || *a {
		t.Errorf("%s: mounts a service account token", o)
	}
	if s := pod.Spec.SecurityContext; s == nil || s.RunAsNonRoot == nil || !*s.RunAsNonRoot || s.SeccompProfile == nil || s.SeccompProfile.Type != core.SeccompProfileTypeRuntimeDefault {
		t.Errorf("%s: pod's security context %v", o, s)
	}
	for _, c := range slices.Concat(pod.Spec.InitContainers, pod.Spec.Containers) {
		s := c.SecurityContext
		if s == nil || s.AllowPrivilegeEscalation == nil || *s.AllowPrivilegeEscalation || s.ReadOnlyRootFilesystem == nil || !*s.ReadOnlyRootFilesystem ||
			s.Capabilities == nil || !slices.Contains(s.Capabilities.Drop, "ALL") || len(s.Capabilities.Add) > 0 || s.Privileged != nil && *s.Privileged {
			t.Errorf("%s: container %s: security context %v", o, c.Name, s)
		}
		if _, serves := o.typed.(*apps.Deployment); serves && c.Name == "shop" && (c.ReadinessProbe == nil || c.Lifecycle.PreStop.HTTPGet.Path != "/prestop") {
			t.Errorf("%s: the application needs a readiness probe and the preStop hook", o)
		}
		if c.Name == "idemproxy" {
			checkProxy(t, o, pod, c)
		}
	}
}

// checkProxy checks the proxy container's ports, probes, variables, mounts, grace period, and
// resources.
func checkProxy(t *testing.T, o object, pod *core.PodTemplateSpec, c core.Container) {
	t.Helper()
	ports := map[string]int32{}
	for _, p := range c.Ports {
		ports[p.Name] = p.ContainerPort
	}
	if ports["idem-http"] == 0 || ports["idem-admin"] == 0 {
		t.Errorf("%s: ports %v", o, ports)
	}
	for path, probe := range map[string]*core.Probe{"/startupz": c.StartupProbe, "/livez": c.LivenessProbe, "/readyz": c.ReadinessProbe} {
		if probe == nil || probe.HTTPGet == nil || probe.HTTPGet.Path != path || probe.HTTPGet.Port.StrVal != "idem-admin" {
			t.Errorf("%s: probe of %s: %v", o, path, probe)
		}
	}
	variables := map[string]bool{}
	for _, v := range c.Env {
		if variables[v.Name] {
			t.Errorf("%s: duplicate variable %s", o, v.Name)
		}
		variables[v.Name] = true
	}
	if d, ok := o.typed.(*apps.Deployment); ok && d.Spec.Strategy.Type == apps.RecreateDeploymentStrategyType && d.Spec.Strategy.RollingUpdate != nil {
		t.Errorf("%s: the Recreate strategy has rollingUpdate settings", o)
	}
	volumes := map[string]bool{}
	for _, v := range pod.Spec.Volumes {
		volumes[v.Name] = true
	}
	if s, ok := o.typed.(*apps.StatefulSet); ok {
		for _, v := range s.Spec.VolumeClaimTemplates {
			volumes[v.Name] = true
		}
	}
	for _, m := range c.VolumeMounts {
		if !volumes[m.Name] {
			t.Errorf("%s: no volume %s", o, m.Name)
		}
	}
	if g := pod.Spec.TerminationGracePeriodSeconds; g == nil || *g < 30 {
		t.Errorf("%s: terminationGracePeriodSeconds %v", o, g)
	}
	if c.Resources.Limits.Memory().IsZero() || c.Resources.Requests.Cpu().IsZero() {
		t.Errorf("%s: resources %v", o, c.Resources)
	}
}

// checkConfig checks that idemproxy accepts the configuration.
func checkConfig(t *testing.T, text string) {
	t.Helper()
	if out, err := testenv.Command(testenv.RequireBinary(t), "validate", file(t, text)).CombinedOutput(); err != nil {
		t.Errorf("idemproxy validate: %v\n%s\n%s", err, out, text)
	}
}

// checkSelectors verifies that each selector matches a pod in the release and that no selector
// matches the pod of a Helm hook.
func checkSelectors(t *testing.T, found []object) {
	t.Helper()
	selects := func(o object, selector map[string]string, port string) {
		for _, other := range found {
			pod := other.pod()
			if pod == nil || !labels.SelectorFromSet(selector).Matches(labels.Set(pod.Labels)) {
				continue
			}
			if other.Annotations["helm.sh/hook"] != "" {
				t.Errorf("%s selects the pod of a Helm hook", o)
			}
			containers := pod.Spec.Containers
			// before Kubernetes 1.33, a sidecar's port is found only by number
			if _, err := strconv.Atoi(port); err == nil {
				containers = slices.Concat(containers, pod.Spec.InitContainers)
			}
			for _, c := range containers {
				if port == "" || slices.ContainsFunc(c.Ports, func(p core.ContainerPort) bool { return p.Name == port || strconv.Itoa(int(p.ContainerPort)) == port }) {
					return
				}
			}
		}
		t.Errorf("%s selects no pod with the port %s", o, port)
	}
	for _, o := range found {
		switch x := o.typed.(type) {
		case *core.Service:
			for _, p := range x.Spec.Ports {
				selects(o, x.Spec.Selector, p.TargetPort.String())
			}
		case *apps.Deployment:
			selects(o, x.Spec.Selector.MatchLabels, "")
		case *apps.StatefulSet:
			selects(o, x.Spec.Selector.MatchLabels, "")
		case *policy.PodDisruptionBudget:
			selects(o, x.Spec.Selector.MatchLabels, "")
		case *networking.NetworkPolicy:
			for _, rule := range x.Spec.Ingress {
				for _, p := range rule.Ports {
					selects(o, x.Spec.PodSelector.MatchLabels, p.Port.StrVal)
				}
			}
		}
	}
}

// checkReferences verifies that every object referenced by name exists.
func checkReferences(t *testing.T, found []object) {
	t.Helper()
	has := func(kind, name string) bool {
		return slices.ContainsFunc(found, func(o object) bool { return o.Kind == kind && o.Name == name })
	}
	for _, o := range found {
		switch x := o.typed.(type) {
		case *autoscaling.HorizontalPodAutoscaler:
			if !has(x.Spec.ScaleTargetRef.Kind, x.Spec.ScaleTargetRef.Name) {
				t.Errorf("%s: the scale target does not exist", o)
			}
		case *apps.StatefulSet:
			// The pods' controller-revision-hash label is the name plus 11 characters, and label
			// values are limited to 63 characters.
			if len(x.Name) > 52 {
				t.Errorf("%s: name is longer than 52 characters", o)
			}
			if !has("Service", x.Spec.ServiceName) {
				t.Errorf("%s has no Service", o)
			}
		case *monitoring.ServiceMonitor:
			for _, other := range found {
				if s, ok := other.typed.(*core.Service); ok && labels.SelectorFromSet(x.Spec.Selector.MatchLabels).Matches(labels.Set(s.Labels)) != (s.Spec.Ports[0].Name == x.Spec.Endpoints[0].Port) {
					t.Errorf("%s: selector and port are inconsistent with %s", o, other)
				}
			}
		}
		if pod := o.pod(); pod != nil && o.Annotations["helm.sh/hook"] == "" {
			if a := pod.Spec.ServiceAccountName; a != "" && !has("ServiceAccount", a) {
				t.Errorf("%s: no ServiceAccount %s", o, a)
			}
			for _, v := range pod.Spec.Volumes {
				if v.Name == "idemproxy-config" && v.ConfigMap.Name != "mine" && !has("ConfigMap", v.ConfigMap.Name) {
					t.Errorf("%s: no ConfigMap %s", o, v.ConfigMap.Name)
				}
			}
		}
	}
}

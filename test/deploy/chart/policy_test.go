package chart

import (
	"net/http"
	"net/http/httptest"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"idemproxy/test/deploy/traffic"
	"idemproxy/test/support/testenv"
)

// The comments of each example offer at least once and a capacity, which work together with an
// identity.
func TestValuesOfferAtLeastOnce(t *testing.T) {
	offered := regexp.MustCompile(`# +(identity_header: X-Account|on_unknown_outcome|capacity:)`)
	for name, extract := range map[string]string{
		"deploy/helm/examples/shop/values.yaml": `(?ms)^idemproxy:\n(.+)`,
		"deploy/helm/idemproxy/README.md":       `(?s)<<'EOF'\n(.*?\n)EOF`,
		"docs/guides/kubernetes.md":             "(?ms)^idemproxy:\n(.+?)```",
	} {
		t.Run(name, func(t *testing.T) {
			values := regexp.MustCompile(extract).FindStringSubmatch(string(read(t, root+"/"+name)))[1]
			manifests, err := helm("template", "release", chartDir, "-f", file(t, offered.ReplaceAllString(values, "$1")))
			if err != nil {
				t.Fatal(err)
			}
			found := objects(t, manifests)
			config := found[slices.IndexFunc(found, func(o object) bool { return o.config() != "" })].config()
			wantAtLeastOnce(t, file(t, config), "IDEMPROXY_STORE_REDIS_PASSWORD_FILE=")
		})
	}
}

func TestPatchOffersAtLeastOnce(t *testing.T) {
	patch := string(read(t, root+"/deploy/kubernetes/example/sidecar-patch.yaml"))
	offered := regexp.MustCompile(`(?m)^#   (- .*(X-Account|OUTCOME|CAPACITY).*\n)`)
	for _, m := range offered.FindAllStringSubmatch(patch, -1) {
		patch = strings.Replace(patch, " env:\n", " env:\n            "+m[1], 1)
	}
	var env []string
	for _, v := range objects(t, strings.Replace(patch, "$patch: replace", "", 1))[0].pod().Spec.InitContainers[0].Env {
		env = append(env, v.Name+"="+v.Value)
	}
	wantAtLeastOnce(t, root+"/deploy/image/etc/idemproxy/idemproxy.yaml", env...)
}

// wantAtLeastOnce runs a configuration in front of a service that fails twice after it has acted.
func wantAtLeastOnce(t *testing.T, config string, env ...string) {
	t.Helper()
	var executions atomic.Int32
	service := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodPost {
			return
		}
		switch executions.Add(1) {
		case 1:
			panic(http.ErrAbortHandler)
		case 2:
			w.WriteHeader(http.StatusInternalServerError)
		}
	}))
	defer service.Close()
	addr := testenv.FreeAddr()
	env = append(env, "IDEMPROXY_CONFIG="+config, "IDEMPROXY_UPSTREAM_URL="+service.URL, "IDEMPROXY_SERVER_LISTEN="+addr,
		"IDEMPROXY_ADMIN_LISTEN=", "IDEMPROXY_SERVER_DRAIN_DELAY=0s", "IDEMPROXY_STORE_REDIS_URL="+testenv.StartRedis(t).URL())
	validate, serve := testenv.Command(testenv.RequireBinary(t), "validate", "--strict", "--print"), testenv.Command(testenv.RequireBinary(t), "serve")
	validate.Env, serve.Env = append(validate.Env, env...), append(serve.Env, env...)
	if out, err := validate.CombinedOutput(); err != nil || !strings.Contains(string(out), "capacity: 8") {
		t.Fatalf("got %v, want no warning, and a capacity:\n%s", err, out)
	}
	testenv.StartProcess(t, serve, testenv.Listens(addr))

	var statuses []int
	for range 4 {
		statuses = append(statuses, traffic.Pay(t.Context(), http.DefaultClient, "http://"+addr, "order-1", 0).Status)
	}
	if want := []int{502, 500, 200, 200}; !slices.Equal(statuses, want) || executions.Load() != 3 {
		t.Errorf("got %v after %d executions, want %v after 3", statuses, executions.Load(), want)
	}
}

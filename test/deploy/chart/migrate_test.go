package chart

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"testing"

	apps "k8s.io/api/apps/v1"
	core "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"
)

// find returns the object of the given kind whose name is the release's full name plus suffix.
func find(t *testing.T, found []object, kind, suffix string) object {
	t.Helper()
	i := slices.IndexFunc(found, func(o object) bool { return o.Kind == kind && o.Name == "release-idemproxy"+suffix })
	if i < 0 {
		t.Fatalf("no %s release-idemproxy%s in %v", kind, suffix, found)
	}
	return found[i]
}

// TestMigrationSteps checks that each step restarts the pods, that the preflight Job sees the same files as the
// pods, and that a store is the same in config and in migrate.
func TestMigrationSteps(t *testing.T) {
	for name, stores := range map[string][2]string{
		"new prefix":                  {`{}`, `{key_prefix: "new:"}`},
		"bundled Redis to PostgreSQL": {`{}`, `{type: postgres}`},
		"own Redis to bundled Redis":  {`{redis: {url_file: /etc/idemproxy/secrets/redis-url}}`, `{}`},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var checksums []string
			step := func(store, migrate string) (own, other map[string]any) {
				found := render(t, file(t, fmt.Sprintf(`{onConfigChange: reload, redis: {enabled: true}, config: {store: %s}, migrate: {%s}}`, store, migrate)))
				checkAll(t, found)
				checksum := find(t, found, "Deployment", "").pod().Annotations["checksum/idemproxy"]
				if slices.Contains(checksums, checksum) {
					t.Errorf("store %s, migrate {%s}: the pods are not restarted", store, migrate)
				}
				checksums = append(checksums, checksum)
				files := find(t, found, "ConfigMap", "").typed.(*core.ConfigMap).Data
				if hook := find(t, found, "ConfigMap", "-preflight").typed.(*core.ConfigMap).Data; !maps.Equal(hook, files) {
					t.Errorf("the preflight Job reads %v, but the pods read %v", hook, files)
				}
				for name, config := range map[string]*map[string]any{"idemproxy.yaml": &own, "other.yaml": &other} {
					if err := yaml.Unmarshal([]byte(files[name]), config); err != nil {
						t.Fatal(err)
					}
				}
				return own, other
			}
			before, _ := step(stores[0], "")
			step(stores[0], "to: {store: "+stores[1]+", defaults: {ttl: 1h}}") // correcting the other file needs a restart too
			old1, new1 := step(stores[0], "to: {routes: [], store: "+stores[1]+"}")
			new2, old2 := step(stores[1], "from: {routes: [], store: "+stores[0]+"}")
			after, _ := step(stores[1], "")
			got := []any{old1["store"], old2["store"], new1["store"], new2["store"], old1["migrate"], new2["migrate"]}
			want := []any{before["store"], before["store"], after["store"], after["store"], map[string]any{"to": "other.yaml"}, map[string]any{"from": "other.yaml"}}
			if !reflect.DeepEqual(got, want) {
				t.Errorf("got  %v\nwant %v", got, want)
			}
		})
	}
}

// TestMigrationFromFileStore checks that a single pod keeps the file store's volume in step 2, and that the
// preflight Job neither waits for that volume nor looks for the file.
func TestMigrationFromFileStore(t *testing.T) {
	const step2 = "testdata/migration-from-file.yaml"
	claims := func(values string) any {
		return find(t, render(t, values), "StatefulSet", "").typed.(*apps.StatefulSet).Spec.VolumeClaimTemplates
	}
	if got, want := claims(step2), claims("testdata/file.yaml"); !reflect.DeepEqual(got, want) {
		t.Errorf("got the claims %v, want %v", got, want)
	}

	found := render(t, file(t, string(read(t, step2))+"persistence: {existingClaim: mine}"))
	isClaim := func(v core.Volume) bool { return v.PersistentVolumeClaim != nil }
	if d := find(t, found, "Deployment", "").typed.(*apps.Deployment).Spec; d.Strategy.Type != apps.RecreateDeploymentStrategyType || !slices.ContainsFunc(d.Template.Spec.Volumes, isClaim) {
		t.Errorf("got the strategy %s and the volumes %v, want Recreate and the claim", d.Strategy.Type, d.Template.Spec.Volumes)
	}
	if job := find(t, found, "Job", "-preflight").pod().Spec; slices.ContainsFunc(job.Volumes, isClaim) || !slices.Equal(job.Containers[0].Args, []string{"validate"}) {
		t.Errorf("the Job runs %v with the volumes %v, want validate without the claim", job.Containers[0].Args, job.Volumes)
	}
}

package stores

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
)

func TestChangedKeySettingsInFileStore(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "data")
	path := filepath.Join(dir, "keys.db")
	up := harness.NewUpstream(t, harness.Created)
	before := harness.Config{Store: harness.FileStoreAt(path), UpstreamURL: up.URL, Routes: "  - {name: payments, path: /pay}"}
	after := before
	after.Routes = "  - {name: payments, path: /pay, identity_header: X-Account}"
	wantCheck(t, after, 0, "nothing to compare yet", "normal before the first start")
	if _, err := os.Stat(dir); err == nil {
		t.Error("validate created the store's directory")
	}

	p := harness.Start(t, before)
	p.AwaitMetricAtLeast(t, `store_duration_seconds_count{op="shared"}`, 1)
	req := harness.Request{Key: harness.NewKey(), Header: harness.AccountHeader()}
	p.Send(t, req).WantFresh(t, 201)
	wantCheck(t, after, 0, "not checked", "in use by another process")
	if _, stdout, _ := harness.Run(t, "validate", "--check-store", p.ConfigFile); !strings.Contains(stdout, ": valid, but the store's key settings could not be read") {
		t.Errorf("the verdict on a locked file is:\n%s", stdout)
	}
	p.Stop()

	content, _ := os.ReadFile(path)
	wantCheck(t, after, 2, "routes[0].identity_header")
	wantCheck(t, before, 0)
	if now, err := os.ReadFile(path); err != nil || !bytes.Equal(now, content) {
		t.Errorf("validate changed the file (error %v)", err)
	}

	wantStartRejected(t, after, "routes[0].identity_header", "only test requests, a new version is harmless")
	p.Relaunch()
	p.Send(t, req)
	up.WantExecutions(t, 1)
}

func TestRenamedWebhookRouteInFileStore(t *testing.T) {
	t.Parallel()
	const settings = ", path: /pay, preset: webhook, key_from: [{json: /id}]}"
	up := harness.NewUpstream(t, harness.Created)
	before := harness.Config{Store: harness.FileStoreAt(filepath.Join(t.TempDir(), "keys.db")), UpstreamURL: up.URL, Routes: "  - {name: old" + settings}
	after := before
	after.Routes = "  - {name: new" + settings
	event := harness.Request{Body: `{"id":1}`}

	p := harness.Start(t, before)
	p.AwaitMetricAtLeast(t, `store_duration_seconds_count{op="shared"}`, 1)
	p.Send(t, event).WantFresh(t, 201)
	p.Stop()
	wantCheck(t, after, 2, "routes[0]", `"old"`)
	wantStartRejected(t, after, `leave these requests on route "old"`)
}

func TestChangedKeySettingsInEmptyFileStore(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	path := filepath.Join(t.TempDir(), "keys.db")
	before := harness.Config{Store: harness.FileStoreAt(path), UpstreamURL: up.URL, Routes: harness.PaymentsRoute}
	after := before
	after.Routes = harness.AccountPaymentsRoute

	p := harness.Start(t, before)
	awaitDifferenceFrom(t, path, after)
	p.Reconfigure(t, after)
	p.AwaitLog(t, "configuration rejected", "if the store still has no keys")
	p.Stop()
	wantCheck(t, after, 0, "harmless while the file has no keys")

	p = harness.Start(t, after)
	p.AwaitLog(t, "old key settings dropped", `"info"`)
	awaitDifferenceFrom(t, path, before)
	req := harness.Request{Key: harness.NewKey(), Header: harness.AccountHeader()}
	first := p.Send(t, req).WantFresh(t, 201)
	p.Restart()
	p.Send(t, req).WantReplayOf(t, first)
	p.Stop()
	if strings.Contains(p.Log.String(), "key settings changed") {
		t.Error("the instance reports a mismatch")
	}
	wantStartRejected(t, before, "identity_header") // the new settings are protected

	content, _ := os.ReadFile(path)
	harness.WriteFile(t, path, strings.ReplaceAll(string(content), `{"execution":`, `{"corrupted":`))
	wantCheck(t, before, 2, "identity_header") // a corrupt key is still a key
	wantStartRejected(t, before, "identity_header")
	p.Relaunch()
	p.Send(t, req).WantRejected(t, 503, "record_unreadable")
	up.WantExecutions(t, 1)
}

func TestRevertedVersionInFileStore(t *testing.T) {
	t.Parallel()
	const warning, v2 = "route version removed or rolled back", ", version: '2'"
	path, up := filepath.Join(t.TempDir(), "keys.db"), harness.NewUpstream(t, harness.Created)
	with := func(settings string) harness.Config {
		return harness.Config{Store: harness.FileStoreAt(path), UpstreamURL: up.URL, Routes: "  - {name: payments, path: /pay" + settings + "}"}
	}
	for i, version := range []string{v2, ""} {
		p := harness.Start(t, with(version))
		awaitDifferenceFrom(t, path, with(version+", identity_header: X-Account"))
		p.Stop()
		if strings.Contains(p.Log.String(), warning) {
			t.Errorf("start %d warns although the store is empty", i)
		}
	}
	p := harness.Start(t, with(v2))
	p.Send(t, harness.Request{Key: harness.NewKey()}).WantFresh(t, 201)
	p.Reconfigure(t, with(""))
	p.AwaitLog(t, warning)
}

// awaitDifferenceFrom waits until the file at path holds key settings that differ from other's.
func awaitDifferenceFrom(t *testing.T, path string, other harness.Config) {
	t.Helper()
	snapshot := path + ".copy" // the proxy has locked the original
	other.Store = harness.FileStoreAt(snapshot)
	harness.Eventually(t, "the key settings to be stored", func() bool {
		content, _ := os.ReadFile(path)
		harness.WriteFile(t, snapshot, string(content))
		_, stderr := checkStore(t, other)
		return strings.Contains(stderr, "differ")
	})
}

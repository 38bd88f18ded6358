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
	wantCheck(t, after, 0, "not checked", "no such file")
	if _, err := os.Stat(dir); err == nil {
		t.Error("validate created the store's directory")
	}

	p := harness.Start(t, before)
	p.AwaitMetricAtLeast(t, `store_duration_seconds_count{op="shared"}`, 1)
	req := harness.Request{Key: harness.NewKey(), Header: harness.AccountHeader()}
	p.Send(t, req).WantFresh(t, 201)
	wantCheck(t, after, 0, "not checked", "in use by another process")
	if _, stdout, _ := harness.Run(t, "validate", "--check-store", p.ConfigFile); !strings.Contains(stdout, ": valid, but key settings were not compared") {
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
	awaitDifferenceFrom := func(other harness.Config) {
		snapshot := path + ".copy" // the proxy has locked the original
		other.Store = harness.FileStoreAt(snapshot)
		harness.Eventually(t, "the key settings to be stored", func() bool {
			content, _ := os.ReadFile(path)
			harness.WriteFile(t, snapshot, string(content))
			_, stderr := checkStore(t, other)
			return strings.Contains(stderr, "differ")
		})
	}

	p := harness.Start(t, before)
	awaitDifferenceFrom(after)
	p.Reconfigure(t, after)
	p.AwaitLog(t, "configuration rejected", "if the store still has no keys")
	p.Stop()
	wantCheck(t, after, 0, "harmless while the file has no keys")

	p = harness.Start(t, after)
	awaitDifferenceFrom(before)
	req := harness.Request{Key: harness.NewKey(), Header: harness.AccountHeader()}
	first := p.Send(t, req).WantFresh(t, 201)
	p.Restart()
	p.Send(t, req).WantReplayOf(t, first)
	p.Stop()
	if strings.Contains(p.Log.String(), "key settings changed") {
		t.Error("the instance reports a mismatch")
	}
	wantStartRejected(t, before, "identity_header") // the new settings are protected
	up.WantExecutions(t, 1)
}

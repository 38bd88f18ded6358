package lifecycle

import (
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
)

func TestSignedRequestsConfig(t *testing.T) {
	t.Parallel()
	const asForm = "Content-Type: application/x-www-form-urlencoded"
	up := harness.NewUpstream(t, harness.Created)
	p := harness.StartFile(t, "configs/signed-requests.yaml", up, ownStoreFile(t)...)
	for _, r := range []struct{ target, header, body string }{
		{"/header", `Authorization: OAuth oauth_signature="SIGNATURE"`, "amount=1"},
		{"/form", asForm, "amount=1&oauth_signature=SIGNATURE"},
		{"/query?oauth_signature=SIGNATURE", asForm, "amount=1"},
	} {
		key := harness.NewKey()
		send := func() *harness.Response {
			sign := strings.NewReplacer("SIGNATURE", harness.NewKey()).Replace
			return p.Send(t, harness.Request{Target: sign(r.target), Key: key, Header: []string{sign(r.header)}, Body: sign(r.body)})
		}
		first := send().WantFresh(t, 201)
		send().WantReplayOf(t, first)
	}
	up.WantExecutions(t, 3)
}

package admission

import (
	"net/http/httptest"
	"testing"

	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/server/backlog"
)

// A visitor can make up the start of X-Forwarded-For and its port, but not the last hop or peer.
func TestSource(t *testing.T) {
	r := httptest.NewRequest("POST", "http://shop.example/orders/1?x=y", nil)
	r.RemoteAddr = "[2001:db8::1]:4711"
	r.Header.Set("Authorization", "Bearer x")
	r.Header["X-Forwarded-For"] = []string{"made-up,192.0.2.1", "192.0.2.2"}
	w := &Waits{request: r}
	w.Identify("orders", &policy.Operation{TenantDigest: 1, IdentityDigest: 2})

	want := backlog.Source{
		Tenant: 1, Client: 2, Authorization: "Bearer x", Peer: "2001:db8::1", ForwardedFor: "made-up,192.0.2.1,192.0.2.2",
		LastHop: "192.0.2.2", Host: "shop.example", Route: "orders", Path: "/orders/1",
	}
	if got := w.source(); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

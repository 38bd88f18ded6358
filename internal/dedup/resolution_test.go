package dedup_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"idemproxy/internal/dedup"
	"idemproxy/internal/dedup/keyadmin"
	"idemproxy/internal/store/driver"
)

// TestResolveWithAResponse: the client's retry gets the response of an operator for as long as any
// other, another request doesn't, and a holder that comes back changes nothing.
func TestResolveWithAResponse(t *testing.T) {
	bubble(t, func(t *testing.T, store driver.Store) {
		first, second, r := dedup.NewLedger(store, "a"), dedup.NewLedger(store, "b"), brief(t)
		op, other := operation(t, r, "key", "100"), operation(t, r, "key", "200")
		holder := first.Claim(t.Context(), r, op).Claim
		holder.Die() // its replica is paused
		time.Sleep(lease + time.Second)
		if d := second.Claim(t.Context(), r, op); said(d) != "outcome_unknown" {
			t.Fatalf("after the lease: %s", said(d))
		}

		keys := keyadmin.Admin{Store: store}
		known, err := keys.Show(t.Context(), op.ID, false)
		must(t, err)
		resolution := keyadmin.Resolution{
			Keys:     []keyadmin.KeyRef{{ID: op.ID, Since: known.Since}},
			Response: &keyadmin.ManualResponse{Status: 201, Header: dedup.Fields{"content-type": {"text/plain"}}, Body: []byte("paid")},
		}
		must(t, resolution.Validate())
		if done, err := keys.Resolve(t.Context(), resolution); err != nil || done.Resolved != 1 {
			t.Fatalf("resolved %+v, %v", done, err)
		}
		if err := holder.Complete(t.Context(), &dedup.Record{Status: 500, Time: time.Now()}); !errors.Is(err, dedup.ErrFenced) {
			t.Errorf("the holder comes back: %v", err)
		}
		if err := holder.Unknown(t.Context(), "timeout"); !errors.Is(err, dedup.ErrFenced) {
			t.Errorf("the holder knows nothing: %v", err)
		}

		time.Sleep(ttl - time.Second)
		d := second.Claim(t.Context(), r, op)
		if d.Replay == nil || d.Replay.Status != 201 || string(d.Replay.Body) != "paid" || d.Replay.Header["Content-Type"][0] != "text/plain" || d.Replay.Header["Content-Length"][0] != "4" {
			t.Errorf("the retry: %s %+v", said(d), d.Replay)
		}
		if d := second.Claim(t.Context(), r, other); said(d) != "key_reuse" {
			t.Errorf("another request: %s", said(d))
		}
		time.Sleep(2 * time.Second)
		if d := second.Claim(t.Context(), r, op); said(d) != "claimed" {
			t.Errorf("after its ttl: %s", said(d))
		} else {
			d.Claim.Die()
		}
	})
}

func TestResolutionValidate(t *testing.T) {
	key := keyadmin.KeyRef{ID: driver.ID(strings.Repeat("A", 43))}
	with := func(status int, body int, header ...string) keyadmin.Resolution {
		r := keyadmin.Resolution{Keys: []keyadmin.KeyRef{key}, Response: &keyadmin.ManualResponse{Status: status, Body: make([]byte, body), Header: dedup.Fields{}}}
		for _, name := range header {
			r.Response.Header[name] = []string{"x"}
		}
		return r
	}
	forbidden := with(200, 0)
	forbidden.Response.Header["X"] = []string{"a\r\nb: c"}
	grpc := func(body int, header ...string) keyadmin.Resolution {
		r := with(200, body, header...)
		r.Response.Header["content-type"] = []string{"application/grpc+proto"}
		return r
	}
	several := with(200, 0)
	another := keyadmin.KeyRef{ID: driver.ID(strings.Repeat("B", 43))}
	several.Keys = append(several.Keys, another)
	for _, tc := range []struct {
		r    keyadmin.Resolution
		want string // "": it is valid
	}{
		{with(201, 1<<20, "Content-Type", "Set-Cookie"), ""},
		{with(204, 0), ""},
		{keyadmin.Resolution{Keys: []keyadmin.KeyRef{key, another}, NotExecuted: true}, ""},
		{keyadmin.Resolution{Keys: []keyadmin.KeyRef{key, another, key}, NotExecuted: true}, "keys[2].key_hash: is named before"},
		{with(199, 0), "response.status: must be from 200 to 599"},
		{with(600, 0), "response.status"},
		{with(503, 0), "response.status: 503 makes clients try again"},
		{with(429, 0), "response.status: 429 makes clients try again"},
		{grpc(0, "grpc-status"), ""},
		{grpc(5, "Grpc-Status"), "response.header: a gRPC response"},
		{grpc(5), "response.header: a gRPC response"},
		{with(204, 1), "response.body: a response of status 204 has none"},
		{with(304, 1), "response.body"},
		{with(200, 1<<20+1), "response.body: must have at most 1MiB"},
		{with(200, 0, "connection"), "response.header: Connection"},
		{with(200, 0, "Content-Length"), "response.header: Content-Length"},
		{with(200, 0, "a b"), "response.header: has a name or a value"},
		{forbidden, "response.header: has a name or a value"},
		{several, "response: is that of one key"},
		{keyadmin.Resolution{NotExecuted: true}, "keys: name"},
		{keyadmin.Resolution{Keys: []keyadmin.KeyRef{key}}, "not_executed: say"},
		{keyadmin.Resolution{Keys: []keyadmin.KeyRef{{ID: ".audit"}}, NotExecuted: true}, "keys[0].key_hash: this is no key_hash"},
	} {
		if err := tc.r.Validate(); (err == nil) != (tc.want == "") || err != nil && !strings.HasPrefix(err.Error(), tc.want) {
			t.Errorf("%+v: %v, want %q", tc.r.Response, err, tc.want)
		}
	}
}

// TestResolveWhenTheStoreFails: what is said to be done was done, and the rest is not said to be.
func TestResolveWhenTheStoreFails(t *testing.T) {
	bubble(t, func(t *testing.T, store driver.Store) {
		ledger, r := dedup.NewLedger(store, "a"), brief(t)
		resolution := keyadmin.Resolution{NotExecuted: true}
		for i := range 3 {
			op := operation(t, r, fmt.Sprint(i), "")
			must(t, ledger.Claim(t.Context(), r, op).Claim.Unknown(t.Context(), "reset"))
			resolution.Keys = append(resolution.Keys, keyadmin.KeyRef{ID: op.ID})
		}
		keys := keyadmin.Admin{Store: &dying{store, 1}}
		done, err := keys.Resolve(t.Context(), resolution)
		if done.Resolved != 1 || !errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, keyadmin.ErrNotAudited) || !strings.Contains(err.Error(), "is not in the audit log") {
			t.Errorf("resolved %+v, %v", done, err)
		}
		keys.Store = &dying{store, 1}
		purged, err := keys.Purge(t.Context(), keyadmin.Filter{}, "", 10)
		if purged.Removed != 1 || !errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, keyadmin.ErrNotAudited) {
			t.Errorf("purged %+v, %v", purged, err)
		}
	})
}

// A dying store makes so many changes more.
type dying struct {
	driver.Store
	changes int
}

func (d *dying) Swap(ctx context.Context, id driver.ID, seen driver.Version, next driver.Entry) (driver.Entry, bool, error) {
	if d.changes--; d.changes < 0 {
		return driver.Entry{}, false, io.ErrUnexpectedEOF
	}
	return d.Store.Swap(ctx, id, seen, next)
}

// TestRemoveWhatWasSeen: a response that was recorded after an operator looked stays.
func TestRemoveWhatWasSeen(t *testing.T) {
	bubble(t, func(t *testing.T, store driver.Store) {
		ledger, r, keys := dedup.NewLedger(store, "a"), brief(t), keyadmin.Admin{Store: store}
		op := operation(t, r, "key", "")
		must(t, ledger.Claim(t.Context(), r, op).Claim.Unknown(t.Context(), "reset"))
		known, err := keys.Show(t.Context(), op.ID, false)
		must(t, err)
		seen := keyadmin.KeyRef{ID: op.ID, Since: known.Since}
		time.Sleep(time.Second)
		_, err = keys.Resolve(t.Context(), keyadmin.Resolution{Keys: []keyadmin.KeyRef{seen}, Response: &keyadmin.ManualResponse{Status: 201}})
		must(t, err)
		if _, err := keys.Remove(t.Context(), seen); !errors.Is(err, keyadmin.ErrKeyChanged) {
			t.Errorf("removed: %v", err)
		}
		if d := ledger.Claim(t.Context(), r, op); d.Replay == nil {
			t.Errorf("the retry is %s", said(d))
		}
	})
}

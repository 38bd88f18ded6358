package main

import (
	"slices"
	"testing"
	"time"

	"go.uber.org/zap"

	"idemproxy/internal/dedup"
	"idemproxy/internal/dedup/keyadmin"
	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/proxy/control"
	"idemproxy/internal/store/driver"
	"idemproxy/internal/store/memstore"
)

// Of many keys the oldest are returned in their order, and only these are kept. The control listener tells them
// page by page.
func TestOldestKeys(t *testing.T) {
	m := memstore.Open(memstore.DefaultConfig())
	defer m.Close()
	server, err := control.Start(control.Options{Config: control.Config{Listen: "127.0.0.1:0"}, Store: m, Log: zap.NewNop()})
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()
	api, err := newControlClient(server.Addr().String(), "")
	if err != nil {
		t.Fatal(err)
	}
	var claimed []driver.ID
	for i := range 5000 {
		id := policy.Scope{}.ID(policy.Key([]byte{'k', byte('0' + i/1000), byte('0' + i/100%10), byte('0' + i/10%10), byte('0' + i%10)}))
		record := dedup.Record{Route: []string{"payments", "orders"}[i%2], Cause: []string{"gateway", ""}[i%2], Time: time.Unix(1e9+int64(i), 0)}
		if _, swapped, err := m.Swap(t.Context(), id, driver.Version{}, driver.Entry{State: driver.Unknown, Token: driver.NewToken(), TTL: time.Hour, Data: record.Encode()}); !swapped {
			t.Fatal(err)
		}
		claimed = append(claimed, id)
	}
	for _, c := range []struct {
		filter      keyadmin.Filter
		limit, want int
		all         string
	}{
		{keyadmin.Filter{}, 20, 20, "5000 keys: 2500 unknown (gateway) of payments, 2500 unknown (none) of orders"},
		{keyadmin.Filter{State: dedup.KeyUnknown}, 0, 5000, "5000 keys: 2500 unknown (gateway) of payments, 2500 unknown (none) of orders"},
		{keyadmin.Filter{Cause: keyadmin.NoCause}, 20, 20, "2500 keys: 2500 unknown (none) of orders"},
		{keyadmin.Filter{Cause: "reset"}, 20, 0, "0 keys: "},
	} {
		keys, all, err := oldestKeys(t.Context(), api, c.filter, c.limit)
		if err != nil || len(keys) != c.want || all.String() != c.all {
			t.Errorf("%+v: %d keys of %s (%v), want %d of %s", c.filter, len(keys), all, err, c.want, c.all)
		}
		want := claimed
		if c.filter.Cause == keyadmin.NoCause {
			want = slices.DeleteFunc(slices.Clone(claimed), func(id driver.ID) bool { return slices.Index(claimed[:100], id)%2 == 0 })
		}
		for i, k := range keys {
			if k.ID != want[i] {
				t.Errorf("%+v: key %d is not the next in age", c.filter, i)
				break
			}
		}
		if c.limit > 0 && cap(keys) > 8*keysAtOnce {
			t.Errorf("%+v: room for %d keys", c.filter, cap(keys))
		}
	}
}

// A key that a store names twice is listed once; one of unknown age is last.
func TestInOrder(t *testing.T) {
	at := func(id driver.ID, second int64) keyadmin.KeyDetails {
		return keyadmin.KeyDetails{ID: id, Since: time.Unix(second, 0)}
	}
	var got []driver.ID
	for _, k := range inOrder([]keyadmin.KeyDetails{{ID: "no age"}, at("b", 2), at("a", 1), at("b", 2), at("c", 3)}) {
		got = append(got, k.ID)
	}
	if want := []driver.ID{"a", "b", "c", "no age"}; !slices.Equal(got, want) {
		t.Errorf("%v, want %v", got, want)
	}
}

package stores

import (
	"bytes"
	"encoding/hex"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"go.etcd.io/bbolt"

	"idemproxy/test/e2e/harness"
)

// What stands under a key and can't be read is never taken for a free key: the request is
// refused, and not executed. Nothing else is lost.
func TestUnreadableRecords(t *testing.T) {
	t.Parallel()
	for name, damage := range map[string]func([]byte) []byte{
		"garbage":       func([]byte) []byte { return []byte("garbage") },
		"empty":         func([]byte) []byte { return []byte{} },
		"half a record": func(b []byte) []byte { return b[:len(b)/2] },
		"changed byte":  func(b []byte) []byte { b[len(b)/2] ^= 0x20; return b },
	} {
		t.Run(name, func(t *testing.T) {
			harness.ForEachPersistentStore(t, func(t *testing.T, s harness.Store) {
				up, p := harness.StartWithUpstream(t, s, harness.Created, harness.PaymentsRoute)
				req := harness.Request{Key: harness.NewKey(), Body: "x"}
				p.Send(t, req).WantFresh(t, 201)
				spoilRecord(t, p, s, damage)
				p.Send(t, req).WantRejected(t, 503, "record_unreadable")
				p.Send(t, req).WantRejected(t, 503, "record_unreadable")
				up.WantExecutions(t, 1)
				p.SendAndReplay(t, harness.Request{Key: harness.NewKey(), Body: "x"}, 201)
			})
		})
	}
}

// spoilRecord changes the only record of a store.
func spoilRecord(t *testing.T, p *harness.Proxy, s harness.Store, damage func([]byte) []byte) {
	t.Helper()
	switch s.Kind {
	case "redis":
		server := harness.SharedRedis(t)
		key := server.OnlyKey(t, s.Prefix)
		record, err := server.Client(t).Get(t.Context(), key).Bytes()
		if err == nil {
			err = server.Client(t).Set(t.Context(), key, damage(record), time.Hour).Err()
		}
		if err != nil {
			t.Fatal(err)
		}
	case "postgres":
		const where = " FROM idemproxy.idempotency_keys WHERE id LIKE $1 AND state = 3"
		server := harness.SharedPostgres(t)
		record, err := hex.DecodeString(server.QueryStrings(t, "SELECT encode(data, 'hex')"+where, s.Prefix+"%")[0])
		if err != nil {
			t.Fatal(err)
		}
		server.Exec(t, "UPDATE idemproxy.idempotency_keys SET data = $2 WHERE id IN (SELECT id"+where+")", s.Prefix+"%", damage(record))
	case "file":
		p.Stop()
		db, err := bbolt.Open(filepath.Join(filepath.Dir(p.ConfigFile), "store", "idemproxy.db"), 0o600, &bbolt.Options{Timeout: harness.Timeout})
		if err == nil {
			err = db.Update(func(tx *bbolt.Tx) error {
				entries := tx.Bucket([]byte("entries 1"))
				k, v := entries.Cursor().First()
				at := bytes.Index(v, []byte("IDR")) // before it stands whose record it is
				return entries.Put(bytes.Clone(k), append(bytes.Clone(v[:at]), damage(bytes.Clone(v[at:]))...))
			})
		}
		if err != nil {
			t.Fatal(err)
		}
		db.Close()
		p.Relaunch()
	}
}

// A response is replayed regardless of its size, its first bytes and the store's encoding.
func TestEnvelopeRoundTrip(t *testing.T) {
	t.Parallel()
	for name, settings := range map[string]string{
		"plain":      "",
		"compressed": ", compress_above: 128",
		"encrypted":  ", encryption: {keys: [{id: a, key: " + strings.Repeat("ab", 32) + "}]}",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			up, p := harness.StartWithUpstream(t, harness.Store{YAML: "type: memory" + settings}, harness.Created, "  - {name: pay, path: /pay, replay_scope_headers: [], max_response_body: 4MiB}")
			for i, body := range []string{`{"ok":true}`, strings.Repeat("a", 60), strings.Repeat("IDZ1", 1<<19), strings.Repeat("IDE1", 1<<19)} {
				up.SetHandler(harness.Text(201, body))
				req := harness.Request{Key: harness.NewKey()}
				p.Send(t, req).WantFresh(t, 201)
				if got := p.Send(t, req); got.Status != 201 || string(got.Body) != body {
					t.Errorf("replay of %.12q: status %d, %d of %d bytes", body, got.Status, len(got.Body), len(body))
				}
				up.WantExecutions(t, i+1)
			}
		})
	}
}

// Somebody writes to the store who has no encryption key.

// Responses that are not encrypted, or were copied from another key, are not replayed. Nothing is
// executed either. accept_plain is for the time after keys were set.
func TestFaultForgedResponsesAreNotReplayed(t *testing.T) {
	t.Parallel()
	s := harness.RedisStore(t)
	redis := harness.SharedRedis(t).Client(t)
	encrypted := func(more string) harness.Store {
		e := s
		e.YAML += ", encryption: {keys: [{id: a, key: " + strings.Repeat("ab", 32) + "}]" + more + "}"
		return e
	}
	up := harness.NewRawUpstream(t, harness.RawCreated)
	conf := harness.Config{Store: s, UpstreamURL: up.URL, Routes: harness.PaymentsRoute}
	forger := harness.Start(t, conf)
	conf.Store = encrypted("")
	p := harness.Start(t, conf)
	conf.Store = encrypted(", accept_plain: true")
	migrating := harness.Start(t, conf)

	var names []string // of responses in Redis
	respond := func(by *harness.Proxy) (harness.Request, *harness.Response) {
		req := harness.Request{Key: harness.NewKey(), Body: "x"}
		first := by.Send(t, req).WantFresh(t, 201)
		all, err := redis.Keys(t.Context(), s.Prefix+"*").Result()
		if err != nil {
			t.Fatal(err)
		}
		for _, name := range all {
			if !strings.HasPrefix(name, s.Prefix+".") && !slices.Contains(names, name) {
				names = append(names, name)
			}
		}
		return req, first
	}
	plain, forged := respond(forger)
	p.Send(t, plain).WantRejected(t, 503, "record_unreadable")
	migrating.Send(t, plain).WantReplayOf(t, forged)

	one, first := respond(p)
	two, _ := respond(p)
	p.Send(t, one).WantReplayOf(t, first)
	if err := redis.Copy(t.Context(), names[1], names[2], 0, true).Err(); err != nil {
		t.Fatal(err)
	}
	p.Send(t, two).WantRejected(t, 503, "record_unreadable")
	for _, req := range []harness.Request{plain, one, two} {
		up.WantKeyExecutions(t, req.Key, 1)
	}
}

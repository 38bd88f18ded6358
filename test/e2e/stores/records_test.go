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

// TestUnreadableRecords verifies that a corrupt record is never mistaken for a free key. The retry
// is rejected without being executed, and other keys are unaffected.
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
				corruptRecord(t, p, s, damage)
				p.Send(t, req).WantRejected(t, 503, "record_unreadable")
				p.Send(t, req).WantRejected(t, 503, "record_unreadable")
				up.WantExecutions(t, 1)
				p.SendAndReplay(t, harness.Request{Key: harness.NewKey(), Body: "x"}, 201)
			})
		})
	}
}

// An unreadable record is not a store outage, so a route that fails open must not forward the
// request, even if the request matches only leniently.
func TestUnreadableWebhookRecord(t *testing.T) {
	t.Parallel()
	s := harness.RedisStore(t)
	up, p := harness.StartWithUpstream(t, s, harness.Created, "  - {name: hook, path: /hook, preset: webhook, key_from: [{json: /id}], on_store_failure: pass-through}")
	const event = `{"id": "evt_1"}`
	p.Send(t, harness.Request{Target: "/hook", Body: event}).WantFresh(t, 201)
	corruptRecord(t, p, s, func(b []byte) []byte { return b[:len(b)-1] })
	p.Send(t, harness.Request{Target: "/hook/", Body: event}).WantRejected(t, 503, "record_unreadable")
	up.WantExecutions(t, 1)
}

// A record in a format that this version can't read must block its key, even on the most permissive
// routes.
func TestUnsupportedFormatBlocksItsKey(t *testing.T) {
	t.Parallel()
	for _, onUnknown := range []string{"hold", "release", "resend"} {
		s := harness.RedisStore(t)
		up, p := harness.StartWithUpstream(t, s, harness.Created, "  - {name: payments, path: /pay, on_store_failure: pass-through, on_unknown_outcome: "+onUnknown+"}")
		req := harness.Request{Key: harness.NewKey()}
		p.Send(t, req).WantFresh(t, 201)
		corruptRecord(t, p, s, func(b []byte) []byte { b[0] = 0x7f; return b })
		p.Send(t, req).WantRejected(t, 503, "record_unreadable")
		up.WantExecutions(t, 1)
	}
}

// corruptRecord rewrites the only record in s by passing it through the damage function.
func corruptRecord(t *testing.T, p *harness.Proxy, s harness.Store, damage func([]byte) []byte) {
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
				route := []byte("\x22\x08payments") // a record's item for its route
				entries := tx.Bucket([]byte("entries 1"))
				cursor := entries.Cursor()
				k, v := cursor.First()
				for k != nil && !bytes.Contains(v, route) { // skip the key settings
					k, v = cursor.Next()
				}
				offset := bytes.Index(v, route) // after the entry's header
				return entries.Put(bytes.Clone(k), append(bytes.Clone(v[:offset]), damage(bytes.Clone(v[offset:]))...))
			})
		}
		if err != nil {
			t.Fatal(err)
		}
		db.Close()
		p.Relaunch()
	}
}

// A response is replayed unchanged with every store encoding and body size. This includes bodies
// that start with "IDZ1" or "IDE1", the markers of compressed and encrypted records.
func TestEnvelopeRoundTrip(t *testing.T) {
	t.Parallel()
	for name, settings := range map[string]string{
		"compressed": "",
		"encrypted":  ", encryption: {keys: [{id: a, key: " + strings.Repeat("ab", 32) + "}]}",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			up, p := harness.StartWithUpstream(t, harness.Store{YAML: "type: memory" + settings}, harness.Created, "  - {name: pay, path: /pay, replay_scope_headers: [], max_response_body: 4MiB}")
			for i, body := range []string{`{"ok":true}`, strings.Repeat("a", 60), strings.Repeat("text ", 2000), strings.Repeat("IDZ1", 1<<19), strings.Repeat("IDE1", 1<<19)} {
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

// TestForgedResponsesAreNotReplayed simulates an attacker who can write to the store but has no
// encryption key. If a record is unencrypted or was copied from another idempotency key, the proxy
// must neither replay it nor treat the key as free. The accept_plain setting permits unencrypted
// records while encryption is being introduced.
func TestForgedResponsesAreNotReplayed(t *testing.T) {
	t.Parallel()
	s := harness.RedisStore(t)
	redis := harness.SharedRedis(t).Client(t)
	encrypted := func(more string) harness.Store {
		e := s
		e.YAML += ", encryption: {keys: [{id: a, key: " + strings.Repeat("ab", 32) + "}]" + more + "}"
		return e
	}
	up := harness.NewRawUpstream(t, harness.RawCreated)
	cfg := harness.Config{Store: s, UpstreamURL: up.URL, Routes: harness.PaymentsRoute}
	forger := harness.Start(t, cfg)
	cfg.Store = encrypted("")
	p := harness.Start(t, cfg)
	cfg.Store = encrypted(", accept_plain: true")
	lenient := harness.Start(t, cfg)

	var names []string // Redis keys of the records, in order of creation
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
	lenient.Send(t, plain).WantReplayOf(t, forged)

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

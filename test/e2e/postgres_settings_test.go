package e2e

import (
	"fmt"
	"net/url"
	"strings"
	"testing"
)

// newRole creates a login role and a schema with the same name, and returns that name.
func (s *postgresServer) newRole(t *testing.T) string {
	t.Helper()
	role := strings.ReplaceAll(unique("role"), "-", "_")
	s.exec(t, fmt.Sprintf("CREATE ROLE %[1]s LOGIN PASSWORD 'x'; CREATE SCHEMA %[1]s AUTHORIZATION %[1]s", role))
	return role
}

// storeAs returns a store that logs in as role and keeps its table in schema.
func (s *postgresServer) storeAs(t *testing.T, role, schema string) storage {
	t.Helper()
	u, err := url.Parse(s.url)
	if err != nil {
		t.Fatal(err)
	}
	u.User = url.UserPassword(role, "x")
	return storage{yaml: fmt.Sprintf("type: postgres, timeout: 30s, postgres: {url: %q, table: %s.keys, max_conns: 4, purge_interval: 100ms}", u, schema)}
}

func TestPostgresSessionSettings(t *testing.T) {
	t.Parallel()
	server := needPostgres(t)
	for _, setting := range []string{
		"DateStyle='SQL, DMY'", "IntervalStyle=iso_8601", "TimeZone='Asia/Kathmandu'", "bytea_output=escape",
		"client_encoding=SJIS", "standard_conforming_strings=off", `search_path="$user",pg_catalog`,
		"default_transaction_isolation=serializable",
	} {
		t.Run(strings.Split(setting, "=")[0], func(t *testing.T) {
			role := server.newRole(t)
			server.exec(t, fmt.Sprintf(`ALTER ROLE %[1]s SET %[2]s;
				CREATE FUNCTION %[1]s.clock_timestamp() RETURNS timestamptz LANGUAGE sql AS 'SELECT NULL::timestamptz'`, role, setting))
			up, p := startBoth(t, server.storeAs(t, role, role), text(201, "\x00\\'\xff"), payments)
			var all []pending
			for range 20 {
				req := request{key: newKey()}
				all = append(all, p.begin(req), p.begin(req), p.begin(req))
			}
			for _, sent := range all {
				if res := sent.wait(t); res.status != 201 {
					res.refused(t, 409, "in_progress")
				}
			}
			p.twice(t, request{key: newKey()}, 201)
			up.saw(t, 21)

			server.exec(t, "UPDATE "+role+".keys SET expires_at = now()")
			eventually(t, "purged", func() bool { return len(server.texts(t, "SELECT id FROM "+role+".keys")) == 0 })
			p.counted(t, map[string]float64{`store_failures_total{op="purge"}`: 0, `store_failures_total{op="complete"}`: 0})
		})
	}
}

func TestPostgresPermissionErrorNamesTheRemedy(t *testing.T) {
	t.Parallel()
	server := needPostgres(t)
	owner, rotated := server.newRole(t), server.newRole(t)
	up, before := startBoth(t, server.storeAs(t, owner, owner), created, payments)
	req := request{key: newKey()}
	first := before.send(t, req).fresh(t, 201)

	p := start(t, setup{store: server.storeAs(t, rotated, owner), upstream: up.url, routes: payments, unready: true})
	p.send(t, req).refused(t, 503, "store_unavailable")
	p.logged(t, "permission denied for schema", "GRANT <owner> TO <this user>")
	server.exec(t, "GRANT "+owner+" TO "+rotated)
	p.send(t, req).replays(t, first)
	up.saw(t, 1)
}

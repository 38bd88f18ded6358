package pgstore

import (
	"strings"

	"github.com/jackc/pgx/v5"
)

// createTable is the idempotent SQL that creates the table and its index. Later versions of
// idemproxy may only add to this schema, so that old and new instances can run side by side.
//
// IDs use the C collation, because an index with a locale's collation can be corrupted by a system
// library upgrade. Autovacuum is more aggressive than the default, because every row is updated and
// deleted once, and dead rows would accumulate in a large table.
const createTable = `CREATE TABLE IF NOT EXISTS {table} (
  id          text COLLATE "C" PRIMARY KEY, -- key_prefix followed by a hash of scope and key
  state       smallint    NOT NULL,         -- 1 claimed, 2 outcome unknown, 3 recorded
  token       text        NOT NULL,         -- fencing token of the holder
  lease_until timestamptz NOT NULL,         -- end of a claim's lease
  expires_at  timestamptz NOT NULL,         -- the row is ignored from this time on
  data        bytea       NOT NULL
) WITH (
  autovacuum_vacuum_scale_factor = 0.01, autovacuum_vacuum_threshold = 1000, autovacuum_vacuum_cost_delay = 0,
  toast.autovacuum_vacuum_scale_factor = 0.01, toast.autovacuum_vacuum_threshold = 1000
);
CREATE INDEX IF NOT EXISTS {index} ON {table} (expires_at);
`

// sqlMigrate creates the schema and table in one transaction, serialized by an advisory lock. It
// avoids CREATE SCHEMA IF NOT EXISTS, which needs the CREATE privilege even if the schema exists.
// If the user can assume the schema owner's role, the table is created as that role. The role's
// other members can then use the table too.
const sqlMigrate = `SELECT pg_advisory_xact_lock(7163384682);
DO $$ BEGIN IF to_regnamespace('{schema}') IS NULL THEN CREATE SCHEMA {schema}; END IF; END $$;
SELECT set_config('role', pg_get_userbyid(nspowner), true) FROM pg_namespace
WHERE oid = to_regnamespace('{schema}') AND pg_has_role(nspowner, 'USAGE');
` + createTable

// The SQL statements that a Store uses. Each runs in its own transaction.
//
// The Swap statements return true in the first column if they changed the row. Otherwise they
// return the row as of the statement's snapshot. PostgreSQL first evaluates the conditions on that
// snapshot without locking. If another transaction is modifying the row, PostgreSQL waits for it
// and reevaluates the conditions on the updated row. The statements use clock_timestamp() because
// now() does not advance during that wait.
const (
	columns = `clock_timestamp(), id, state, token, lease_until, expires_at, octet_length(data)`

	// sqlGet selects the row whose ID is $1.
	sqlGet = `SELECT false, ` + columns + `, data FROM {table} WHERE id = $1::text`

	orFound = ` RETURNING true, ` + columns + `, ''::bytea)
SELECT * FROM changed UNION ALL ` + sqlGet + ` AND NOT EXISTS (SELECT FROM changed)`

	// durable is an always-true condition that turns on synchronous_commit for this transaction,
	// regardless of the role's setting. A session-level SET would leak through connection poolers.
	durable = ` AND set_config('synchronous_commit', 'on', true) IS NOT NULL`

	// sqlInsert creates an entry or replaces an expired one. Its parameters are the ID, state,
	// token, lease (ms), TTL (ms), and data.
	sqlInsert = `WITH changed AS (
  INSERT INTO {table} AS e (id, state, token, lease_until, expires_at, data)
  SELECT $1::text, $2::smallint, $3::text, clock_timestamp() + $4::bigint * interval '1 ms',
    clock_timestamp() + $5::bigint * interval '1 ms', coalesce($6::bytea, '')
  WHERE NOT EXISTS (SELECT FROM {table} WHERE id = $1::text AND expires_at > clock_timestamp())` + durable + `
  ON CONFLICT (id) DO UPDATE SET state = excluded.state, token = excluded.token,
    lease_until = excluded.lease_until, expires_at = excluded.expires_at, data = excluded.data
  WHERE e.expires_at <= clock_timestamp()` + orFound

	// whereExpected matches an unexpired row with the expected version. Its parameters are the ID,
	// the expected state, and the expected token.
	whereExpected = `
  WHERE id = $1::text AND token = $3::text AND expires_at > clock_timestamp()
    AND (state = $2::smallint OR $2::smallint = 2 AND state = 1 AND lease_until <= clock_timestamp())` + durable

	// sqlUpdate takes the parameters of whereExpected, followed by the new state, token, lease
	// (ms), TTL (ms), and data. If the lease, TTL, or data is NULL, the stored value is kept.
	sqlUpdate = `WITH changed AS (
  UPDATE {table} SET state = $4::smallint, token = $5::text,
    lease_until = coalesce(clock_timestamp() + $6::bigint * interval '1 ms', lease_until),
    expires_at = greatest(coalesce(clock_timestamp() + $7::bigint * interval '1 ms', expires_at),
      CASE $4::smallint WHEN 1 THEN coalesce(clock_timestamp() + $6::bigint * interval '1 ms', lease_until) END),
    data = coalesce($8::bytea, data)` + whereExpected + orFound

	// sqlDelete deletes the row that whereExpected matches and has the same parameters.
	sqlDelete = `WITH changed AS (DELETE FROM {table}` + whereExpected + orFound

	// sqlList selects the rows in a range of IDs. Its parameters are the lower and upper bounds
	// (both exclusive), the size above which a row's data is omitted, the maximum number of rows,
	// and whether to omit the data of all recorded responses.
	sqlList = `SELECT false, ` + columns + `, CASE WHEN octet_length(data) <= $3::integer AND NOT ($5::boolean AND state = 3) THEN data END
FROM {table} WHERE id > $1::text AND id < $2::text ORDER BY id LIMIT $4::integer`

	// sqlPurge deletes expired rows, skipping locked ones. It takes a row limit and the expiration
	// time to start from. It returns the number of rows deleted and their latest expiration time.
	sqlPurge = `WITH gone AS (DELETE FROM {table} WHERE id = ANY (ARRAY(
  SELECT id FROM {table} WHERE expires_at <= now() AND expires_at >= $2::timestamptz
  ORDER BY expires_at LIMIT $1::integer FOR UPDATE SKIP LOCKED)) RETURNING expires_at)
SELECT count(*), coalesce(max(expires_at), $2::timestamptz) FROM gone`

	// sqlCheck returns whether fsync is on, and whether the table may be replicated
	// bidirectionally.
	sqlCheck = `SELECT current_setting('fsync') = 'on', EXISTS (SELECT FROM pg_extension WHERE extname IN ('pgactive', 'bdr', 'spock'))
  OR EXISTS (SELECT FROM pg_publication_tables WHERE format('"%s"."%s"', schemaname, tablename) = '{table}')
  AND EXISTS (SELECT FROM pg_subscription WHERE subdbid = (SELECT oid FROM pg_database WHERE datname = current_database()))`
)

// statements holds the SQL for one table.
type statements struct{ migrate, get, insert, update, remove, list, purge, check string }

func newStatements(table string) statements {
	r := nameReplacer(table)
	return statements{
		migrate: r.Replace(sqlMigrate), get: r.Replace(sqlGet), insert: r.Replace(sqlInsert), update: r.Replace(sqlUpdate),
		remove: r.Replace(sqlDelete), list: r.Replace(sqlList), purge: r.Replace(sqlPurge),
		check: r.Replace(sqlCheck),
	}
}

// Schema returns the SQL that creates the named table. The name has the form schema.table. Running
// this SQL is the manual equivalent of Config.AutoMigrate.
func Schema(name string) string {
	return nameReplacer(name).Replace("CREATE SCHEMA IF NOT EXISTS {schema};\n" + createTable)
}

// nameReplacer returns a replacer that substitutes the quoted schema, table, and index names into
// SQL. The table name always includes its schema, because search_path is unreliable: it depends on
// the user, and behind a pooler another client may have changed it.
func nameReplacer(table string) *strings.Replacer {
	schema, name, _ := strings.Cut(table, ".")
	return strings.NewReplacer("{schema}", pgx.Identifier{schema}.Sanitize(),
		"{table}", pgx.Identifier{schema, name}.Sanitize(), "{index}", pgx.Identifier{name + "_expires_at"}.Sanitize())
}

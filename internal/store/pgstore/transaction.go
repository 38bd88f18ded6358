package pgstore

import (
	"cmp"
	"context"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
)

// Every transaction overrides the session settings that could change its results. Setting them
// once per connection would not work behind a transaction pooler. Timeouts and
// default_transaction_read_only are deliberate restrictions, so they stay in effect.
const (
	// Swap relies on PostgreSQL rechecking a concurrently updated row. At stricter isolation
	// levels, the statement would fail with a serialization error instead.
	sqlBegin = "BEGIN ISOLATION LEVEL READ COMMITTED"
	// Restrict the search path so that other schemas cannot shadow built-in functions such as
	// clock_timestamp.
	sqlSearchPath = "SET LOCAL search_path = pg_catalog, pg_temp"
)

// transact runs one statement in its own transaction, in a single round trip. The rows passed to
// the scan callback are valid only if transact returns nil.
//
// Results use the binary format, which does not depend on DateStyle, TimeZone, or bytea_output.
// transact uses the low-level pgconn API because Conn.Query cannot request that format without
// preparing the statement first.
func transact(ctx context.Context, conn *pgx.Conn, sql string, args []any, scan func(pgx.Rows) error) error {
	var params pgx.ExtendedQueryBuilder
	if err := params.Build(conn.TypeMap(), nil, args); err != nil {
		return err
	}
	var batch pgconn.Batch
	batch.ExecParams(sqlBegin, nil, nil, nil, nil)
	batch.ExecParams(sqlSearchPath, nil, nil, nil, nil)
	batch.ExecParams(sql, params.ParamValues, nil, params.ParamFormats, []int16{pgx.BinaryFormatCode})
	batch.ExecParams("COMMIT", nil, nil, nil, nil)

	var scanErr error
	results := conn.PgConn().ExecBatch(ctx, &batch)
	for results.NextResult() {
		result := results.ResultReader()
		if len(result.FieldDescriptions()) > 0 {
			scanErr = scan(pgx.RowsFromResultReader(conn.TypeMap(), result))
		}
		_, _ = result.Close() // results.Close returns the same error
	}
	err := results.Close()
	if !conn.IsClosed() && conn.PgConn().TxStatus() == 'E' {
		_ = conn.PgConn().Exec(ctx, "ROLLBACK").Close() // if this fails, the pool discards the connection
	}
	return cmp.Or(err, scanErr)
}

// queryRow runs a maintenance statement once and scans its only row into dest.
func (s *Store) queryRow(ctx context.Context, sql string, args []any, dest ...any) error {
	return s.pool.AcquireFunc(ctx, func(conn *pgxpool.Conn) error {
		return transact(ctx, conn.Conn(), sql, args, func(rows pgx.Rows) error {
			_, err := pgx.ForEachRow(rows, dest, func() error { return nil })
			return err
		})
	})
}

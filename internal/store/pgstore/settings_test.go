package pgstore_test

import (
	"testing"

	"idemproxy/test/testenv"
)

func TestUnusualSessionSettings(t *testing.T) {
	t.Parallel()
	server := testenv.StartPostgres(t, "DateStyle=German", "IntervalStyle=sql_standard", "TimeZone=Asia/Kathmandu",
		"bytea_output=escape", "client_encoding=SJIS", "standard_conforming_strings=off", "search_path=mock,pg_catalog",
		"default_transaction_isolation=serializable", "array_nulls=off", "transform_null_equals=on", "quote_all_identifiers=on")
	t.Run("direct", func(t *testing.T) { conforms(t, server) })
	t.Run("PgBouncer", func(t *testing.T) { conformsBehindPgBouncer(t, server) })
}

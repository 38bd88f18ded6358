package pgstore

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"idemproxy/internal/config/setting"
)

const (
	urlForm = "postgres://[user[:password]@]host[:port]/database[?sslmode=verify-full]"

	// hostTimeout is the most that one of several hosts has to make a connection: the next one
	// waits for it.
	hostTimeout = 2 * time.Second
)

// Parameters of a URL.
var (
	// checked are those that pgx reads itself. Its errors name them.
	checked = strings.Fields(`sslmode sslnegotiation sslrootcert sslcertmode sslcert sslkey channel_binding connect_timeout
		target_session_attrs min_protocol_version max_protocol_version require_auth pool_`)
	// settings are for the server. It refuses a connection with any that it does not know.
	settings = strings.Fields(`application_name client_encoding datestyle idle_in_transaction_session_timeout lock_timeout
		options role statement_timeout timezone`)
	// ignored are of other clients, and in the URLs that services print. Poolers refuse
	// search_path, and statements name their schema.
	ignored = strings.Fields(`binary_parameters connection_limit fallback_application_name gssencmode keepalives keepalives_count
		keepalives_idle keepalives_interval load_balance_hosts pgbouncer pool_timeout prepare_threshold prepared_statements
		schema search_path statement_cache_size supa tcp_user_timeout uselibpqcompat workaround`)
)

// connect makes the pool. It connects in the background when it is used: who waits for a
// connection may give up, and the next one gets it.
func (c Config) connect() (*pgxpool.Pool, error) {
	pool, err := c.parse()
	if err != nil {
		return nil, err
	}
	pool.MaxConns = int32(c.MaxConns)
	pool.ShouldPing = func(context.Context, pgxpool.ShouldPingParams) bool { return false } // statements are repeated instead
	// PgBouncer in transaction mode gives each statement another server, which knows no
	// statement that was prepared before.
	pool.ConnConfig.DefaultQueryExecMode = pgx.QueryExecModeExec
	pool.ConnConfig.StatementCacheCapacity, pool.ConnConfig.DescriptionCacheCapacity = 0, 0
	several := slices.ContainsFunc(pool.ConnConfig.Fallbacks, func(f *pgconn.FallbackConfig) bool {
		return f.Host != pool.ConnConfig.Host || f.Port != pool.ConnConfig.Port
	})
	if several && pool.ConnConfig.ValidateConnect == nil {
		pool.ConnConfig.ValidateConnect = pgconn.ValidateConnectTargetSessionAttrsReadWrite
	}
	if pool.ConnConfig.ConnectTimeout == 0 {
		pool.ConnConfig.ConnectTimeout = c.ConnectTimeout
		if several {
			pool.ConnConfig.ConnectTimeout = min(c.ConnectTimeout, hostTimeout)
		}
	}
	pool.BeforeConnect = func(_ context.Context, conn *pgx.ConnConfig) error {
		now, err := c.parse()
		if err == nil {
			conn.User, conn.Password = now.ConnConfig.User, now.ConnConfig.Password
		}
		return err
	}
	return pgxpool.NewWithConfig(context.Background(), pool)
}

// parse reads the URL, the settings beside it, and the files that they name.
func (c Config) parse() (*pgxpool.Config, error) {
	address, password := c.URL, c.Password
	var err error
	if c.URLFile != "" {
		if address, err = setting.ReadSecret(c.URLFile); err != nil {
			return nil, fmt.Errorf("read postgres.url_file: %w", err)
		}
	}
	if c.PasswordFile != "" {
		if password, err = setting.ReadSecret(c.PasswordFile); err != nil {
			return nil, fmt.Errorf("read postgres.password_file: %w", err)
		}
	}
	parsed, err := parseURL(address.Reveal())
	if err != nil {
		return nil, err
	}
	if c.Username != "" {
		parsed.ConnConfig.User = c.Username
	}
	if password != "" {
		parsed.ConnConfig.Password = password.Reveal()
	}
	return parsed, nil
}

// parseURL reads a URL. Its errors name what is wrong, and quote nothing that may be a password.
func parseURL(address string) (*pgxpool.Config, error) {
	if _, _, ok := splitURL(address); !ok {
		return nil, errors.New("not a PostgreSQL URL: use " + urlForm + "; a password with / @ or % must be percent-encoded, or be given in password")
	}
	parsed, err := pgxpool.ParseConfig(address)
	if err != nil {
		if file, ok := errors.AsType[*fs.PathError](err); ok {
			return nil, fmt.Errorf("read a file that the PostgreSQL URL names: %w", file)
		}
		message := err.Error()
		message = message[strings.LastIndexByte(message, '`')+1:] // before it is the URL
		for _, name := range checked {
			if strings.Contains(message, name) {
				return nil, fmt.Errorf("%s has a value in the PostgreSQL URL that is not supported", name)
			}
		}
		return nil, errors.New("not a PostgreSQL URL: use " + urlForm)
	}
	for name := range parsed.ConnConfig.RuntimeParams {
		switch {
		case slices.Contains(ignored, name):
			delete(parsed.ConnConfig.RuntimeParams, name)
		case !slices.Contains(settings, strings.ToLower(name)):
			return nil, fmt.Errorf("%s is not a known parameter of a PostgreSQL URL: leave it out, or, if it is a setting of the server, write options=-c%%20%s%%3D…", name, name)
		}
	}
	return parsed, nil
}

// splitURL returns the user and password in a URL. An @ behind them is likely to be the end of a
// password that is not encoded: the rest of it would be taken for a host, and be logged.
func splitURL(address string) (user, password string, ok bool) {
	scheme, rest, _ := strings.Cut(address, "://")
	if at := strings.IndexAny(rest, "@/"); at >= 0 && rest[at] == '@' {
		user, password, _ = strings.Cut(rest[:at], ":")
		rest = rest[at+1:]
	}
	return user, password, (scheme == "postgres" || scheme == "postgresql") && !strings.Contains(rest, "@")
}

package pgstore

import (
	"cmp"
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

	"idemproxy/internal/livefile"
)

const (
	urlForm = "postgres://[user[:password]@]host[:port]/database[?sslmode=verify-full]"

	// hostTimeout is the connection timeout per host if the URL lists several hosts. The hosts are
	// tried one after another.
	hostTimeout = 2 * time.Second

	// A connection that has been unused for idleTime is closed by the pool's next check. Each check
	// changes which connection is used first, so with a period below idleTime, spare connections
	// would be used in rotation and stay open.
	idleTime        = 10 * time.Second
	idleCheckPeriod = 15 * time.Second
)

// Known URL parameters.
var (
	// driverParams are the URL parameters that pgx interprets. If a pgx error mentions one of them,
	// the error from parseURL includes the parameter's name.
	driverParams = strings.Fields(`sslmode sslnegotiation sslrootcert sslcertmode sslcert sslkey channel_binding connect_timeout
		target_session_attrs min_protocol_version max_protocol_version require_auth pool_`)
	// serverParams are the URL parameters that may be sent to the server. Other names are not
	// allowed, because an unknown setting makes the server reject the connection.
	serverParams = strings.Fields(`application_name client_encoding datestyle idle_in_transaction_session_timeout lock_timeout
		options role statement_timeout timezone`)
	// ignoredParams are URL parameters that hosting providers add for other clients. search_path is
	// ignored because connection poolers reject it and every statement uses a schema-qualified
	// table name.
	ignoredParams = strings.Fields(`binary_parameters connection_limit fallback_application_name gssencmode keepalives keepalives_count
		keepalives_idle keepalives_interval load_balance_hosts pgbouncer pool_timeout prepare_threshold prepared_statements
		schema search_path statement_cache_size supa tcp_user_timeout uselibpqcompat workaround`)
)

// newPool creates the connection pool. Connections are established on demand in the background. If
// a caller times out while connecting, the attempt continues and a later caller can use the
// connection.
func (c Config) newPool(reloadFailed livefile.Reporter) (*pgxpool.Pool, error) {
	pool, err := c.parse()
	if err != nil {
		return nil, err
	}

	pool.MaxConns = int32(c.MaxConns)
	if err := setIdleDefaults(pool); err != nil {
		return nil, err
	}
	// Connections that were opened together must not expire together, or calls would wait for a
	// handshake.
	pool.MaxConnLifetimeJitter = cmp.Or(pool.MaxConnLifetimeJitter, pool.MaxConnLifetime)
	// Do not ping connections before use. If a connection is broken, Store.run retries the
	// statement.
	pool.ShouldPing = func(context.Context, pgxpool.ShouldPingParams) bool { return false }
	// Only transact prepares statements, because it knows whether a pooler is in the way.
	pool.ConnConfig.DefaultQueryExecMode = pgx.QueryExecModeExec
	pool.ConnConfig.StatementCacheCapacity, pool.ConnConfig.DescriptionCacheCapacity = 0, 0

	multiHost := isMultiHost(pool.ConnConfig)
	if multiHost && pool.ConnConfig.ValidateConnect == nil {
		pool.ConnConfig.ValidateConnect = pgconn.ValidateConnectTargetSessionAttrsReadWrite
	}
	if pool.ConnConfig.ConnectTimeout == 0 {
		pool.ConnConfig.ConnectTimeout = c.ConnectTimeout
		if multiHost {
			pool.ConnConfig.ConnectTimeout = min(c.ConnectTimeout, hostTimeout)
		}
	}

	pool.BeforeConnect = newRenewer(c, pool.ConnConfig, reloadFailed).beforeConnect
	return pgxpool.NewWithConfig(context.Background(), pool)
}

// isMultiHost reports whether the URL lists several servers.
func isMultiHost(c *pgx.ConnConfig) bool {
	return slices.ContainsFunc(c.Fallbacks, func(f *pgconn.FallbackConfig) bool {
		return f.Host != c.Host || f.Port != c.Port
	})
}

// findHost waits for a first connection if the URL lists several hosts. Passing a hung host takes
// longer than a call may wait, so the checks at startup would otherwise fail. It allows for only
// one such host, because the proxy doesn't listen yet.
func (s *Store) findHost(ctx context.Context) {
	if !isMultiHost(s.pool.Config().ConnConfig) || s.openConns() > 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, hostTimeout+s.timeout/2)
	defer cancel()
	if conn, err := s.pool.Acquire(ctx); err == nil { // the next call reports any error
		conn.Release()
	}
}

// setIdleDefaults makes the pool close spare connections soon, unless the URL says otherwise. The
// server's connections are shared with the other instances, and often with the service.
func setIdleDefaults(pool *pgxpool.Config) error {
	// unlike pgxpool, pgconn keeps the pool's parameters
	given, err := pgconn.ParseConfig(pool.ConnString())
	if err != nil {
		return errors.New("invalid PostgreSQL URL; use " + urlForm) // err may quote a password
	}
	if given.RuntimeParams["pool_max_conn_idle_time"] == "" {
		pool.MaxConnIdleTime = idleTime
	}
	if given.RuntimeParams["pool_health_check_period"] == "" {
		pool.HealthCheckPeriod = idleCheckPeriod
	}
	return nil
}

// parse builds the pool configuration from the URL and credentials, reading them from files if
// necessary.
func (c Config) parse() (*pgxpool.Config, error) {
	address, password, err := c.readSecrets()
	if err != nil {
		return nil, err
	}
	parsed, err := parseURL(address)
	if err != nil {
		return nil, err
	}
	c.overrideLogin(parsed.ConnConfig, password)
	return parsed, nil
}

// readSecrets returns the URL and the separate password, which may be empty.
func (c Config) readSecrets() (address, password string, err error) {
	url, err := c.URL.OrFile(c.URLFile)
	if err != nil {
		return "", "", fmt.Errorf("read postgres.url_file: %w", err)
	}
	secret, err := c.Password.OrFile(c.PasswordFile)
	if err != nil {
		return "", "", fmt.Errorf("read postgres.password_file: %w", err)
	}
	return url.Reveal(), secret.Reveal(), nil
}

// overrideLogin replaces the URL's credentials with those that are configured separately.
func (c Config) overrideLogin(conn *pgx.ConnConfig, password string) {
	conn.User = cmp.Or(c.Username, conn.User)
	conn.Password = cmp.Or(password, conn.Password)
}

// CheckURLFile returns the error that Open would report for the file that url_file names.
func (Config) CheckURLFile(file string) error {
	_, err := Config{URLFile: file}.parse()
	return err
}

// parseURL parses a connection URL. Its errors never quote text that could be a password.
func parseURL(address string) (*pgxpool.Config, error) {
	if _, _, ok := splitURL(address); !ok {
		return nil, errors.New("invalid PostgreSQL URL; use " + urlForm + ". A password that contains \"/\", \"@\", or \"%\" must be percent-encoded or moved to the password setting")
	}
	parsed, err := pgxpool.ParseConfig(address)
	if err != nil {
		if file, ok := errors.AsType[*fs.PathError](err); ok {
			return nil, fmt.Errorf("read a file named in the PostgreSQL URL: %w", file)
		}
		message := err.Error()
		message = message[strings.LastIndexByte(message, '`')+1:] // drop the part that quotes the URL
		for _, name := range driverParams {
			if strings.Contains(message, name) {
				return nil, fmt.Errorf("unsupported value for %s in the PostgreSQL URL", name)
			}
		}
		return nil, errors.New("invalid PostgreSQL URL; use " + urlForm)
	}

	for name := range parsed.ConnConfig.RuntimeParams {
		switch {
		case slices.Contains(ignoredParams, name):
			delete(parsed.ConnConfig.RuntimeParams, name)
		case !slices.Contains(serverParams, strings.ToLower(name)):
			return nil, fmt.Errorf("unknown parameter %s in the PostgreSQL URL; remove it or, if it is a server setting, pass it URL-encoded as options=-c%%20%s%%3DVALUE", name, name)
		}
	}
	return parsed, nil
}

// splitURL returns the user and password in a URL and reports whether the URL looks valid. An "@"
// after the start of the host makes the URL invalid. Such an "@" usually indicates an unescaped
// password, part of which would be parsed as the host and end up in logs.
func splitURL(address string) (user, password string, ok bool) {
	scheme, rest, _ := strings.Cut(address, "://")
	if at := strings.IndexAny(rest, "@/"); at >= 0 && rest[at] == '@' {
		user, password, _ = strings.Cut(rest[:at], ":")
		rest = rest[at+1:]
	}
	validScheme := scheme == "postgres" || scheme == "postgresql"
	return user, password, validScheme && !strings.Contains(rest, "@")
}

package pgstore

import (
	"context"
	"errors"
	"io/fs"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"golang.org/x/time/rate"
)

// A renewer gives each new connection the current credentials and TLS files. It is safe for
// concurrent use.
//
// Only pgx knows which files a URL stands for, because it also consults the environment and the
// home directory. The renewer therefore parses the URL again instead of watching the files.
type renewer struct {
	config  Config
	address string // the URL at startup, which still decides the hosts and how TLS is used
	reports rate.Sometimes

	mu     sync.Mutex
	latest *pgconn.Config // the most recent usable result of parsing address
}

func newRenewer(c Config, first *pgx.ConnConfig) *renewer {
	return &renewer{
		config: c, address: first.ConnString(), latest: first.Config.Copy(),
		reports: rate.Sometimes{Interval: time.Minute},
	}
}

// beforeConnect implements the BeforeConnect hook of pgxpool.
func (r *renewer) beforeConnect(_ context.Context, conn *pgx.ConnConfig) error {
	address, password, err := r.config.readSecrets()
	if err != nil {
		return err
	}
	current := r.reload()
	conn.TLSConfig = current.TLSConfig
	conn.Fallbacks = current.Fallbacks

	if address != r.address {
		changed, err := parseURL(address)
		if err != nil {
			return err
		}
		current = &changed.ConnConfig.Config
	}
	conn.User = current.User
	conn.Password = current.Password
	r.config.overrideLogin(conn, password)
	return nil
}

// reload parses the URL again. The URL itself is valid, so an error means that a file is broken. In
// that case, reload reports the error and returns the previous result.
func (r *renewer) reload() *pgconn.Config {
	r.mu.Lock()
	defer r.mu.Unlock()
	parsed, err := parseURL(r.address)
	switch {
	case errors.As(err, new(*fs.PathError)): // names the file
	case err != nil:
		err = errors.New("the PostgreSQL URL's sslrootcert, sslcert, or sslkey file is invalid")
	case hasAuthorities(r.latest) && !hasAuthorities(&parsed.ConnConfig.Config):
		// pgx would verify less while this file is missing, as it may be during its renewal
		err = errors.New("PostgreSQL's default CA file, ~/.postgresql/root.crt, is missing")
	default:
		r.latest = &parsed.ConnConfig.Config
	}

	if err != nil && r.config.ReloadFailed != nil {
		r.reports.Do(func() { r.config.ReloadFailed(nil, err) })
	}
	return r.latest
}

func hasAuthorities(c *pgconn.Config) bool { return c.TLSConfig != nil && c.TLSConfig.RootCAs != nil }

package pgstore

import (
	"context"
	"crypto/tls"
	"errors"
	"io/fs"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"golang.org/x/time/rate"

	"idemproxy/internal/livefile"
)

// A renewer gives each new connection the current credentials and CA certificates. It is safe for
// concurrent use.
//
// Only pgx knows which files a URL stands for, because it also consults the environment and the
// home directory. The renewer therefore parses the URL again instead of watching the files. pgx
// itself reads the client certificate in each handshake, which fails while that file is broken.
type renewer struct {
	config  Config
	address string // the URL at startup, which still decides the hosts and how TLS is used

	reloadFailed livefile.Reporter // may be nil
	reports      rate.Sometimes

	mu    sync.Mutex
	trust *tls.Config     // has the most recent usable CA certificates; nil without a CA file
	login *pgx.ConnConfig // has the credentials of the most recent usable URL
}

func newRenewer(c Config, first *pgx.ConnConfig, reloadFailed livefile.Reporter) *renewer {
	return &renewer{
		config: c, address: first.ConnString(), trust: findTrust(first), login: first.Copy(),
		reloadFailed: reloadFailed, reports: rate.Sometimes{Interval: time.Minute},
	}
}

// beforeConnect implements the BeforeConnect hook of pgxpool.
func (r *renewer) beforeConnect(_ context.Context, conn *pgx.ConnConfig) error {
	address, password, err := r.config.readSecrets()
	if err != nil {
		return err
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	parsed, err := parseURL(r.address)
	r.updateTrust(parsed, err)
	if address != r.address {
		parsed, err = parseURL(address)
	}
	if err == nil {
		r.login = parsed.ConnConfig
	} else if address != r.login.ConnString() { // otherwise, only a file that it names is broken
		return err
	}

	conn.User = r.login.User
	conn.Password = r.login.Password
	r.config.overrideLogin(conn, password)
	r.applyTrust(conn)
	return nil
}

// updateTrust takes the result of parsing the original URL again. The URL itself is valid, so an
// error means that a file is broken. updateTrust then reports it and keeps the CA certificates.
func (r *renewer) updateTrust(parsed *pgxpool.Config, err error) {
	switch {
	case errors.As(err, new(*fs.PathError)): // names the file
	case err != nil:
		err = errors.New("the PostgreSQL URL's sslrootcert, sslcert, or sslkey file is invalid")
	case r.trust != nil && findTrust(parsed.ConnConfig) == nil:
		// pgx would verify less while this file is missing, as it may be during its renewal
		err = errors.New("PostgreSQL's default CA file, ~/.postgresql/root.crt, is missing")
	default:
		r.trust = findTrust(parsed.ConnConfig)
	}

	if err != nil && r.reloadFailed != nil {
		r.reports.Do(func() { r.reloadFailed(nil, err) })
	}
}

// applyTrust changes conn's own TLS configurations in place. They can't be replaced, because pgx
// finds the client certificate by their pointers.
func (r *renewer) applyTrust(conn *pgx.ConnConfig) {
	if r.trust == nil {
		return
	}
	for _, config := range tlsConfigs(conn) {
		config.RootCAs = r.trust.RootCAs
		// With sslmode=require or verify-ca, this function holds the CA certificates instead.
		if verify := r.trust.VerifyPeerCertificate; verify != nil {
			config.VerifyPeerCertificate = verify //nolint:gosec // pgx has no session cache, so it resumes none
		}
	}
}

// findTrust returns a TLS configuration with c's CA file, which all hosts share, or nil if c has no
// such file.
func findTrust(c *pgx.ConnConfig) *tls.Config {
	if all := tlsConfigs(c); len(all) > 0 && all[0].RootCAs != nil {
		return all[0]
	}
	return nil
}

// tlsConfigs returns the TLS configuration of each host that has one.
func tlsConfigs(c *pgx.ConnConfig) []*tls.Config {
	all := []*tls.Config{c.TLSConfig}
	for _, fallback := range c.Fallbacks {
		all = append(all, fallback.TLSConfig)
	}
	return slices.DeleteFunc(all, func(config *tls.Config) bool { return config == nil })
}

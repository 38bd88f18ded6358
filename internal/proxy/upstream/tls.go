package upstream

import (
	"cmp"
	"crypto/tls"
	"errors"
	"net"
	"reflect"

	"idemproxy/internal/config/setting"
	"idemproxy/internal/proxy/livefile"
)

// config reads the files. The host is that of the upstream's URL.
func (c TLS) config(host string, report livefile.Reporter) (*tls.Config, error) {
	config := &tls.Config{
		MinVersion:         tls.VersionTLS12,
		ServerName:         cmp.Or(c.ServerName, host),
		ClientSessionCache: tls.NewLRUClientSessionCache(0),
		InsecureSkipVerify: c.InsecureSkipVerify, //nolint:gosec // the operator's own wish, off by default
	}
	if c.CAFile != "" {
		var err error
		if config.RootCAs, err = setting.ReadCertPool(c.CAFile); err != nil {
			return nil, err
		}
	}
	if c.CertFile == "" {
		return config, nil
	}
	pair, err := livefile.KeyPair(report, c.CertFile, c.KeyFile)
	if err != nil {
		return nil, err
	}
	config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return pair.Get(), nil }
	return config, nil
}

// refusesCertificate reports whether the upstream has refused our certificate. In TLS 1.3 it
// says so after the request was written, but it reads no request before it accepts one.
func refusesCertificate(err error) bool {
	remote, ok := errors.AsType[*net.OpError](err)
	if !ok || remote.Op != "remote error" {
		return false
	}
	alert := reflect.ValueOf(remote.Err) // crypto/tls doesn't export the type
	if alert.Kind() != reflect.Uint8 {
		return false
	}
	switch tls.AlertError(alert.Uint()) { // RFC 8446, 6.2
	case 42, 43, 44, 45, 46, 48, 49, 116: // the certificates, unknown_ca, access_denied, certificate_required
		return true
	}
	return false
}

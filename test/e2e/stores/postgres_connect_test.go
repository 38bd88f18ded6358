package stores

import (
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

const storePassword = "password-of-the-store"

// A guardedPostgres is a server with TLS and several users. The user "holder" must present a
// certificate from ca, and "member" must send storePassword. The superuser needs neither.
type guardedPostgres struct {
	*testenv.PostgresServer
	ca *harness.CA
}

func startGuardedPostgres(t *testing.T) guardedPostgres {
	t.Helper()
	s := guardedPostgres{testenv.StartPostgres(t), harness.NewCA(t)}
	s.Exec("SET password_encryption = 'scram-sha-256'; CREATE ROLE holder LOGIN SUPERUSER;" +
		"CREATE ROLE member LOGIN SUPERUSER PASSWORD '" + storePassword + "'")
	s.Exec("ALTER SYSTEM SET ssl_ca_file = '" + filepath.Join(s.DataDir(), "clients.crt") + "'")
	writePostgresFile(t, s.PostgresServer, "clients.crt", readFile(t, s.ca.File))
	writePostgresFile(t, s.PostgresServer, "pg_hba.conf", `
		hostssl all holder all cert
		host    all holder all reject
		host    all member all scram-sha-256
		host    all all    all trust
		local   all all        trust
	`)
	renewPostgresCertificate(t, s.PostgresServer, s.ca)
	return s
}

func (s guardedPostgres) url(user, parameters string) string {
	return "postgres://" + user + "@" + s.Addr() + "/postgres?" + parameters
}

// disconnect ends the sessions of the users "holder" and "member".
func (s guardedPostgres) disconnect() {
	s.Exec("SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity WHERE usename IN ('holder', 'member')")
}

func readFile(t *testing.T, file string) string {
	t.Helper()
	content, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	return string(content)
}

// tempFile returns the path of a new file with the given content.
func tempFile(t *testing.T, content string) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "file")
	harness.WriteFile(t, file, content)
	return file
}

// homeWith returns the path of a new home directory with the given files.
func homeWith(t *testing.T, files map[string]string) string {
	t.Helper()
	home := t.TempDir()
	if err := os.Mkdir(filepath.Join(home, ".postgresql"), 0o700); err != nil {
		t.Fatal(err)
	}
	for name, content := range files {
		harness.WriteFile(t, filepath.Join(home, name), content)
	}
	return home
}

// encryptKey encrypts a PEM key in OpenSSL's traditional format, the only one that pgx decrypts.
func encryptKey(t *testing.T, key, password string) string {
	t.Helper()
	block, _ := pem.Decode([]byte(key))
	block, err := x509.EncryptPEMBlock(rand.Reader, block.Type, block.Bytes, []byte(password), x509.PEMCipherAES256)
	if err != nil {
		t.Fatal(err)
	}
	return string(pem.EncodeToMemory(block))
}

// A payer is a proxy with its upstream.
type payer struct {
	*harness.Proxy
	up *harness.Upstream
}

// startPayer starts a proxy whose store has the given type and settings. A variable in env can
// replace the proxy's empty home directory.
func startPayer(t *testing.T, kind, settings string, env ...string) payer {
	t.Helper()
	up := harness.NewUpstream(t, harness.Created)
	store := fmt.Sprintf("type: %s, key_prefix: %q, timeout: 5s, %[1]s: {%[3]s}", kind, harness.Unique("e2e")+":", settings)
	return payer{up: up, Proxy: harness.Start(t, harness.Config{
		Store: harness.Store{YAML: store}, UpstreamURL: up.URL, Routes: harness.PaymentsRoute,
		OutageTimeout: "1s", Env: append([]string{"HOME=" + t.TempDir()}, env...),
	})}
}

// wantPayment checks that a payment is executed once and then replayed.
func (s payer) wantPayment(t *testing.T) {
	t.Helper()
	req := harness.Request{Key: harness.NewKey(), Body: harness.NewKey()}
	first := s.SendUntilFinal(t, req).WantFresh(t, 201)
	s.SendUntilFinal(t, req).WantReplayOf(t, first)
	s.up.WantBodyExecutions(t, req.Body, 1)
}

// awaitRejection calls disconnect until the proxy can no longer connect to its store.
func (s payer) awaitRejection(t *testing.T, disconnect func()) {
	t.Helper()
	rejects := func() bool { return s.Send(t, harness.Request{Key: harness.NewKey()}).Status == 503 }
	harness.Eventually(t, "new connections to fail", func() bool {
		disconnect()
		first := rejects() // may have met a closed connection
		return first && rejects()
	})
}

func urlSetting(url string) string { return fmt.Sprintf("url: %q", url) }

// TestPostgresConnectionSettings has a case for each way of reaching PostgreSQL. Poolers are tested
// in test/integration.
func TestPostgresConnectionSettings(t *testing.T) {
	t.Parallel()
	s := startGuardedPostgres(t)
	cert, key := s.ca.Issue("client", "holder")
	pair := "sslcert=" + cert + "&sslkey=" + key
	files := pair + "&sslrootcert=" + s.ca.File
	verified := "sslmode=verify-full&sslrootcert=" + s.ca.File
	encryptedKey := tempFile(t, encryptKey(t, readFile(t, key), "phrase"))
	passfile := "*:*:*:member:" + storePassword
	anonymous := urlSetting("postgres://" + s.Addr() + "/postgres")
	withHosts := func(first string) string {
		return urlSetting("postgres://holder@" + first + "," + s.Addr() + "/postgres?sslmode=verify-full&" + files)
	}

	for name, c := range map[string]struct {
		settings string
		env      []string
	}{
		"sslcert, sslmode=allow":       {settings: urlSetting(s.url("holder", "sslmode=allow&"+pair))},
		"sslcert, default sslmode":     {settings: urlSetting(s.url("holder", pair))},
		"sslcert, sslmode=require":     {settings: urlSetting(s.url("holder", "sslmode=require&"+pair))},
		"sslcert, sslmode=verify-ca":   {settings: urlSetting(s.url("holder", "sslmode=verify-ca&"+files))},
		"sslcert, sslmode=verify-full": {settings: urlSetting(s.url("holder", "sslmode=verify-full&"+files))},
		"sslcert, sslcertmode=require": {settings: urlSetting(s.url("holder", "sslmode=require&sslcertmode=require&"+files))},
		"sslcert, sslpassword":         {settings: urlSetting(s.url("holder", verified+"&sslcert="+cert+"&sslpassword=phrase&sslkey="+encryptedKey))},
		"sslcert, second host":         {settings: withHosts(testenv.FreeAddr())},
		"sslcert, after a socket":      {settings: withHosts(strings.ReplaceAll(t.TempDir(), "/", "%2F") + ":5432")},
		"sslcert, url_file":            {settings: "url_file: " + tempFile(t, s.url("holder", files))},
		"PGSSLCERT": {
			settings: urlSetting(s.url("holder", "")),
			env:      []string{"PGSSLMODE=verify-full", "PGSSLCERT=" + cert, "PGSSLKEY=" + key, "PGSSLROOTCERT=" + s.ca.File},
		},
		"default certificate files": {
			settings: urlSetting(s.url("holder", "sslmode=verify-full")),
			env: []string{"HOME=" + homeWith(t, map[string]string{
				".postgresql/postgresql.crt": readFile(t, cert),
				".postgresql/postgresql.key": readFile(t, key),
				".postgresql/root.crt":       readFile(t, s.ca.File),
			})},
		},
		"service": {
			settings: urlSetting("postgres://holder@/postgres?service=shop"),
			env: []string{"HOME=" + homeWith(t, map[string]string{
				".pg_service.conf": fmt.Sprintf("[shop]\nhost=127.0.0.1\nport=%d\n%s", s.Port(), strings.ReplaceAll(files, "&", "\n")),
			})},
		},

		"password in the URL": {settings: urlSetting(s.url("member:"+storePassword, "sslmode=disable"))},
		"channel_binding":     {settings: urlSetting(s.url("member:"+storePassword, verified+"&channel_binding=require"))},
		"password":            {settings: anonymous + ", username: member, password: " + storePassword},
		"password_file":       {settings: anonymous + ", username: member, password_file: " + tempFile(t, storePassword+"\n")},
		"passfile":            {settings: urlSetting(s.url("member", "passfile="+tempFile(t, passfile)))},
		"PGPASSWORD":          {settings: urlSetting(s.url("member", "")), env: []string{"PGPASSWORD=" + storePassword}},
		"default password file": {
			settings: urlSetting(s.url("member", "")),
			env:      []string{"HOME=" + homeWith(t, map[string]string{".pgpass": passfile})},
		},
		"Unix socket": {settings: urlSetting(s.SocketURL())},
	} {
		t.Run(name, func(t *testing.T) {
			startPayer(t, "postgres", c.settings, c.env...).wantPayment(t)
		})
	}
}

// The user has only the permissions that docs/operations/stores.md lists.
func TestPostgresWithoutAutoMigrate(t *testing.T) {
	t.Parallel()
	server := testenv.StartPostgres(t)
	exit, schema, stderr := harness.Run(t, "schema", "postgres")
	if exit != 0 {
		t.Fatalf("schema exited with %d: %s", exit, stderr)
	}
	server.Exec(schema)
	server.Exec("CREATE ROLE clerk LOGIN; GRANT USAGE ON SCHEMA idemproxy TO clerk;" +
		"GRANT SELECT, INSERT, UPDATE, DELETE ON idemproxy.idempotency_keys TO clerk")

	url := strings.Replace(server.URL(), "postgres@", "clerk@", 1)
	startPayer(t, "postgres", urlSetting(url)+", auto_migrate: false").wantPayment(t)
}

func TestPostgresClientCertificateIsRenewed(t *testing.T) {
	t.Parallel()
	s := startGuardedPostgres(t)
	cert, key := s.ca.Issue("client", "holder")
	p := startPayer(t, "postgres", urlSetting(s.url("holder", "sslmode=require&sslcert="+cert+"&sslkey="+key)))
	p.wantPayment(t)
	const serials = "SELECT coalesce(string_agg(DISTINCT client_serial::text, ','), '') FROM pg_stat_ssl"
	before := s.Text(serials)

	harness.WriteFile(t, cert, "broken")
	p.awaitRejection(t, s.disconnect)
	p.AwaitLog(t, "file reload failed", "sslcert")

	s.ca.Issue("client", "holder")
	p.wantPayment(t)
	if after := s.Text(serials); after == "" || strings.Contains(after, before) {
		t.Errorf("the server sees the certificates %q, want only a successor of %q", after, before)
	}
}

// A changed url_file supplies new credentials. The certificates stay in use.
func TestPostgresURLFileChanges(t *testing.T) {
	t.Parallel()
	s := startGuardedPostgres(t)
	cert, key := s.ca.Issue("client", "holder")
	caFile := tempFile(t, readFile(t, s.ca.File))
	parameters := "sslmode=verify-full&sslcert=" + cert + "&sslkey=" + key + "&sslrootcert=" + caFile
	urlFile := tempFile(t, s.url("member:"+storePassword, parameters))
	p := startPayer(t, "postgres", "url_file: "+urlFile)
	p.wantPayment(t)

	s.Exec("ALTER ROLE member PASSWORD 'rotated-password'")
	p.awaitRejection(t, s.disconnect)
	harness.WriteFile(t, urlFile, s.url("member:rotated-password", parameters))
	p.wantPayment(t)

	harness.WriteFile(t, caFile, "broken")
	s.disconnect()
	p.wantPayment(t)
	harness.WriteFile(t, caFile, readFile(t, s.ca.File))

	s.Exec("ALTER ROLE member NOLOGIN")
	harness.WriteFile(t, urlFile, s.url("holder", parameters))
	s.disconnect()
	p.wantPayment(t)
}

func TestPostgresHalfWrittenCAFile(t *testing.T) {
	t.Parallel()
	s := startGuardedPostgres(t)
	other := readFile(t, harness.NewCA(t).File)
	bundle := other + readFile(t, s.ca.File)
	caFile := tempFile(t, bundle)
	p := startPayer(t, "postgres", urlSetting(s.url("member:"+storePassword, "sslmode=verify-full&sslrootcert="+caFile)))

	harness.WriteFile(t, caFile, bundle[:len(other)/2])
	s.disconnect()
	p.wantPayment(t)

	// pgx takes a bundle for complete if it has one whole certificate.
	harness.WriteFile(t, caFile, bundle[:len(other)*3/2])
	p.awaitRejection(t, s.disconnect)

	harness.WriteFile(t, caFile, bundle)
	p.wantPayment(t)
}

// With sslmode=require, pgx verifies the server only if the default CA file exists. The first host
// is a Unix socket, which has no TLS configuration.
func TestPostgresStillVerifiesWithoutDefaultCAFile(t *testing.T) {
	t.Parallel()
	s := startGuardedPostgres(t)
	home := homeWith(t, map[string]string{".postgresql/root.crt": readFile(t, s.ca.File)})
	hosts := strings.ReplaceAll(t.TempDir(), "/", "%2F") + ":5432," + s.Addr()
	p := startPayer(t, "postgres", urlSetting("postgres://member:"+storePassword+"@"+hosts+"/postgres?sslmode=require"), "HOME="+home)

	if err := os.Remove(filepath.Join(home, ".postgresql", "root.crt")); err != nil {
		t.Fatal(err)
	}
	s.disconnect()
	p.wantPayment(t)

	renewPostgresCertificate(t, s.PostgresServer, harness.NewCA(t))
	p.awaitRejection(t, s.disconnect)
	p.AwaitLog(t, "unknown authority")
}

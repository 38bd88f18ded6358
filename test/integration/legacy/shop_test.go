//go:build linux

package legacy

import (
	"crypto/tls"
	"fmt"
	"io"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"idemproxy/test/support/testenv"
)

const (
	shopApacheConf = apache + `LoadModule dir_module {root}/usr/lib/apache2/modules/mod_dir.so
LoadModule setenvif_module {root}/usr/lib/apache2/modules/mod_setenvif.so
DirectoryIndex index.php
<Directory {dir}>
  AllowOverride All
</Directory>
`
	shopNginxConf = `daemon off; master_process off; pid {dir}/nginx.pid;
events {}
http {
  access_log off;
  client_body_temp_path {dir}/1; proxy_temp_path {dir}/2; fastcgi_temp_path {dir}/3; uwsgi_temp_path {dir}/4; scgi_temp_path {dir}/5;
  include {dir}/shop.conf;
}
`
	// paymentPHP defines the shop's pay function, which blocks for as long as the file "bank"
	// exists.
	paymentPHP = `<?php
function pay($customer)
{
    file_put_contents('{dir}/executed', "$customer\n", FILE_APPEND);
    file_put_contents('{dir}/paying', getmypid());
    for (; file_exists('{dir}/bank'); clearstatcache()) {
        usleep(10000);
    }
}
function payments() {}
`
)

// A shop runs the example in deploy/docker/legacy (nginx, idemproxy, and Apache) without Docker.
type shop struct {
	*upstream
	url   string
	addr  string // the proxy's listen address
	proxy *testenv.Process
}

func startShop(t *testing.T) *shop {
	t.Helper()
	testenv.RequireProgram(t, "nginx")
	front, proxy := testenv.FreeAddr(), testenv.FreeAddr()
	readExample := func(name string, replace ...string) string {
		b, err := os.ReadFile("../../../deploy/docker/legacy/" + name)
		if err != nil {
			t.Fatal(err)
		}
		return strings.NewReplacer(replace...).Replace(string(b))
	}
	application := servers[0]
	application.path = "/ready.php"
	application.files = map[string]string{
		"apache.conf": shopApacheConf,
		"ready.php":   "<?php http_response_code(201);",
		"index.php":   readExample("shop/index.php"),
		"payment.php": paymentPHP,
		".htaccess":   readExample("shop/.htaccess") + "php_value session.save_path {dir}\n",
		// the fingerprint window must outlast the test
		"idemproxy.yaml": readExample("config/idemproxy.yaml", "fingerprint: 15s", "fingerprint: 1h", "redis://idemproxy-redis:6379/0", testenv.StartRedis(t).URL()),
		"nginx.conf":     shopNginxConf,
		"shop.conf":      readExample("nginx.conf", "listen 443", "listen "+front, "proxies:8080", proxy, "/tmp/", "{dir}/"),
	}
	s := &shop{upstream: application.run(t), url: "https://" + front + "/", addr: proxy}
	http.DefaultClient.CloseIdleConnections() // idle connections would delay Apache's shutdown
	s.startProxy()

	certificate := exec.Command("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=localhost", "-out", s.dir+"/certificate", "-keyout", s.dir+"/key")
	if out, err := certificate.CombinedOutput(); err != nil {
		t.Fatalf("generate certificate: %v\n%s", err, out)
	}
	nginx := spawn(t, "nginx -e stderr -c "+s.dir+"/nginx.conf")
	t.Cleanup(func() { nginx.Stop(syscall.SIGTERM, stopGrace) })
	testenv.Eventually(t, "nginx to be ready", func() bool { return isListening(front) })
	return s
}

func isListening(addr string) bool { return testenv.Dial(addr) == nil }

func (s *shop) startProxy() {
	s.t.Helper()
	cmd := testenv.Command(testenv.RequireBinary(s.t), "serve", "-c", s.dir+"/idemproxy.yaml")
	cmd.Env = append(cmd.Env, "IDEMPROXY_SERVER_LISTEN="+s.addr, "IDEMPROXY_ADMIN_LISTEN=", "IDEMPROXY_UPSTREAM_URL=http://"+s.upstream.addr,
		"IDEMPROXY_STORE_TIMEOUT=5s")
	s.proxy = testenv.StartProcess(s.t, cmd, testenv.Listens(s.addr))
	s.t.Cleanup(func() { s.stopProxy(s.finishPayment) })
}

// stopProxy sends SIGTERM, as "docker stop" does. It calls the whileDraining callback while the
// proxy waits for in-flight requests.
func (s *shop) stopProxy(whileDraining func()) {
	s.t.Helper()
	_ = s.proxy.Cmd.Process.Signal(syscall.SIGTERM)
	testenv.Eventually(s.t, "the proxy to close its listener", func() bool { return !isListening(s.addr) })
	whileDraining()
	<-s.proxy.Exited
	if code := s.proxy.Cmd.ProcessState.ExitCode(); code != 0 {
		s.t.Errorf("the proxy exited with code %d, want 0\n%s", code, s.proxy.Log)
	}
}

func (s *shop) finishPayment() { _ = os.Remove(s.dir + "/bank") }

// A customer simulates one browser.
type customer struct {
	*http.Client
	*shop
	clicks int
}

func (s *shop) newCustomer() *customer {
	jar, _ := cookiejar.New(nil)
	transport := &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}
	s.t.Cleanup(transport.CloseIdleConnections)
	return &customer{Client: &http.Client{Jar: jar, Transport: transport, Timeout: testenv.Timeout}, shop: s}
}

// newCustomerWithSession returns a customer that already has a PHP session.
func (s *shop) newCustomerWithSession() *customer {
	c := s.newCustomer()
	<-c.request("GET", "", "")
	return c
}

// buy submits the checkout form as an image button would, with different click coordinates each
// time.
func (c *customer) buy() (page chan string) {
	return c.request("POST", "index.php?route=checkout/confirm", fmt.Sprintf("x=%d&y=12", c.clicks))
}

// request sends a request in the background and returns a channel that receives the status and
// body. Each request has a different value for the _ga analytics cookie.
func (c *customer) request(method, target, form string) (page chan string) {
	c.clicks++
	req, err := http.NewRequestWithContext(c.t.Context(), method, c.url+target, strings.NewReader(form))
	if err != nil {
		c.t.Fatal(err)
	}
	req.Header.Set("Accept", "text/html,application/xhtml+xml,*/*;q=0.8")
	req.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	req.AddCookie(&http.Cookie{Name: "_ga", Value: strconv.Itoa(c.clicks)})
	page = make(chan string, 1)
	go func() {
		defer close(page)
		res, err := c.Do(req)
		if err != nil {
			c.t.Error(err)
			return
		}
		defer res.Body.Close()
		b, err := io.ReadAll(res.Body)
		if err != nil || !strings.HasPrefix(res.Header.Get("Content-Type"), "text/html") {
			c.t.Errorf("got error %v and header %v, want an HTML page\n%s", err, res.Header, b)
		}
		page <- res.Status + string(b)
	}()
	return page
}

func (c *customer) session() string {
	shop, _ := url.Parse(c.url)
	for _, cookie := range c.Jar.Cookies(shop) {
		if cookie.Name == "PHPSESSID" {
			return cookie.Value
		}
	}
	return ""
}

// wantPaidOnce checks that the customer was charged once and that page is the confirmation page.
func (c *customer) wantPaidOnce(page string) {
	c.t.Helper()
	if n := c.executions()[c.session()]; n != 1 || !strings.HasPrefix(page, "200 OK<h1>Thank you") {
		c.t.Errorf("got %d payments, want 1 and the confirmation page; the page:\n%s", n, page)
	}
}

// buyWhile makes a purchase. While the payment is in progress, it calls the provided function with
// the PID of the PHP process.
func (c *customer) buyWhile(do func(php int)) (page string) {
	c.t.Helper()
	_ = os.Remove(c.dir + "/paying")
	if err := os.WriteFile(c.dir+"/bank", nil, 0o600); err != nil {
		c.t.Fatal(err)
	}
	first := c.buy()
	var php int
	testenv.Eventually(c.t, "the payment to start", func() bool {
		pid, _ := os.ReadFile(c.dir + "/paying")
		php, _ = strconv.Atoi(string(pid))
		return php != 0
	})
	do(php)
	c.finishPayment()
	return <-first
}

// TestShop verifies that a PHP shop without idempotency keys charges each customer once, despite
// repeated clicks, a proxy restart, and a PHP crash.
func TestShop(t *testing.T) {
	t.Parallel()
	s := startShop(t)

	ann, bob := s.newCustomerWithSession(), s.newCustomerWithSession()
	var second, third chan string
	page := ann.buyWhile(func(int) { second, third = ann.buy(), ann.buy() })
	if <-second != page || <-third != page {
		t.Error("three clicks got different pages, want the same page")
	}
	ann.wantPaidOnce(page)
	bob.wantPaidOnce(<-bob.buy())

	<-ann.request("POST", "index.php?route=cart/add", "")
	if cart := <-ann.request("POST", "index.php?route=cart/add", ""); !strings.Contains(cart, "In your cart: 2") {
		t.Errorf(`after adding to the cart twice: got %s, want 2 items`, cart)
	}

	// New customers have no session yet, so their first requests are identical. Both must be
	// executed.
	first, other := s.newCustomer(), s.newCustomer()
	first.wantPaidOnce(<-first.buy())
	other.wantPaidOnce(<-other.buy())

	carl := s.newCustomerWithSession()
	last := carl.buyWhile(func(int) { s.stopProxy(s.finishPayment) })
	s.startProxy()
	if <-carl.buy() != last || <-ann.buy() != page {
		t.Error("got a different page after the proxy restarted, want a replay")
	}
	carl.wantPaidOnce(last)
	ann.wantPaidOnce(page)

	dora := s.newCustomerWithSession()
	page = dora.buyWhile(func(php int) { _ = syscall.Kill(php, syscall.SIGKILL) })
	if again := <-dora.buy(); !strings.HasPrefix(page, "502") || !strings.HasPrefix(again, "409") || s.executions()[dora.session()] != 1 {
		t.Errorf("after killing PHP, want 502, then 409, and one execution; got\n%s\nand then\n%s", page, again)
	}
}

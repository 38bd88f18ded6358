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

	"idemproxy/test/testenv"
)

const (
	apacheOfShop = apache + `LoadModule dir_module {root}/usr/lib/apache2/modules/mod_dir.so
LoadModule setenvif_module {root}/usr/lib/apache2/modules/mod_setenvif.so
DirectoryIndex index.php
<Directory {dir}>
  AllowOverride All
</Directory>
`
	nginxOfShop = `daemon off; master_process off; pid {dir}/nginx.pid;
events {}
http {
  access_log off;
  client_body_temp_path {dir}/1; proxy_temp_path {dir}/2; fastcgi_temp_path {dir}/3; uwsgi_temp_path {dir}/4; scgi_temp_path {dir}/5;
  include {dir}/shop.conf;
}
`
	// A payment lasts while the file "bank" is there.
	payment = `<?php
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

// A shop is deploy/docker/legacy without Docker: nginx, the program, Apache.
type shop struct {
	*service
	url   string
	addr  string // of the program
	proxy *child
}

func openShop(t *testing.T) *shop {
	t.Helper()
	testenv.RequireProgram(t, "nginx")
	front, proxy := testenv.FreeAddr(), testenv.FreeAddr()
	copied := func(name string, replace ...string) string {
		b, err := os.ReadFile("../../deploy/docker/legacy/" + name)
		if err != nil {
			t.Fatal(err)
		}
		return strings.NewReplacer(replace...).Replace(string(b))
	}
	application := servers[0]
	application.path = "/ready.php"
	application.files = map[string]string{
		"apache.conf":    apacheOfShop,
		"ready.php":      "<?php http_response_code(201);",
		"index.php":      copied("shop/index.php"),
		"payment.php":    payment,
		".htaccess":      copied("shop/.htaccess") + "php_value session.save_path {dir}\n",
		"idemproxy.yaml": copied("idemproxy.yaml", "fingerprint: 15s", "fingerprint: 1h"), // longer than this test
		"nginx.conf":     nginxOfShop,
		"shop.conf":      copied("nginx.conf", "listen 443", "listen "+front, "idemproxy:8080", proxy, "/tmp/", "{dir}/"),
	}
	s := &shop{service: application.run(t), url: "https://" + front + "/", addr: proxy}
	http.DefaultClient.CloseIdleConnections() // Apache would wait for them at its end
	s.startProxy()
	t.Cleanup(func() { s.stopProxy(s.endPayment) })

	certificate := exec.Command("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=localhost", "-out", s.dir+"/certificate", "-keyout", s.dir+"/key")
	if out, err := certificate.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	c := start(t, "nginx -e stderr -c "+s.dir+"/nginx.conf", "PATH="+os.Getenv("PATH")+":/usr/sbin")
	t.Cleanup(func() { c.stop(syscall.SIGTERM) })
	eventually(t, "ready: nginx", func() bool { return listens(front) })
	return s
}

func listens(addr string) bool { return testenv.Dial(addr) == nil }

func (s *shop) startProxy() {
	s.t.Helper()
	s.proxy = start(s.t, program+" serve -c "+s.dir+"/idemproxy.yaml", "GORACE=atexit_sleep_ms=0", "IDEMPROXY_SERVER_LISTEN="+s.addr,
		"IDEMPROXY_ADMIN_LISTEN=", "IDEMPROXY_UPSTREAM_URL=http://"+s.service.addr, "IDEMPROXY_STORE_FILE_PATH="+s.dir+"/keys.db", "IDEMPROXY_STORE_TIMEOUT=5s")
	eventually(s.t, "ready: the proxy", func() bool { return listens(s.addr) })
}

// stopProxy stops it as docker stop does. While it waits for requests, meanwhile is called.
func (s *shop) stopProxy(meanwhile func()) {
	s.t.Helper()
	_ = s.proxy.Process.Signal(syscall.SIGTERM)
	eventually(s.t, "closed", func() bool { return !listens(s.addr) })
	meanwhile()
	<-s.proxy.ended
	if code := s.proxy.ProcessState.ExitCode(); code != 0 {
		s.t.Errorf("the proxy ended with %d\n%s", code, &s.proxy.log)
	}
}

func (s *shop) endPayment() { _ = os.Remove(s.dir + "/bank") }

// A customer is one browser.
type customer struct {
	*http.Client
	*shop
	clicks int
}

func (s *shop) customer() *customer {
	jar, _ := cookiejar.New(nil)
	transport := &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}
	s.t.Cleanup(transport.CloseIdleConnections)
	return &customer{Client: &http.Client{Jar: jar, Transport: transport, Timeout: patience}, shop: s}
}

// visitor returns a customer who has a session.
func (s *shop) visitor() *customer {
	c := s.customer()
	<-c.request("GET", "", "")
	return c
}

// buy clicks on a picture: each time the pointer is elsewhere.
func (c *customer) buy() (page chan string) {
	return c.request("POST", "index.php?route=checkout/confirm", fmt.Sprintf("x=%d&y=12", c.clicks))
}

// request returns the status and the page when they are there. Each time the cookie of analytics is another.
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
			c.t.Errorf("%v, %v\n%s", err, res.Header, b)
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

// paidOnce checks what the shop did, and what the customer saw.
func (c *customer) paidOnce(page string) {
	c.t.Helper()
	if n := c.executions()[c.session()]; n != 1 || !strings.HasPrefix(page, "200 OK<h1>Thank you") {
		c.t.Errorf("paid %d times, and got\n%s", n, page)
	}
}

// buyWhile does something while the customer pays.
func (c *customer) buyWhile(do func(php int)) (page string) {
	c.t.Helper()
	_ = os.Remove(c.dir + "/paying")
	if err := os.WriteFile(c.dir+"/bank", nil, 0o600); err != nil {
		c.t.Fatal(err)
	}
	first := c.buy()
	var php int
	eventually(c.t, "paying", func() bool {
		pid, _ := os.ReadFile(c.dir + "/paying")
		php, _ = strconv.Atoi(string(pid))
		return php != 0
	})
	do(php)
	c.endPayment()
	return <-first
}

func TestShop(t *testing.T) {
	t.Parallel()
	s := openShop(t)

	ann, bob := s.visitor(), s.visitor()
	var second, third chan string
	page := ann.buyWhile(func(int) { second, third = ann.buy(), ann.buy() })
	if <-second != page || <-third != page {
		t.Error("three clicks got several pages")
	}
	ann.paidOnce(page)
	bob.paidOnce(<-bob.buy())

	<-ann.request("POST", "index.php?route=cart/add", "")
	if cart := <-ann.request("POST", "index.php?route=cart/add", ""); !strings.Contains(cart, "In your cart: 2") {
		t.Errorf(`"one more", twice: %s`, cart)
	}

	// Their first requests are alike.
	first, other := s.customer(), s.customer()
	first.paidOnce(<-first.buy())
	other.paidOnce(<-other.buy())

	carl := s.visitor()
	last := carl.buyWhile(func(int) { s.stopProxy(s.endPayment) })
	s.startProxy()
	if <-carl.buy() != last || <-ann.buy() != page {
		t.Error("a restart forgot a payment")
	}
	carl.paidOnce(last)
	ann.paidOnce(page)

	dora := s.visitor()
	page = dora.buyWhile(func(php int) { _ = syscall.Kill(php, syscall.SIGKILL) })
	if again := <-dora.buy(); !strings.HasPrefix(page, "502") || !strings.HasPrefix(again, "409") || s.executions()[dora.session()] != 1 {
		t.Errorf("PHP died:\n%s\nThe next click:\n%s", page, again)
	}
}

package lifecycle

import (
	"crypto/rand"
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
)

// The tests in this file run the route that a new user pastes first, which has no identity.

// firstRoutes returns the first route of each page and starter file, as a routes section.
func firstRoutes(t *testing.T) map[string]string {
	t.Helper()
	routes := map[string]string{}
	for _, page := range []string{
		"README.md", "docs/getting-started.md",
		"docs/guides/compose.md", "docs/guides/identity.md", "docs/guides/kubernetes.md",
	} {
		routes[page] = routesIn(t, readStarter(t, page))
	}

	// The guide to systemd names a line to uncomment, which the other starters have too.
	line := regexp.MustCompile("uncomment `(.+?)`").FindStringSubmatch(readStarter(t, "docs/guides/systemd.md"))
	if line == nil {
		t.Fatal("the guide to systemd names no line to uncomment")
	}
	commented := regexp.MustCompile(`# +(` + regexp.QuoteMeta(line[1]) + `)`)
	for _, file := range []string{
		"deploy/systemd/idemproxy.yaml", "configs/idemproxy.yaml", "deploy/docker/config/idemproxy.yaml",
		"deploy/helm/idemproxy/README.md", "deploy/helm/examples/shop/values.yaml",
	} {
		routes[file] = routesIn(t, commented.ReplaceAllString(readStarter(t, file), "$1"))
	}
	return routes
}

// routesIn returns the first routes section in text, without the indentation that it has in Helm
// values.
func routesIn(t *testing.T, text string) string {
	t.Helper()
	m := regexp.MustCompile(`(?m)^( *)routes:\n((?:(?: .*)?\n)+)`).FindStringSubmatch(text)
	if m == nil {
		t.Fatalf("found no routes in:\n%s", text)
	}
	return strings.ReplaceAll("\nroutes:\n"+m[2], "\n"+m[1], "\n")
}

func TestFirstRouteOrdersOnceWithEveryLogin(t *testing.T) {
	t.Parallel()
	_, jwtFor := startIssuer(t)
	signature := func() string {
		return "Authorization: AWS4-HMAC-SHA256 Credential=ann/20260101/eu/s3/aws4_request, SignedHeaders=host, Signature=" + rand.Text()
	}
	session := func() string { return "Cookie: sessionid=" + rand.Text() }
	apiKey := newToken()
	otherKey := "X-Api-Key: " + rand.Text()
	cookie := session()
	logins := map[string]struct {
		first, retry []string
		replayed     bool // otherwise, the retry gets replay_scope
	}{
		"API key":          {[]string{apiKey}, []string{apiKey}, true},
		"refreshed JWT":    {[]string{jwtFor("ann")}, []string{jwtFor("ann")}, false},
		"rotated token":    {[]string{newToken()}, []string{newToken()}, false},
		"signature":        {[]string{signature()}, []string{signature()}, false},
		"X-Api-Key":        {[]string{otherKey}, []string{otherKey}, true},
		"session":          {[]string{cookie}, []string{cookie}, true},
		"renewed session":  {[]string{session()}, []string{session()}, true},
		"guest":            {nil, nil, true},
		"cookie and a JWT": {[]string{session(), jwtFor("ann")}, []string{session(), jwtFor("ann")}, false},
	}

	for page, routes := range firstRoutes(t) {
		t.Run(page, func(t *testing.T) {
			t.Parallel()
			up := harness.NewUpstream(t, harness.Created)
			p := startRecipe(t, routes, up)
			for name, login := range logins {
				t.Run(name, func(t *testing.T) {
					r := harness.Request{Key: harness.NewKey(), Body: harness.Unique("order")}
					first := p.Send(t, viaGateway(r, login.first...)).WantFresh(t, 201)
					retry := p.Send(t, viaGateway(r, login.retry...))
					up.WantBodyExecutions(t, r.Body, 1)
					if login.replayed {
						retry.WantReplayOf(t, first)
					} else {
						retry.WantRejected(t, 409, "replay_scope")
					}
				})
			}

			validate := harness.Command("validate", "--strict", p.ConfigFile)
			validate.Env = append(validate.Env, "IDEMPROXY_UPSTREAM_URL="+up.URL)
			if out, err := validate.CombinedOutput(); err != nil {
				t.Errorf("validate --strict: %v\n%s", err, out)
			}
		})
	}
}

// A load balancer's sticky cookie changes with each response, so also between the hops of a
// redirect. The identity guide warns that such a payment never runs if Cookie is listed.
func TestFirstRouteFollowsRedirectWithStickyCookie(t *testing.T) {
	t.Parallel()
	routes := firstRoutes(t)
	routes["with Cookie"] = strings.Replace(routes["README.md"], "[Authorization]", "[Authorization, Cookie]", 1)
	for page, routes := range routes {
		t.Run(page, func(t *testing.T) {
			t.Parallel()
			up := harness.NewUpstream(t, func(w http.ResponseWriter, r *harness.UpstreamRequest) {
				if r.Target == "/pay/" {
					harness.Created(w, r)
					return
				}
				w.Header().Set("Location", "/pay/")
				w.WriteHeader(http.StatusTemporaryRedirect)
			})
			p := startRecipe(t, routes, up)
			key := harness.NewKey()
			send := func(target string) *harness.Response {
				cookie := "Cookie: sessionid=session-of-ann; AWSALB=" + rand.Text()
				return p.Send(t, harness.Request{Target: target, Key: key, Header: []string{cookie}})
			}

			paid := send(send("/pay").WantFresh(t, 307).Get("Location"))
			if page == "with Cookie" {
				paid.WantRejected(t, 409, "replay_scope")
				up.WantExecutions(t, 1) // only the redirect
				return
			}
			paid.WantFresh(t, 201)
			send(send("/pay").Get("Location")).WantReplayOf(t, paid)
			up.WantExecutions(t, 2) // the redirect and the payment
		})
	}
}

// Two clients both send order-1. The second one's order never runs, so the documentation of each
// error that it can get must lead to the remedy.
func TestSharedKeyLeadsToIdentityGuide(t *testing.T) {
	t.Parallel()
	rows := strings.Split(readStarter(t, "docs/reference/errors.md"), "\n")
	routes := firstRoutes(t)["README.md"]
	unrecognized := [2]string{"X-Merchant-Id: ann", "X-Merchant-Id: bob"}
	tooLarge := harness.Text(201, strings.Repeat("x", 2*harness.MiB))
	gate := harness.NewGate(t)
	for name, test := range map[string]struct {
		logins    [2]string
		otherBody string
		upstream  harness.Handler
		status    int
		code      string
	}{
		"another order":   {[2]string{newToken(), newToken()}, "coffee", harness.Created, 422, "key_reuse"},
		"another token":   {[2]string{newToken(), newToken()}, "tea", harness.Created, 409, "replay_scope"},
		"another API key": {[2]string{"X-Api-Key: key-of-ann", "X-Api-Key: key-of-bob"}, "tea", harness.Created, 409, "replay_scope"},
		"another session": {[2]string{"Cookie: sid=session-of-ann", "Cookie: sid=session-of-bob"}, "tea", harness.Created, 409, "replay_scope"},
		"running":         {unrecognized, "tea", harness.Gated(gate, harness.Created), 409, "in_progress"},
		"lost response":   {unrecognized, "tea", harness.DropConnection(), 409, "outcome_unknown"},
		"large response":  {unrecognized, "tea", tooLarge, 409, "response_not_stored"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			up := harness.NewUpstream(t, test.upstream)
			// Without this setting, a duplicate that is delayed by 5 seconds would wait instead.
			p := startRecipe(t, routes, up, "IDEMPROXY_DEFAULTS_IN_FLIGHT=reject")
			ann := harness.Request{Key: "order-1", Body: "tea", Header: []string{test.logins[0]}}
			if test.code == "in_progress" {
				running := p.SendAsync(ann)
				gate.AwaitArrival(t)
				defer running.Wait(t)
				defer gate.Open()
			} else {
				p.Send(t, ann)
				p.AwaitInFlight(t, 0)
			}

			bob := harness.Request{Key: "order-1", Body: test.otherBody, Header: []string{test.logins[1]}}
			p.Send(t, bob).WantRejected(t, test.status, test.code)
			up.WantExecutions(t, 1)

			start := fmt.Sprintf("| %d | %#q |", test.status, test.code)
			leadsToGuide := func(row string) bool {
				return strings.HasPrefix(row, start) && strings.Contains(row, "](../guides/identity.md)")
			}
			if !slices.ContainsFunc(rows, leadsToGuide) {
				t.Errorf("the row for %s in docs/reference/errors.md doesn't link to the identity guide", test.code)
			}
		})
	}
}

// The README's lines for API keys give each client its own order-1.
func TestReadmeIdentitySeparatesClients(t *testing.T) {
	t.Parallel()
	routes := firstRoutes(t)["README.md"]
	for _, m := range regexp.MustCompile("`(identity\\w*: .+?)`").FindAllStringSubmatch(readStarter(t, "README.md"), -1) {
		routes += "    " + m[1] + "\n"
	}
	up := harness.NewUpstream(t, harness.Created)
	p := startRecipe(t, routes, up)
	for range 2 {
		p.SendAndReplay(t, harness.Request{Key: "order-1", Header: []string{newToken()}}, 201)
	}
	up.WantExecutions(t, 2)
}

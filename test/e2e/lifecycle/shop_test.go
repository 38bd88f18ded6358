package lifecycle

import (
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"

	"idemproxy/test/e2e/harness"
)

// In the recipes that derive their keys, a customer can pay with another card after a decline, and
// pays once.
func TestRecipesAcceptAnotherCardAfterDecline(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		document, heading, target, body string
		decline                         int
	}{
		{"guides/legacy.md", "Use an order number as the key", "/api/pay", `{"order_no":"A-1","card":%q}`, 402},
		{"reference/rules.md", "Guarding one GraphQL mutation", "/graphql", `{"operationName":"placeOrder","variables":{"orderId":"A-1","card":%q}}`, 200},
		{"guides/forms.md", "Protect a form", "/checkout", `{"card":%q}`, 200},
		{"guides/clients.md", "Clients without a stable key", "/payments", `{"card":%q}`, 402},
	} {
		t.Run(test.heading, func(t *testing.T) {
			t.Parallel()
			up := harness.NewUpstream(t, harness.Text(test.decline, `{"errors":[{"extensions":{"code":"PAYMENT_DECLINED"}}]}`))
			p := startRecipe(t, strings.ReplaceAll(recipe(t, "docs/"+test.document, test.heading), "idemproxy.db", t.TempDir()+"/db"), up)
			header := []string{"Content-Type: application/json", "Cookie: PHPSESSID=ann", newToken()}
			pay := func(card string) *harness.Response {
				return p.Send(t, harness.Request{Target: test.target, Header: header, Body: fmt.Sprintf(test.body, card)})
			}
			pay("empty").WantFresh(t, test.decline)
			up.SetHandler(harness.Created)
			paid := pay("good").WantFresh(t, 201)
			pay("good").WantEqual(t, paid, harness.ReplayHeader)
			up.WantExecutions(t, 2)
		})
	}
}

// A racyShop checks whether a cart has an order, waits at its gate, and then creates the order.
type racyShop struct {
	gate   *harness.Gate
	mu     sync.Mutex
	orders int
}

func (s *racyShop) add(n int) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.orders += n
	return s.orders
}

func (s *racyShop) serve(w http.ResponseWriter, r *harness.UpstreamRequest) {
	if s.add(0) == 0 {
		s.gate.Wait()
		s.add(1)
	}
	if r.Method == http.MethodGet {
		w.Header().Set("Location", "/thanks")
		w.WriteHeader(http.StatusFound)
		return
	}
	harness.Text(200, "accepted")(w, r)
}

func cartRequests(cart int) (back, notify harness.Request) {
	return harness.Request{Method: "GET", Target: fmt.Sprint("/payment/return?lang=de&cart=", cart), Header: []string{"Cookie: PHPSESSID=ann"}},
		harness.Request{Target: fmt.Sprint("/payment/notify?cart=", cart), Body: "state=paid", Header: []string{newToken()}}
}

func turnsRecipe(t *testing.T) string {
	t.Helper()
	return recipe(t, "docs/guides/legacy.md", "Let requests for one order take turns")
}

func TestTakeTurnsRecipe(t *testing.T) {
	t.Parallel()
	const carts = 40
	for mode, ordersPerCart := range map[string]int{"enforce": 1, "off": 4} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			up := harness.NewUpstream(t, harness.Created)
			p := startRecipe(t, turnsRecipe(t), up, "IDEMPROXY_DEFAULTS_MODE="+mode)
			for cart := range carts {
				shop := &racyShop{gate: harness.NewGate(t)}
				up.SetHandler(shop.serve)
				back, notify := cartRequests(cart)
				racing := []harness.Pending{p.SendAsync(back), p.SendAsync(notify), p.SendAsync(back), p.SendAsync(notify)}
				for range ordersPerCart {
					shop.gate.AwaitArrival(t)
				}
				p.AwaitWaitingFor(t, "duplicate", float64(len(racing)-ordersPerCart))
				shop.gate.Open()
				for i := 0; i < len(racing); i += 2 {
					page, ack := racing[i].Wait(t).WantFresh(t, 302), racing[i+1].Wait(t).WantFresh(t, 200)
					if page.Get("Location") != "/thanks" || string(ack.Body) != "accepted" {
						t.Fatalf("got\n%s\n%s\nwant the shop's redirect and acknowledgment", page, ack)
					}
				}
				if got := shop.add(0); got != ordersPerCart {
					t.Fatalf("cart %d has %d orders, want %d", cart, got, ordersPerCart)
				}
			}
			up.WantExecutions(t, 4*carts)
		})
	}
}

func TestTurnEndsAfterErrorButNotAfterTimeout(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	p := startRecipe(t, turnsRecipe(t), up)
	back, notify := cartRequests(1)
	for _, status := range []int{402, 500, 504} {
		up.SetHandler(harness.Text(status, "failed"))
		p.Send(t, back).WantFresh(t, status)
	}
	up.SetHandler(harness.Created)
	p.Send(t, notify).WantRejected(t, 409, "outcome_unknown")
	_, otherCart := cartRequests(2)
	p.Send(t, otherCart).WantFresh(t, 201)
	up.WantExecutions(t, 4)
}

func TestTakeTurnsReport(t *testing.T) {
	t.Parallel()
	file := t.TempDir() + "/idemproxy.yaml"
	harness.WriteFile(t, file, "upstream: {url: 'http://127.0.0.1:3000'}\nstore: {type: file, file: {path: idemproxy.db}}"+turnsRecipe(t))
	exit, report, warnings := harness.Run(t, "validate", "--strict", file)
	if exit != 0 || strings.Count(report, "one at a time per key, not deduplicated") != 2 || !strings.Contains(report, "the service does not check") {
		t.Errorf("got exit code %d and\n%s%s\nwant two routes that are not deduplicated, and no warning", exit, report, warnings)
	}
}

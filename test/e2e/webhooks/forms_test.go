package webhooks

import (
	"io"
	"net/http"
	"testing"

	"idemproxy/test/e2e/harness"
)

const (
	formType   = "Content-Type: application/x-www-form-urlencoded"
	alipayType = formType + "; text/html; charset=UTF-8"
)

func TestTwilio(t *testing.T) {
	t.Parallel()
	e := startWith(t, twilio, allRoutes(t))
	e.respond(harness.Text(200, "<Response><Message>Thanks</Message></Response>"))
	ev := twilio.newEvent()
	for _, ev.note = range []string{"", "sent", "delivered"} {
		e.SendAndReplay(t, ev.next(), 200)
		e.wantHandled(t, 1)
	}
}

func TestMislabeledFailureIsRedelivered(t *testing.T) {
	t.Parallel()
	e := startWith(t, sender{}, allRoutes(t))
	for _, failure := range []struct{ contentType, body string }{
		{"text/html; charset=iso-8859-1", "失败"},
		{"text/html; charset=gbk", "失败"},
		{"text/html; charset=utf-8", "\xca\xa7\xb0\xdc"}, // the same word in GBK
		{"text/plain", "\xca\xa7\xb0\xdc"},
		{"text/html; charset=iso-8859-1", "échec"},
		{"text/plain; charset=utf-8", "\xe9chec"},
	} {
		req := harness.Request{Target: "/webhooks/alipay", Header: []string{formType}, Body: "notify_id=" + harness.NewKey()}
		e.upstream.SetHandler(func(w http.ResponseWriter, _ *harness.UpstreamRequest) {
			w.Header().Set("Content-Type", failure.contentType)
			io.WriteString(w, failure.body)
		})
		e.Send(t, req).WantFresh(t, 200)

		e.upstream.SetHandler(harness.Text(200, "success"))
		e.Send(t, req)
		if res := e.Send(t, req); string(res.Body) != "success" {
			t.Errorf("after %q, got %q, want the redelivery's response", failure, res.Body)
		}
		e.upstream.WantBodyExecutions(t, req.Body, 2)
	}
}

func TestAlipay(t *testing.T) {
	t.Parallel()
	e := startWith(t, sender{}, allRoutes(t))
	notification := func(contentType, id string) harness.Request {
		return harness.Request{Target: "/webhooks/alipay", Header: []string{contentType}, Body: "trade_no=1001&notify_id=" + id}
	}

	e.upstream.SetHandler(harness.Text(200, "fail"))
	e.Send(t, notification(alipayType, "n1")).WantFresh(t, 200)
	e.upstream.SetHandler(harness.Text(200, "success"))
	first := e.Send(t, notification(alipayType, "n1")).WantFresh(t, 200)
	if got := "Content-Type: " + e.upstream.Last(t).Header.Get("Content-Type"); got != alipayType {
		t.Errorf("the service got %q, want %q", got, alipayType)
	}
	e.Send(t, notification(alipayType, "n1")).WantReplayOf(t, first)
	e.Send(t, notification(formType, "n1")).WantReplayOf(t, first)
	e.upstream.WantExecutions(t, 2)

	e.SendAndReplay(t, notification(alipayType, "n2"), 200)
	e.upstream.WantExecutions(t, 3)
}

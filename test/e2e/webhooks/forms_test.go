package webhooks

import (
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

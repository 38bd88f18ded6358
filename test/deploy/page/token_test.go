package page

import (
	"strings"
	"testing"

	"idemproxy/test/support/testenv"
)

// holdPolls keeps the page's polls from being sent, and counts the other calls that are running.
const holdPolls = `((send) => {
	window.running = 0;
	window.fetch = async (path, options) => {
		if (path === "/api/status") {
			window.isHeld = true;
			await new Promise(() => {});
		}
		window.running++;
		const response = await send(path, options);
		const body = await response.json();
		setTimeout(() => window.running--, 100);
		return Object.assign(response, { json: async () => body });
	};
	return true;
})(window.fetch.bind(window))`

// Calls that follow the rejected confirmation have no token, and must not erase its message.
func TestTokenReplacedWhileDialogIsOpen(t *testing.T) {
	t.Parallel()
	p, u := startWithUnknown(t, "drop-1")
	b := open(t, p.control, "/#token="+token, unauthorized)
	b.waitRows(1)
	b.click("#keys input")
	b.click("#release")
	js[bool](b, holdPolls) // or a poll would sign out before the confirmation
	b.until("window.isHeld === true")

	p.setToken(t, "another-"+token)
	testenv.Eventually(t, "the token is revoked", func() bool { return p.callAPI(t, "GET", "/api/status") == 401 })
	b.confirm()
	b.until("!document.querySelector('#signin').hidden && window.running === 0")
	if got := b.text("#token-error"); !strings.HasPrefix(got, "The token was rejected") {
		t.Errorf("got the message %q, want the token to be rejected", got)
	}
	p.wantRetry(t, u, "drop-1", 409, 1)
}

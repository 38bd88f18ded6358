package policy

// These tables list the usual names of logins. All are compared without regard to case.
//
// A missing name lets a stranger who guesses a key get its response. A name whose value changes
// between attempts costs an honest retry its replay. That rules out signatures, CSRF and CAPTCHA
// tokens, Sec-Fetch-User, and a service mesh's X-Forwarded-Client-Cert.

// secretHeaderSuffixes end the names of request and response headers that hold a secret.
var secretHeaderSuffixes = []string{
	"Authorization", "Api-Key", "Api_Key", "ApiKey", "Subscription-Key", "Functions-Key",
	"Api-Token", "Auth-Token", "Access-Token", "Refresh-Token", "Private-Token", "Session-Token",
	"X-Token", "X-Session-Id",
}

// userHeaderSuffixes end the names of headers in which a gateway says whom it has authenticated.
var userHeaderSuffixes = []string{
	"X-User", "User-Id", "Username", "User-Email", "Remote-User", "Forwarded-User", "Auth-User",
	"Authenticated-User", "Request-User", "Forwarded-Email", "Request-Email", "X-Account", "Account-Id",
	"Consumer-Id", "Principal-Id", "Oidc-Identity", "X-Client-Cert", "Ssl-Client-Cert",
}

// userHeaders are like userHeaderSuffixes, but must match the whole name.
var userHeaders = []string{"Client-Cert"} // RFC 9440

// A cookie holds a login if its name ends in loginCookieSuffix or contains one of loginCookieParts,
// unless it also contains one of otherCookieParts. These must be in lowercase.
const loginCookieSuffix = "sid"

var (
	loginCookieParts = []string{
		"sess", "auth", "token", "jwt", "login", "logged", "remember", "identity",
		"aspnetcore.cookies", "applicationcookie",
	}
	otherCookieParts = []string{
		// CSRF checks and firewalls
		"csrf", "xsrf", "verificationtoken", "waf-token",
		// analytics
		"ai_session", "rl_session", "sbjs_", "_hjsession", "_uetsid", "ttcsid", "optimizely",
		"analytics", "ab.storage.",
		// widgets
		"__stripe_", "intercom-", "fortertoken",
		// the time at which a session ends
		"expir",
	}
)

// csrfFields name the CSRF tokens in the forms of Rails and Laravel. These frameworks change their
// session cookie in every response.
var csrfFields = []string{"authenticity_token", "_token"}

// deletedCookieValues are the values with which frameworks delete a cookie. An expiry date in the
// past is not enough, because such a line may repeat the secret.
var deletedCookieValues = []string{"", `""`, "deleted", "%20"}

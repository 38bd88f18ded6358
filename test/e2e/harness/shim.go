package harness

import (
	"regexp"
	"testing"

	"idemproxy/test/support/testenv"
)

// StartWithShim starts two proxies on the same store. The first connects through the returned shim,
// and extraSettings are added to its Redis or PostgreSQL settings. The second connects directly.
func StartWithShim(t *testing.T, s Store, conf Config, extraSettings ...string) (k *testenv.Shim, p, direct *Proxy) {
	t.Helper()
	k = testenv.StartShim(t, s.Addr)
	conf.Store = s.Via(k.Addr(), StoreTimeout, extraSettings...)
	p = Start(t, conf)
	conf.Store = s
	direct = Start(t, conf)
	return k, p, direct
}

var (
	redisSwap = regexp.MustCompile(`[\w-]{43}\r\n(\$\d+\r\n\S+\.unfinished\r\n)?\$(0|26)\r\n`) // an operation's ID, any index, and the expected version
	// A PostgreSQL statement that writes, followed by an operation's ID and the length of the next
	// value.
	postgresSwap = regexp.MustCompile(`(?s)idemproxy_(insert|update|delete).*[^.\w-][\w-]{43}\x00`)
)

// IsClaimSwap reports whether a request to Redis or PostgreSQL creates, renews, or ends a claim. It
// returns false for the writes of background tasks.
func IsClaimSwap(request []byte) bool {
	return redisSwap.Match(request) || postgresSwap.Match(request)
}

// LoseSwapReply makes the shim drop the reply to the next request that satisfies [IsClaimSwap]. The
// Redis or PostgreSQL server still applies the operation. See [testenv.Shim.LoseNextReply].
func LoseSwapReply(shim *testenv.Shim, stall bool) <-chan struct{} {
	return shim.LoseNextReplyFunc(stall, IsClaimSwap)
}

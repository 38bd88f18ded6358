package control

import (
	"net"

	"idemproxy/internal/config/setting"
)

// Config is the listener for operators: keys, status, drain, reload, log level.
type Config struct {
	// Listen is the address, on loopback unless there is a token_file; empty means no
	// control listener.
	Listen string `yaml:"listen"`
	// TokenFile holds the token that every request must then carry, 16 characters or more.
	// Without it nothing can be changed, and no recorded response is shown. A new token is
	// taken up without a restart.
	TokenFile string `yaml:"token_file"`
	// PProf adds Go's profiles below /debug/pprof/.
	PProf bool `yaml:"pprof"`
}

// Validate returns what is wrong with the control section.
func (c Config) Validate() setting.Errors {
	var f setting.Errors
	if c.Listen == "" {
		f.Require(c.TokenFile == "", "token_file", "has no effect without control.listen")
		f.Require(!c.PProf, "pprof", "has no effect without control.listen")
		return f
	}
	host, isAddress := f.RequireListenAddress("listen", c.Listen, `"127.0.0.1:9091"`)
	f.Require(!isAddress || c.TokenFile != "" || isLoopback(host), "listen", "must be on loopback, such as 127.0.0.1:9091, or have control.token_file beside it: whoever reaches it sees what goes on")
	return f
}

// isLoopback reports whether only this machine reaches a host.
func isLoopback(host string) bool {
	ip := net.ParseIP(host)
	return host == "localhost" || ip != nil && ip.IsLoopback()
}

package health

import "time"

// A Condition is a reason why requests currently fail or wait, or why the active configuration differs
// from the file.
type Condition struct {
	Code   string    `json:"code"` // draining, store, upstream, paused, overloaded or config_rejected
	Since  time.Time `json:"since"`
	Detail string    `json:"detail"`           // human-readable; contains no secrets or addresses
	Errors []string  `json:"errors,omitempty"` // validation errors of a rejected configuration
}

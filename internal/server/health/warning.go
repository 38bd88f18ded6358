package health

import "time"

// A Warning describes traffic that suggests a wrong setting. Unlike a Condition, it is a guess that
// any client can trigger, so it does not affect the instance's health.
type Warning struct {
	Route   string    `json:"route"` // empty for requests that match no route
	Reason  string    `json:"reason"`
	Message string    `json:"message"`
	Hint    string    `json:"hint"`
	Count   int64     `json:"count"` // requests since the configuration was loaded
	Last    time.Time `json:"last"`
}

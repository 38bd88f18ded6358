package control

import (
	"encoding/json/v2"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"time"

	"idemproxy/internal/dedup"
	"idemproxy/internal/dedup/keyadmin"
	"idemproxy/internal/store/driver"
)

const (
	defaultLimit = 500 // keys looked at for one page
	maxLimit     = 1000
)

// keys is for what a client does to keys, in its name.
func (s *Server) keys(r *http.Request) keyadmin.Admin {
	return keyadmin.Admin{Store: s.Store, By: s.by(r)}
}

// by says who makes a call.
func (s *Server) by(r *http.Request) string {
	host, _, err := net.SplitHostPort(r.RemoteAddr)
	if err != nil {
		host = "a local command"
	}
	return "control@" + s.Replica + " from " + host
}

func (s *Server) listKeys(r *http.Request) (any, error) {
	f, cursor, limit, err := readFilter(r)
	if err != nil {
		return nil, err
	}
	page, err := s.keys(r).List(r.Context(), f, cursor, limit)
	if err != nil {
		return nil, err
	}
	return page, nil
}

func (s *Server) purgeKeys(r *http.Request) (any, error) {
	f, cursor, limit, err := readFilter(r)
	if err != nil {
		return nil, err
	}
	if f.State == dedup.KeyInProgress {
		return nil, badRequest("state: claims of running requests can't be purged")
	}
	done, err := s.keys(r).Purge(r.Context(), f, cursor, limit)
	return done, err
}

func (s *Server) showKey(r *http.Request) (any, error) {
	id, err := readKey(r)
	if err != nil {
		return nil, err
	}
	body := r.URL.Query().Get("body")
	switch {
	case body != "" && body != "1":
		return nil, badRequest("body: must be 1, or missing")
	case body != "" && s.token == nil:
		return nil, refused("read_only")
	}
	return about(s.keys(r).Show(r.Context(), id, body != ""))
}

func (s *Server) resolveKeys(r *http.Request) (any, error) {
	var resolution keyadmin.Resolution
	if err := readBody(r, &resolution, `The body must be {"keys": [{"key_hash": "…", "since": "…"}, …], "not_executed": true}, or for one key "response": {"status": 201, "header": {"NAME": ["VALUE"]}, "body": "BASE64"}.`); err != nil {
		return nil, err
	}
	if len(resolution.Keys) > maxLimit {
		return nil, badRequest(fmt.Sprintf("keys: must be at most %d", maxLimit))
	}
	if err := resolution.Validate(); err != nil {
		return nil, badRequest(err.Error())
	}
	done, err := s.keys(r).Resolve(r.Context(), resolution)
	return done, err
}

func (s *Server) removeKey(r *http.Request) (any, error) {
	id, err := readKey(r)
	if err != nil {
		return nil, err
	}
	seen := keyadmin.KeyRef{ID: id}
	if since := r.URL.Query().Get("since"); since != "" {
		if seen.Since, err = time.Parse(time.RFC3339, since); err != nil {
			return nil, badRequest("since: must be that of the key, as a list has it")
		}
	}
	return about(s.keys(r).Remove(r.Context(), seen))
}

// about is what is known of a key, nothing if the store did not tell.
func about(k keyadmin.KeyDetails, err error) (any, error) {
	if k.ID == "" {
		return nil, err
	}
	return k, err
}

// readKey reads which key is meant.
func readKey(r *http.Request) (driver.ID, error) {
	id, err := keyadmin.ParseKeyHash(r.PathValue("hash"))
	if err != nil {
		return "", badRequest(err.Error())
	}
	return id, nil
}

var filterParameters = []string{"state", "route", "cause", "older_than", "since", "cursor", "limit"}

func readFilter(r *http.Request) (f keyadmin.Filter, cursor string, limit int, err error) {
	q := r.URL.Query()
	f = keyadmin.Filter{State: dedup.KeyState(q.Get("state")), Route: q.Get("route"), Cause: q.Get("cause")}
	if f.State != "" && !slices.Contains(dedup.KeyStates(), f.State) {
		return f, "", 0, badRequest(fmt.Sprintf("state: must be one of %v", dedup.KeyStates()))
	}
	for name, d := range map[string]*time.Duration{"older_than": &f.OlderThan, "since": &f.Since} {
		if text := q.Get(name); text != "" {
			if *d, err = time.ParseDuration(text); err != nil || *d <= 0 {
				return f, "", 0, badRequest(name + ": must be a duration such as 90m or 48h")
			}
		}
	}
	limit = defaultLimit
	if text := q.Get("limit"); text != "" {
		if limit, err = strconv.Atoi(text); err != nil || limit < 1 || limit > maxLimit {
			return f, "", 0, badRequest(fmt.Sprintf("limit: must be from 1 to %d", maxLimit))
		}
	}
	return f, q.Get("cursor"), limit, nil
}

// readBody reads JSON in which nothing is unknown, twice or after its end. form says what it must be.
func readBody(r *http.Request, into any, form badRequest) error {
	err := json.UnmarshalRead(r.Body, into, json.RejectUnknownMembers(true))
	if _, large := errors.AsType[*http.MaxBytesError](err); large {
		return badRequest("The body is larger than 2 MiB.")
	}
	if err != nil {
		return form
	}
	return nil
}

// checkQuery refuses unknown parameters, also in a body: a purge with a misspelt filter would remove everything.
func checkQuery(r *http.Request, known []string) error {
	if r.Method == http.MethodDelete && r.ContentLength != 0 {
		return badRequest("This call takes no body: its parameters belong into the query.")
	}
	q, err := url.ParseQuery(r.URL.RawQuery)
	if err != nil {
		return badRequest("The query can't be read.")
	}
	for name, values := range q {
		switch {
		case name == "" || !slices.Contains(known, name):
			return badRequest(fmt.Sprintf("The query has a parameter that this call doesn't know; it knows %v", known))
		case len(values) > 1:
			return badRequest(name + ": is given more than once")
		case values[0] == "":
			return badRequest(name + ": is empty; leave it out")
		}
	}
	return nil
}

package control

import (
	"encoding/json"
	"errors"
	"net/http"

	"go.uber.org/zap"

	"idemproxy/internal/dedup/keyadmin"
	"idemproxy/internal/store/driver"
)

// problems are the errors that calls return. Programs rely on the codes, which
// docs/control-api.md lists.
var problems = []struct {
	code   refused
	status int
	detail string
	err    error // of dedup.Keys, if it is one
}{
	{"no_such_call", http.StatusNotFound, "There is no such path, or not with this method.", nil},
	{"wrong_host", http.StatusForbidden, "The Host header is neither loopback nor the host of control.listen; without control.token_file no other is served.", nil},
	{"cross_origin", http.StatusForbidden, "A browser sends this for a page of another origin.", nil},
	{"unauthorized", http.StatusUnauthorized, "The header Authorization: Bearer with the token of control.token_file is missing or wrong.", nil},
	{"read_only", http.StatusForbidden, "Without control.token_file nothing is changed here, and no recorded response is shown.", nil},
	{"config_refused", http.StatusUnprocessableEntity, "The new configuration was refused; the old one stays in force.", nil},
	{"audit_failed", http.StatusInternalServerError, "It is done, but the audit log could not be written.", keyadmin.ErrNotAudited},
	{"key_free", http.StatusNotFound, "There is nothing under the key.", keyadmin.ErrKeyFree},
	{"key_live", http.StatusConflict, "A request with the key is being executed; POST /api/keys/resolve with force settles it all the same.", keyadmin.ErrKeyLive},
	{"key_completed", http.StatusConflict, "The key has a recorded response; DELETE removes it.", keyadmin.ErrKeyCompleted},
	{"key_changed", http.StatusConflict, "The key changed meanwhile, and stays; look at it again.", keyadmin.ErrKeyChanged},
	{"not_encoded", http.StatusInternalServerError, "The response could not be encoded; the proxy's log says why.", nil},
	{"record_unreadable", http.StatusServiceUnavailable, "What lies under the key is no entry of this program.", driver.ErrUnreadable},
}

// refused is the code of a problem, as an error.
type refused string

// Error implements error.
func (code refused) Error() string { return string(code) }

// badRequest is what is wrong with a parameter or body, for who sent it.
type badRequest string

// Error implements error.
func (detail badRequest) Error() string { return string(detail) }

// ErrorOf returns the error of dedup.Keys that a code stands for, or nil.
func ErrorOf(code string) error {
	for _, p := range problems {
		if string(p.code) == code {
			return p.err
		}
	}
	return nil
}

// refuse responds with an error, and with what is known in spite of it.
func (s *Server) refuse(w http.ResponseWriter, result any, err error) {
	code, status, detail := refused("store_unavailable"), http.StatusServiceUnavailable, "The store can't be used; the proxy's log says why."
	if errors.Is(err, driver.ErrCursor) {
		err = badRequest("cursor: not one that a page before gave.")
	}
	if bad, ok := errors.AsType[badRequest](err); ok {
		code, status, detail = "bad_request", http.StatusBadRequest, string(bad)
	}
	if failed, ok := errors.AsType[pauseFailed](err); ok {
		code, status, detail = "pause_failed", http.StatusConflict, failed.Error()
	}
	for _, p := range problems {
		if errors.Is(err, p.code) || p.err != nil && errors.Is(err, p.err) {
			code, status, detail = p.code, p.status, p.detail
			break
		}
	}
	switch code {
	case "store_unavailable":
		s.Log.Warn("the control listener could not use the store", zap.Error(err))
	case "unauthorized":
		w.Header().Set("WWW-Authenticate", "Bearer")
	}
	s.writeJSON(w, status, "application/problem+json", struct {
		Type   string  `json:"type"`
		Title  string  `json:"title"`
		Status int     `json:"status"`
		Detail string  `json:"detail"`
		Code   refused `json:"code"`
		Result any     `json:"result,omitempty"`
	}{"urn:idemproxy:problem:" + string(code), http.StatusText(status), status, detail, code, result})
}

func (s *Server) writeJSON(w http.ResponseWriter, status int, contentType string, v any) {
	body, err := json.Marshal(v)
	if err != nil {
		s.Log.Error("the control listener could not encode a response", zap.Error(err))
		s.refuse(w, nil, refused("not_encoded"))
		return
	}
	w.Header().Set("Content-Type", contentType)
	w.WriteHeader(status)
	_, _ = w.Write(append(body, '\n')) // a client that is gone needs no response
}

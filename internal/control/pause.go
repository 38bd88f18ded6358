package control

import (
	"net/http"
	"strings"
	"time"
)

const (
	defaultPause = time.Minute
	maxPause     = 5 * time.Minute // matches the server's WriteTimeout
)

// pauseError is a failure to pause or resume. Its message is sent to the client.
type pauseError struct{ error }

// pause handles POST /pause. It responds once the requests in flight have completed. With the
// "hold" query parameter, the response stays open and the pause ends when the client disconnects. A
// client that crashes therefore does not leave the proxy paused.
func (s *Server) pause(w http.ResponseWriter, r *http.Request) {
	end, err := s.beginPause(r)
	if err != nil {
		s.writeProblem(w, nil, err)
		return
	}
	s.writeJSON(w, http.StatusOK, "application/json", map[string]bool{"paused": true})
	if r.URL.Query().Has("hold") {
		defer end()
		_ = http.NewResponseController(w).Flush() // fails if the client is gone
		<-r.Context().Done()
	}
}

func (s *Server) beginPause(r *http.Request) (end func(), err error) {
	if err := checkQuery(r, []string{"for", "hold"}); err != nil {
		return nil, err
	}
	limit := defaultPause
	if text := r.URL.Query().Get("for"); text != "" {
		limit, err = time.ParseDuration(text)
		if err != nil || limit <= 0 || limit > maxPause {
			return nil, badRequest("for: must be a positive duration of at most 5m, such as 60s")
		}
	}
	end, err = s.Program.Pause(r.Context(), limit, s.actor(r))
	if err != nil {
		return nil, pauseError{err}
	}
	return end, nil
}

func (s *Server) resume(r *http.Request) (any, error) {
	path := r.URL.Query().Get("ready")
	if path != "" && !strings.HasPrefix(path, "/") {
		return nil, badRequest("ready: must be a path on the upstream, such as /health")
	}
	if err := s.Program.Resume(path); err != nil {
		return nil, pauseError{err}
	}
	return map[string]bool{"paused": false}, nil
}

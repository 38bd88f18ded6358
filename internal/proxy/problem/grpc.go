package problem

import (
	"net/http"
	"net/url"
	"strconv"
	"strings"

	"google.golang.org/grpc/codes"

	"idemproxy/internal/dedup/policy"
)

// Metadata keys in the proxy's own gRPC errors.
const (
	grpcCodeHeader       = "Idemproxy-Code"
	grpcHTTPStatusHeader = "Idemproxy-Status" // the status that an HTTP client would get
)

// grpcMediaType returns the media type for responding to a gRPC or gRPC-Web call, and "" for other requests.
func grpcMediaType(r *http.Request) string {
	media := strings.ToLower(r.Header.Get("Content-Type"))
	if i := strings.IndexAny(media, "+; "); i >= 0 {
		media = media[:i]
	}
	switch media {
	case "application/grpc", "application/grpc-web", "application/grpc-web-text":
		return media
	}
	return ""
}

// writeGRPC writes a rejection as a trailers-only response, the only kind that gRPC clients retry.
func (tmpl template) writeGRPC(w http.ResponseWriter, media, code string, rejection *policy.Rejection) {
	h := w.Header()
	h.Set("Content-Type", media)
	h.Set("Grpc-Status", strconv.Itoa(int(tmpl.grpcCode(rejection.Reason))))
	h.Set("Grpc-Message", strings.ReplaceAll(url.PathEscape(code+": "+rejection.Detail), "%20", " "))
	h.Set(grpcCodeHeader, code)
	h.Set(grpcHTTPStatusHeader, strconv.Itoa(tmpl.status))
	switch {
	case tmpl.retry == "false":
		h.Set("Grpc-Retry-Pushback-Ms", "-1") // do not retry
	case rejection.RetryAfter > 0:
		h.Set("Grpc-Retry-Pushback-Ms", strconv.FormatInt(max(1, rejection.RetryAfter.Milliseconds()), 10))
	}
	w.WriteHeader(http.StatusOK)
}

func (tmpl template) grpcCode(reason policy.Reason) codes.Code {
	switch {
	case tmpl.retry == "true", tmpl.status >= 500, tmpl.status == http.StatusRequestTimeout:
		return codes.Unavailable
	case tmpl.status == http.StatusBadRequest, reason == policy.ReasonKeyReuse:
		return codes.InvalidArgument
	case tmpl.status == http.StatusUnauthorized:
		return codes.Unauthenticated
	case tmpl.status == http.StatusRequestEntityTooLarge:
		return codes.ResourceExhausted
	default:
		return codes.FailedPrecondition
	}
}

// EffectiveStatus returns the status to log, and to compare with release_statuses and unknown_statuses. gRPC
// sends all errors as 200: a trailers-only UNAUTHENTICATED counts as 401, and an error of this or an inner
// idemproxy as its HTTP status.
func EffectiveStatus(status int, h http.Header) int {
	grpcStatus := h.Get("Grpc-Status")
	if status != http.StatusOK || grpcStatus == "" {
		return status
	}
	if grpcStatus == strconv.Itoa(int(codes.Unauthenticated)) {
		return http.StatusUnauthorized
	}
	if inner, _ := strconv.Atoi(h.Get(grpcHTTPStatusHeader)); 400 <= inner && inner < 600 {
		return inner
	}
	return status
}

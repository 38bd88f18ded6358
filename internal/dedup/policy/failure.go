package policy

import (
	"bytes"
	"cmp"
	"encoding/json/jsontext"
	"slices"
	"strings"

	"idemproxy/internal/dedup/selector"
)

// MaxGuessedBody is the size, in bytes, of the largest body that is searched for an error on a
// route without error_if, both before and after decompression.
const MaxGuessedBody = 16 << 10

// grpcServerErrors lists the gRPC codes that blame the server: UNKNOWN, DEADLINE_EXCEEDED,
// INTERNAL, UNAVAILABLE, and DATA_LOSS.
var grpcServerErrors = []string{"2", "4", "13", "14", "15"}

const (
	jsonRPCInternalError = "-32603"
	graphQLInternalError = `"INTERNAL_SERVER_ERROR"`
)

// hasDefaultErrors reports whether res is examined for the server errors of gRPC, JSON-RPC, and
// GraphQL. Any error_if replaces that default, even an empty one.
func (r *Rule) hasDefaultErrors(res Response) bool { return r.ErrorIf == nil && res.Status/100 == 2 }

// isGuessable reports whether the body is cheap enough to search for an error that no setting
// describes. Some servers mislabel their JSON, so the type matters only before a decompression.
func (res Response) isGuessable() bool {
	if len(res.Body) > MaxGuessedBody {
		return false
	}
	if !isGzip(res.Header) {
		return true
	}
	return strings.Contains(res.Header.Get("Content-Type"), "json") && gzipSize(res.Body) <= MaxGuessedBody
}

// SeemsToReportError reports whether a response's body has a nonempty top-level member named error
// or errors, as in JSON-RPC and GraphQL.
func SeemsToReportError(header Header, body []byte) bool {
	body = unambiguousJSON(decompress(header, body, MaxGuessedBody))
	return ValueCondition{JSON: "/error"}.matchesJSON(body) || ValueCondition{JSON: "/errors"}.matchesJSON(body)
}

// isProtocolError reports whether the response is a server error of gRPC, JSON-RPC, or GraphQL.
func (e *examination) isProtocolError() bool {
	if code := cmp.Or(e.Header.Get("Grpc-Status"), e.Trailer.Get("Grpc-Status")); code != "" {
		return slices.Contains(grpcServerErrors, code)
	}
	if !e.isGuessable() {
		return false
	}

	// Ordinary responses must not be parsed, even those with "error": null or "errors": [].
	body := e.plainBody()
	has := func(text string) bool { return bytes.Contains(body, []byte(text)) }
	mayBeJSONRPC := has(jsonRPCInternalError) && has(`"jsonrpc"`)
	mayBeGraphQL := has(`"errors"`) && has(`"path"`)
	if !mayBeJSONRPC && !mayBeGraphQL || selector.TooDeep(body) {
		return false
	}
	return isJSONRPCServerError(body) || isGraphQLServerError(body)
}

func isJSONRPCServerError(body []byte) bool {
	return jsonText(body, "/jsonrpc") == `"2.0"` && jsonText(body, "/error/code") == jsonRPCInternalError
}

// isGraphQLServerError reports whether a root field, which is the operation itself, has failed with
// an unhandled exception. Servers give such an error either INTERNAL_SERVER_ERROR or no code. An
// error with a longer path concerns only a part of a successful operation's result.
func isGraphQLServerError(body []byte) bool {
	list, _ := selector.JSONValueAt(body, "/errors")
	if list.Kind() != '[' || jsonText(body, "/data") == "" { // without data, nothing was executed
		return false
	}
	for _, item := range selector.JSONEntries(list) {
		if !isRootFieldError(item) {
			continue
		}
		code := cmp.Or(jsonText(item, "/extensions/code"), jsonText(item, "/code"))
		if code == graphQLInternalError || code == "" || code == "null" {
			return true
		}
	}
	return false
}

func isRootFieldError(item jsontext.Value) bool {
	return item.Kind() == '{' && jsonText(item, "/path/0") != "" && jsonText(item, "/path/1") == ""
}

// jsonText returns the value at a JSON pointer as it was written, or "" if there is none.
func jsonText(document []byte, pointer string) string {
	value, _ := selector.JSONValueAt(document, pointer)
	return string(value)
}

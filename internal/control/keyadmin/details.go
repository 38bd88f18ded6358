package keyadmin

import (
	"encoding/base64"
	"errors"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"idemproxy/internal/dedup"
	"idemproxy/internal/store/driver"
)

// KeyDetails describes a key to operators. The fields that identify the request can contain
// client-controlled data.
type KeyDetails struct {
	ID       driver.ID      `json:"key_hash"`
	State    dedup.KeyState `json:"state"`
	Route    string         `json:"route,omitempty"`
	Instance string         `json:"instance,omitempty"` // instance that claimed the key; empty once it is completed
	Since    time.Time      `json:"since,omitzero"`     // claim or completion time, according to that instance's clock
	Cause    string         `json:"cause,omitempty"`    // why the outcome is unknown or the response was not stored

	// These fields identify the request of a claim, an unknown outcome, or a recorded error; see
	// policy.RequestInfo. A 4xx has only the reference.
	Method              string `json:"method,omitempty"`
	Path                string `json:"path,omitempty"`
	RequestID           string `json:"request_id,omitempty"`
	Reference           string `json:"reference,omitempty"`
	ReferenceUnreliable bool   `json:"reference_inexact,omitempty"`

	LeaseLeft  float64 `json:"lease_left_seconds,omitempty"`
	TTLLeft    float64 `json:"ttl_left_seconds,omitempty"`
	Status     int     `json:"status,omitempty"`              // status code of the recorded response
	HidesError bool    `json:"error_if,omitempty"`            // the response is a 2xx that counts as a 500
	NotStored  bool    `json:"response_not_stored,omitempty"` // the response was not stored
	Size       int     `json:"size_bytes"`                    // stored size in bytes, including any separately stored body parts
}

// RecordedError describes the key's response if it is an error, as in "402" or "200 error_if".
// Otherwise, it returns "".
func (k *KeyDetails) RecordedError() string {
	switch {
	case k.HidesError:
		return strconv.Itoa(k.Status) + " error_if"
	case k.Status >= 400:
		return strconv.Itoa(k.Status)
	default:
		return ""
	}
}

// IsServerError is like the method of dedup.Record. Unlike a decline, such a response needs an
// operator.
func (k *KeyDetails) IsServerError() bool { return k.Status >= 500 || k.HidesError }

// recordedErrorSyntax matches the results of RecordedError.
var recordedErrorSyntax = regexp.MustCompile(`^([4-9]\d\d|2\d\d error_if)$`)

// details decodes e.
func details(e driver.Entry) KeyDetails {
	k := KeyDetails{
		ID: e.ID, State: dedup.KeyStateOf(e.State), Size: e.Size, LeaseLeft: seconds(e.Lease), TTLLeft: seconds(e.TTL),
	}
	if e.State == driver.Free {
		return k
	}

	r, err := dedup.DecodeRecord(e.Data)
	if err != nil {
		if e.State == driver.Recorded {
			k.State = dedup.KeyUnreadable
		}
		return k
	}

	k.Route = r.Route
	k.Instance = r.Instance
	k.Since = r.Time
	k.Cause = string(r.Cause)
	if e.State == driver.Unknown && k.Cause == "" {
		k.Cause = string(dedup.CauseCrash)
	}
	k.Method, k.Path, k.RequestID = r.Request.Method, r.Request.Path, r.Request.RequestID
	k.Reference = r.Request.Reference
	k.ReferenceUnreliable = r.Request.ReferenceUnreliable
	k.Status = r.KnownStatus()
	k.HidesError = r.HidesError
	k.NotStored = r.NotStored
	k.Size += int(r.Parts.Length)

	// The record's strings point into e.Data, and would keep the whole response in memory.
	for _, s := range []*string{&k.Route, &k.Instance, &k.Cause, &k.Method, &k.Path, &k.RequestID, &k.Reference} {
		*s = strings.Clone(*s)
	}
	return k
}

// seconds returns d in seconds, with millisecond precision.
func seconds(d time.Duration) float64 { return float64(d.Milliseconds()) / 1000 }

// ParseKeyHash parses s as an operation ID, which logs and the control API show as key_hash.
func ParseKeyHash(s string) (driver.ID, error) {
	if b, err := base64.RawURLEncoding.DecodeString(s); err != nil || len(b) != 32 {
		return "", errors.New("invalid key_hash: must be 43 base64url characters (A-Z a-z 0-9 - _)")
	}
	return driver.ID(s), nil
}

// SortByAge sorts keys oldest first, with keys of unknown age last. It also removes
// duplicates, which a scan can return while the store is rehashing.
func SortByAge(keys []KeyDetails) []KeyDetails {
	slices.SortStableFunc(keys, func(a, b KeyDetails) int {
		if a.Since.IsZero() != b.Since.IsZero() {
			return b.Since.Compare(a.Since)
		}
		return a.Since.Compare(b.Since)
	})
	seen := make(map[driver.ID]bool, len(keys))
	return slices.DeleteFunc(keys, func(k KeyDetails) bool {
		duplicate := seen[k.ID]
		seen[k.ID] = true
		return duplicate
	})
}

package dedup

import (
	"strconv"
	"strings"
	"time"

	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/store/driver"
)

// metadata is the ledger's internal bookkeeping in a Record.
//
// Older instances reject any change to the record layout, so each item is encoded as a header field
// with the name ":key=value" and no values. No real field name starts with a colon.
type metadata struct {
	// Request identifies the request. It is set only in claims and unknown outcomes.
	Request policy.RequestInfo

	hold     time.Duration // copy of Operation.UnknownTTL; set only in claims
	ttl      time.Duration // copy of Operation.UndeliveredTTL; set only in claims and redirects
	evidence int64         // copy of Operation.Evidence; set only in claims
	slot     quotaSlot
	redirect redirectLink
}

const metadataPrefix = ":"

// appendNames encodes m as header field names and appends them to names.
func (m *metadata) appendNames(names []string) []string {
	var buf strings.Builder // holds all names, so that they share one allocation
	add := func(key, value string) {
		if value == "" {
			return
		}
		start := buf.Len()
		if start == 0 {
			buf.Grow(256)
		}
		for _, s := range [...]string{metadataPrefix, key, "=", value} {
			buf.WriteString(s)
		}
		names = append(names, buf.String()[start:])
	}
	addNumber := func(key string, n int64) {
		if n != 0 {
			add(key, string(strconv.AppendInt(make([]byte, 0, 20), n, 10)))
		}
	}
	addNumber("hold", m.hold.Milliseconds())
	addNumber("ttl", m.ttl.Milliseconds())
	addNumber("evidence", m.evidence)
	add("quota", string(m.slot.quota))
	addNumber("bucket", m.slot.bucket)
	add("from", string(m.redirect.from))
	add("to", string(m.redirect.to))
	for _, item := range m.requestItems() {
		add(item.key, *item.value)
	}
	if m.Request.ReferenceUnreliable {
		add("inexact", "1")
	}
	return names
}

// parseName reports whether a field name encodes metadata, and if so stores the
// item in m. Unknown keys are ignored so that later versions can add their own.
func (m *metadata) parseName(name string) bool {
	item, ok := strings.CutPrefix(name, metadataPrefix)
	if !ok {
		return false
	}
	switch key, value, _ := strings.Cut(item, "="); key {
	case "hold":
		ms, _ := strconv.ParseUint(value, 10, 64)
		m.hold = milliseconds(ms)
	case "ttl":
		ms, _ := strconv.ParseUint(value, 10, 64)
		m.ttl = milliseconds(ms)
	case "evidence":
		m.evidence, _ = strconv.ParseInt(value, 10, 64)
	case "quota":
		m.slot.quota = driver.ID(value)
	case "bucket":
		m.slot.bucket, _ = strconv.ParseInt(value, 10, 64)
	case "from":
		m.redirect.from = driver.ID(value)
	case "to":
		m.redirect.to = driver.ID(value)
	case "inexact":
		m.Request.ReferenceUnreliable = true
	default:
		for _, item := range m.requestItems() {
			if item.key == key {
				*item.value = value
			}
		}
	}
	return true
}

// A textItem is a metadata item whose value is stored verbatim.
type textItem struct {
	key   string
	value *string
}

func (m *metadata) requestItems() [5]textItem {
	r := &m.Request
	return [...]textItem{{"method", &r.Method}, {"path", &r.Path}, {"request", &r.RequestID}, {"ref", &r.Reference}, {"source", &r.ReferenceSource}}
}

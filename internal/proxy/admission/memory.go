package admission

import (
	"context"
	"errors"
	"net/http"
	"sync/atomic"
	"time"

	"idemproxy/internal/dedup"
	"idemproxy/internal/server/limits"
	"idemproxy/internal/server/listener"
)

// A Memory holds one request's body, the memory for its request and its response, and its slot
// under max_concurrent. [Admission.Free] frees them, whichever methods have been called.
type Memory struct {
	// Client accounts for the client memory: the request's connection, header, and buffers.
	Client listener.Request

	controller *Controller
	writer     http.ResponseWriter
	request    *http.Request

	form    atomic.Int64       // the part of the client memory that PeekForm has taken
	bodies  limits.Reservation // counts toward limits.max_buffered_bytes
	hasSlot bool

	body     []byte // set from ReadBody until TakeBody; dropped when its memory is freed
	bodyRead bool
}

// TryTakeSlot reports whether the request has a slot under max_concurrent, which it needs to claim
// its key and be forwarded. It is idempotent.
func (m *Memory) TryTakeSlot() bool {
	if !m.hasSlot {
		m.hasSlot = m.Client.Admit(listener.ExecutionCost)
	}
	return m.hasSlot
}

// lendSlot lets another request use the slot during a wait, in which this one counts toward the
// limit on waiting requests instead. It returns nil if that limit is reached. hasSlot stays set,
// because retake always succeeds, even if that exceeds max_concurrent for a while.
func (m *Memory) lendSlot(reason limits.WaitReason) (retake func()) {
	if !m.bodyRead { // an unguarded request has no slot
		return func() {}
	}
	return m.bodies.BeginWaiting(reason)
}

func (m *Memory) freeSlot() {
	if m.hasSlot {
		m.hasSlot = false
		m.controller.Limits.Done()
	}
}

func (m *Memory) freeBody() {
	m.body = nil
	m.bodies.Free()
}

// reserveReplay replaces the memory for the request body with the memory that the replay needs.
func (m *Memory) reserveReplay(replay *dedup.Replay) bool {
	m.freeBody()
	header := max(0, replay.HeaderSize()-recordOverhead) // the client memory covers an ordinary one
	switch {
	case replay.Reader == nil:
		return m.bodies.GrowForReplay(header + int64(len(replay.Body)))
	case replay.Reader.Live:
		return m.bodies.GrowForFollower(header + dedup.PartSize)
	default:
		return m.bodies.GrowForReplay(header + dedup.PartSize)
	}
}

// Bodies returns the request's reservation under limits.max_buffered_bytes, for callers that resize
// it themselves.
func (m *Memory) Bodies() *limits.Reservation { return &m.bodies }

// AddCopyBuffers adds the buffers for copying a streamed response to the request's client memory.
func (m *Memory) AddCopyBuffers(n int64) { m.Client.Add(n * listener.CopyCost) }

// maxMemoryWait limits how long a response waits for memory.
const maxMemoryWait = 30 * time.Second

// ReadResponse reads up to limit bytes of the body of res. If memory runs out, it waits for up to
// half of timeLeft, so that time remains for reading. After that, it returns the bytes read so far
// and false.
func (m *Memory) ReadResponse(
	ctx context.Context, res *http.Response, limit int64, timeLeft time.Duration,
) (body []byte, fits bool, err error) {
	deadline := time.Now().Add(min(maxMemoryWait, timeLeft/2))
	body, err = m.bodies.ReadResponse(ctx, deadline, res.Body, res.ContentLength, limit)
	if errors.Is(err, limits.ErrFull) {
		return body, false, nil
	}
	return body, true, err
}

// recordOverhead approximates the memory that a response uses in addition to its body, in bytes.
const recordOverhead = 16 << 10

// RetainResponse keeps the response's memory reserved beyond the request, until free is called.
func (m *Memory) RetainResponse() (free func()) {
	memory := m.bodies.Detach()
	// Ignore a failure to reserve the overhead. It means that memory is exhausted, so new requests
	// are already being rejected.
	memory.Grow(recordOverhead)
	return memory.Free
}

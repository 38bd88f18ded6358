package proxy

import (
	"errors"
	"fmt"
	"net/http"
	"runtime"

	"go.uber.org/zap"

	"idemproxy/internal/dedup/policy"
)

// recoverPanic ends a panic of a request that no rule matches; see panicked. It must be deferred
// itself.
func (p *Proxy) recoverPanic(w *responseWriter, r *http.Request) {
	switch fault := recover(); fault {
	case nil:
	case http.ErrAbortHandler:
		panic(fault)
	default:
		logPanic(p.options.Log, fault)
		if w.status != 0 {
			panic(http.ErrAbortHandler)
		}
		p.refusals.write(w, r, internalError())
	}
}

// panicked ends a panic, which is a fault of this program. It is logged once, and the request is
// refused if its response has not begun. A claim has been ended by then with an unknown outcome.
func (p *Proxy) panicked(x exchange, o outcome, fault any) outcome {
	logPanic(p.options.Log, fault)
	if o.aborted = x.w.status != 0; !o.aborted {
		o.reason = internalError().Reason
		x.route.refusals.write(x.w, x.r, internalError())
	}
	return o
}

// internalError is the refusal of a request that this program failed to serve.
func internalError() *policy.Rejection {
	return &policy.Rejection{
		Reason: policy.ReasonUpstreamFailed,
		Detail: "This proxy failed while it served the request; the service behind it may have executed it. Retry once with the same key: the response says what is known.",
	}
}

// logPanic logs a panic with its stack, as long as the function that recovered it has not returned.
// The value may have bytes of a client in it, unless it is the runtime's.
func logPanic(log *zap.Logger, fault any) {
	what := fmt.Sprintf("%T", fault)
	if err, _ := fault.(error); err != nil {
		if known, ok := errors.AsType[runtime.Error](err); ok {
			what = known.Error()
		}
	}
	log.WithOptions(zap.AddStacktrace(zap.ErrorLevel)).Error("panic: a fault of this program", zap.String("fault", what))
}

package main

import (
	"context"
	"net/http"
	"net/url"
	"runtime/debug"
	"strings"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/azcore/policy"
	"github.com/Azure/azure-sdk-for-go/sdk/azcore/runtime"
	"github.com/Azure/azure-sdk-for-go/sdk/azcore/streaming"
	"github.com/stripe/stripe-go/v87"
)

// A library is a real client library with its default retry policy.
type library struct {
	name, module string
	period       time.Duration // of a round, which leaves time for an outage and the last retry
	// post makes one payment at origin, and returns an error if the library gives up.
	post func(ctx context.Context, via *http.Client, origin, key string, form url.Values) error
}

var (
	// stripeGo retries every error response that it can't parse, which includes the proxy's 409.
	stripeGo = &library{"stripe-go", "github.com/stripe/stripe-go/v87", 8 * time.Second, postWithStripe}
	// azcore is the core of Azure's SDK. It retries only the statuses 408, 429, 500, 502, 503,
	// and 504.
	azcore = &library{"azcore", "github.com/Azure/azure-sdk-for-go/sdk/azcore", 16 * time.Second, postWithAzcore}
)

// String returns the library's name and version.
func (l *library) String() string {
	if info, ok := debug.ReadBuildInfo(); ok {
		for _, m := range info.Deps {
			if m.Path == l.module {
				return l.name + " " + strings.TrimPrefix(m.Version, "v")
			}
		}
	}
	return l.name
}

func postWithStripe(ctx context.Context, via *http.Client, origin, key string, form url.Values) error {
	backend := stripe.GetBackendWithConfig(stripe.APIBackend, &stripe.BackendConfig{
		URL:           stripe.String(origin),
		HTTPClient:    via,
		LeveledLogger: &stripe.LeveledLogger{Level: stripe.LevelNull},
	})
	params := &stripe.Params{Context: ctx, Extra: &stripe.ExtraValues{Values: form}}
	params.SetIdempotencyKey(key)
	return backend.Call(http.MethodPost, paymentsPath, "sk_test_faults", params, &stripe.APIResource{})
}

func postWithAzcore(ctx context.Context, via *http.Client, origin, key string, form url.Values) error {
	req, err := runtime.NewRequest(ctx, http.MethodPost, origin+paymentsPath)
	if err != nil {
		return err
	}
	req.Raw().Header.Set("Idempotency-Key", key)
	if err := req.SetBody(streaming.NopCloser(strings.NewReader(form.Encode())), "application/x-www-form-urlencoded"); err != nil {
		return err
	}
	res, err := runtime.NewPipeline("faults", "v1.0.0", runtime.PipelineOptions{}, &policy.ClientOptions{Transport: via}).Do(req)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	if res.StatusCode != http.StatusCreated {
		return runtime.NewResponseError(res)
	}
	return nil
}

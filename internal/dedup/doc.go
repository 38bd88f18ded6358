// Package dedup ensures that an operation is executed at most once. A [Ledger] tracks the lifecycle
// of each idempotency key in a [driver.Store]: it claims keys, records and replays responses, lets
// duplicate requests wait, and enforces key quotas. Package policy defines which requests are the
// same operation.
//
// Normally, the first request with a key claims it, is forwarded to the upstream, and replaces its
// claim with a record of the response. A retry finds that record and receives a replay.
//
// The comments in this package use these terms:
//   - A claim reserves a key for one request. Its random token distinguishes it from other claims
//     of the key.
//   - A lease is the time for which a claim is valid. The claim's holder renews it while the
//     request runs.
//   - An unknown outcome is a request that may have been executed but has no recorded response, for
//     example because its lease expired in a crash. By default, its key is held: retries are
//     rejected.
//   - A rollback removes the claim of a request that was never forwarded; see rollback.go.
//   - A part is a piece of a large or streamed response, stored as a separate entry; see
//     recording.go.
//   - A follower is a retry that receives a stream while it is being recorded; see follow.go.
//   - A hop is a request that follows a recorded 307 or 308 redirect. Its ancestors are the
//     redirects that led to it; see redirect.go.
//
// The package does not depend on net/http or on a particular database, and emits no logs or
// metrics.
package dedup

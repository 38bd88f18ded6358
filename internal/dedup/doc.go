// Package dedup ensures that an operation is executed at most once. A [Ledger] tracks the lifecycle
// of each idempotency key in a [driver.Store]: it claims keys, records and replays responses, lets
// duplicate requests wait, and enforces key quotas. Package policy defines which requests are the
// same operation.
//
// The package does not depend on net/http or on a particular database, and emits no logs or
// metrics.
package dedup

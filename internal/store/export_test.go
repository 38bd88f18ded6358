package store

import "idemproxy/internal/store/driver"

// Unwrap returns the underlying store of a store returned by Open.
func Unwrap(s driver.Store) driver.Store { return s.(encoded).Store }

package store

import "idemproxy/internal/store/driver"

// Unwrap removes the compression and encryption layer from a store returned by Open.
func Unwrap(s driver.Store) driver.Store { return s.(*encoded).Store }

package store

import "idemproxy/internal/store/driver"

// Below returns the store below the one that Open returned.
func Below(s driver.Store) driver.Store { return s.(encoded).Store }

package dedup

import "idemproxy/internal/store/driver"

// A KeyState is the state of a key as shown to operators.
type KeyState string

// Possible states of a key.
const (
	KeyFree       KeyState = "free"
	KeyInProgress KeyState = "in_progress"
	// the outcome was marked as unknown, or the claim's lease has expired
	KeyUnknown   KeyState = "unknown"
	KeyCompleted KeyState = "completed"
	// KeyUnreadable is the state of a record that cannot be decoded, for example because its
	// encryption key is missing or a newer version wrote it.
	KeyUnreadable KeyState = "unreadable"
)

// KeyStates returns the states that can be used to filter a list of keys.
func KeyStates() []KeyState {
	return []KeyState{KeyInProgress, KeyUnknown, KeyCompleted, KeyUnreadable}
}

// KeyStateOf returns the KeyState that corresponds to a store state.
func KeyStateOf(s driver.State) KeyState {
	return [...]KeyState{
		driver.Free: KeyFree, driver.Claimed: KeyInProgress, driver.Unknown: KeyUnknown, driver.Recorded: KeyCompleted,
	}[s]
}

package store

// Durability describes how well the store keeps its keys, as far as the configuration shows.
func (c Config) Durability() (summary string, risks []string) {
	if c.Type == "memory" {
		return "for one instance", []string{"forgets every key in a restart"}
	}
	return "if it keeps what it has acknowledged", nil
}

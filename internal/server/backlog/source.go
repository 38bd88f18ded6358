package backlog

import "hash/maphash"

// A Source describes a request in the ways by which a service may single it out. A client can forge
// most of the fields, so they only ever narrow a limit down to fewer requests.
type Source struct {
	Tenant, Client uint64 // digests of the identity that the route has established
	Authorization  string
	Peer           string // the address of the connection, without its port
	ForwardedFor   string
	LastHop        string // the end of ForwardedFor, which a gateway has added
	Host           string
	Route, Path    string
}

// traits holds a digest of each field of a Source, so that no credential outlives its request.
type traits [9]uint64

func (s *Source) traits(seed maphash.Seed) traits {
	t := traits{s.Tenant, s.Client}
	for i, text := range [...]string{s.Authorization, s.Peer, s.ForwardedFor, s.LastHop, s.Host, s.Route, s.Path} {
		t[2+i] = maphash.String(seed, text)
	}
	return t
}

// A Scope is the set of requests that have everything that some failed requests have in common.
type Scope struct {
	seed   maphash.Seed
	first  traits
	varies [len(traits{})]bool
}

// NewScope returns the Scope of a single request.
func NewScope(first Source) *Scope {
	seed := maphash.MakeSeed()
	return &Scope{seed: seed, first: first.traits(seed)}
}

// Has reports whether source is in the scope.
func (s *Scope) Has(source Source) bool {
	for i, trait := range source.traits(s.seed) {
		if !s.varies[i] && trait != s.first[i] {
			return false
		}
	}
	return true
}

// Add widens the scope so that it has source.
func (s *Scope) Add(source Source) {
	for i, trait := range source.traits(s.seed) {
		s.varies[i] = s.varies[i] || trait != s.first[i]
	}
}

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

// A scope is the set of requests that have everything that all rejected requests have in common.
type scope struct {
	first  traits
	varies [len(traits{})]bool
}

func (s *scope) has(t traits) bool {
	for i := range t {
		if !s.varies[i] && t[i] != s.first[i] {
			return false
		}
	}
	return true
}

func (s *scope) add(t traits) {
	for i := range t {
		s.varies[i] = s.varies[i] || t[i] != s.first[i]
	}
}

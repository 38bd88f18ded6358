package redisstore

import "context"

// QueryDirectly sends INFO to the server at address, as the store does to check a replica.
func (s *Store) QueryDirectly(ctx context.Context, address string) error {
	_, err := s.replicaDialer.queryInfo(ctx, address)
	return err
}

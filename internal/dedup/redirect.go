package dedup

import (
	"context"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/encoding/protowire"

	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/dedup/rejection"
	"idemproxy/internal/store/driver"
)

// A client follows a 307 or 308 by repeating its request, including the key, at a new target (RFC
// 9110, section 15.4.8). The upstream may have acted before it redirected, so the redirect is
// recorded like any other response, and the follow-up request (a hop) gets a separate entry. The
// entries form a chain: the root is stored under the key's ID, and each hop under hopID(root,
// target).
//
// A hop is reachable only through its ancestors, so they must outlive it. If they expired first, a
// client that had cached a 308 would find the key free and execute the hop again as a new root.

const (
	// maxHops is the maximum number of redirects that one operation may follow.
	maxHops = 5
	// chainMargin is how long a hop can run before the TTL of its ancestors must be extended again.
	// A running hop extends the TTL every chainMargin/2.
	chainMargin = time.Hour
)

var errChainChanged = errors.New("an earlier redirect in the chain expired or was removed")

// A redirectLink connects a recorded redirect to the next hop.
type redirectLink struct {
	from driver.ID // hopID of the redirected request's target
	// hopID of the target in the Location header; empty if that target is already in the chain
	to driver.ID
}

// PreservesRequest reports whether status is a redirect that clients follow with
// the same method and body.
func PreservesRequest(status int) bool { return status == 307 || status == 308 }

// SameTarget reports whether two request targets (path and query) differ at most
// in percent-encoding.
func SameTarget(a, b string) bool { return normalizeTarget(a) == normalizeTarget(b) }

// normalizeTarget removes the differences that clients introduce when they re-encode the URL in a
// Location header.
func normalizeTarget(target string) string {
	path, query, _ := strings.Cut(target, "?")
	var normalized strings.Builder
	for segment := range strings.SplitSeq(path, "/") {
		if decoded, err := url.PathUnescape(segment); err == nil {
			segment = url.PathEscape(decoded)
		}
		normalized.WriteString("/" + segment)
	}
	if decoded, err := url.QueryUnescape(query); err == nil {
		query = decoded
	}
	return normalized.String()[1:] + "?" + query // no slash precedes the first segment
}

func hopID(root driver.ID, target string) driver.ID {
	b := protowire.AppendString(protowire.AppendString(nil, "idemproxy hop 1"), string(root))
	sum := sha256.Sum256(protowire.AppendString(b, normalizeTarget(target)))
	return driver.ID(base64.RawURLEncoding.EncodeToString(sum[:]))
}

// SetRedirect marks the response as a 307 or 308 redirect to target, a path and query. It must be
// called before Complete.
func (c *Claim) SetRedirect(target string) {
	root := rootOf(c.op).ID
	c.redirect = redirectLink{from: hopID(root, c.op.Target)}
	to := hopID(root, target)
	// The first request may be redirected to a different encoding of the same target, such as from
	// /%7Euser to /~user. Such a redirect does not count as a loop.
	respelled := !c.op.IsHop() && target != c.op.Target
	toSelf := to == c.redirect.from && !respelled
	toAncestor := slices.ContainsFunc(c.op.Ancestors, func(e driver.Entry) bool { return e.ID == to })
	if !toSelf && !toAncestor {
		c.redirect.to = to
	}
}

// nextHop returns the ID of the hop that follows e, or "" if e is not a recorded
// redirect.
func nextHop(root driver.ID, e driver.Entry) driver.ID {
	r, err := DecodeRecord(e.Data)
	if err != nil || !PreservesRequest(r.Status) {
		return ""
	}
	if r.redirect.from != "" || len(r.Header["Location"]) == 0 {
		return r.redirect.to
	}
	// Redirects recorded by an operator have no redirectLink, so use the Location header.
	// A relative path cannot be resolved, because the original target is unknown.
	location, err := url.Parse(r.Header["Location"][0])
	if err != nil || !strings.HasPrefix(location.Path, "/") {
		return ""
	}
	return hopID(root, location.RequestURI())
}

// IsRedirect reports whether e is a recorded redirect that may lead to another hop.
func IsRedirect(e driver.Entry) bool { return nextHop(e.ID, e) != "" }

// ReadChain returns the redirect chain that starts at the given entry: the entry itself, followed
// by all existing hops. It accesses the store only if the entry is a recorded redirect.
func ReadChain(ctx context.Context, store driver.Store, first driver.Entry) ([]driver.Entry, error) {
	chain := []driver.Entry{first}
	for len(chain) <= maxHops {
		id := nextHop(first.ID, chain[len(chain)-1])
		if id == "" {
			break
		}
		hop, err := store.Get(ctx, id)
		if err != nil {
			return nil, fmt.Errorf("follow redirect: %w", err)
		}
		if hop.State == driver.Free {
			break
		}
		hop.ID = id
		chain = append(chain, hop)
	}
	return chain, nil
}

// LastHop returns the entry that holds the current state of the operation with the given ID. This
// is the last entry of its redirect chain or, if there was no redirect, the entry stored under id.
func LastHop(ctx context.Context, store driver.Store, id driver.ID) (driver.Entry, error) {
	first, err := store.Get(ctx, id)
	if err != nil {
		return driver.Entry{}, err
	}
	first.ID = id
	chain, err := ReadChain(ctx, store, first)
	if err != nil {
		return driver.Entry{}, err
	}
	return chain[len(chain)-1], nil
}

// decideInChain is like decideExisting, for an operation whose key holds a recorded redirect. The
// request is either a retry of the original request, a retry of a hop, or the start of a new hop.
func (l *Ledger) decideInChain(
	ctx context.Context, rule *policy.Rule, op *policy.Operation, root driver.Entry, record *Record,
) (_ Decision, claimable *policy.Operation) {
	root.ID = op.ID
	id := hopID(root.ID, op.Target)
	if record.isOriginalRequest(id, op) {
		return l.replayRedirect(ctx, op, root, record), nil
	}

	chain, err := ReadChain(ctx, l.store, root)
	if err != nil {
		return StoreFailure(driver.Exists(err)), nil
	}
	if i := slices.IndexFunc(chain, func(e driver.Entry) bool { return e.ID == id }); i >= 0 {
		return l.decideExisting(ctx, rule, hop(*op, id, chain[:i]), chain[i])
	}

	last := chain[len(chain)-1]
	switch {
	case nextHop(root.ID, last) != id:
		return l.decideOffChain(ctx, rule, op, chain, record), nil
	case len(chain) > maxHops:
		return Decision{Rejection: rejection.New(rejection.KeyReuse, "Requests with this idempotency key have reached the limit of %d redirects. The request was not forwarded.", maxHops)}, nil
	}

	parent, err := DecodeRecord(last.Data)
	if err != nil {
		return StoreFailure(err), nil
	}
	// A new hop may have another Sender, because the redirect can change the host or set a cookie.
	bothHaveScope := parent.ReplayScope != policy.ReplayScope{} && op.ReplayScope != policy.ReplayScope{}
	if bothHaveScope && parent.ReplayScope != op.ReplayScope {
		if rej := l.requireChallenge(ctx, root, parent, otherCredentials); rej != nil {
			return Decision{Rejection: rej}, nil
		}
	}
	return Decision{Free: true}, hop(*op, id, chain)
}

// decideOffChain decides a request whose target no recorded redirect leads to. record is that of
// the chain's root.
//
// A client can receive a redirect before it is recorded. If the last hop has no recorded response
// yet, op may turn out to be the next hop, so it must not get key_reuse.
func (l *Ledger) decideOffChain(
	ctx context.Context, rule *policy.Rule, op *policy.Operation, chain []driver.Entry, record *Record,
) Decision {
	root, last := chain[0], chain[len(chain)-1]
	next := nextHop(root.ID, last)
	switch state := l.stateOf(last); {
	case record.Matches(op.Fingerprint), state == driver.Recorded && (next == "" || len(chain) > maxHops):
		return l.replayRedirect(ctx, op, root, record)
	case state == driver.Recorded:
		return l.confirmEnd(ctx, next, l.replay(op, root, record))
	case state == driver.Claimed:
		return InProgress(last.Lease)
	default:
		return Decision{Rejection: rejectUnknown(rule, *op, last)}
	}
}

// confirmEnd returns the rejection d if the chain's next hop has not begun, and in_progress if it
// has. The earlier read is not enough, because during a failover, it may have come from the former
// master.
func (l *Ledger) confirmEnd(ctx context.Context, next driver.ID, d Decision) Decision {
	// Only a write finds out that the master has been replaced. This one releases a claim that
	// doesn't exist.
	claim := driver.Version{Token: driver.NewToken(), State: driver.Claimed}
	if _, _, err := l.store.Swap(ctx, next, claim, driver.Entry{}); err != nil {
		return StoreFailure(driver.Exists(err))
	}
	switch found, err := l.store.Get(ctx, next); {
	case err != nil:
		return StoreFailure(driver.Exists(err))
	case found.State != driver.Free:
		return InProgress(0)
	}
	return d
}

// isOriginalRequest reports whether op, whose target has the given hopID, is a retry of the request
// that received the redirect r.
func (r *Record) isOriginalRequest(id driver.ID, op *policy.Operation) bool {
	// The target alone cannot distinguish the original request from the first hop if the record has
	// no link or if the redirect leads to the same target. In that case, compare fingerprints.
	toSelf := r.redirect == redirectLink{from: id, to: id}
	if r.redirect.from == "" || toSelf {
		return r.Matches(op.Fingerprint)
	}
	return r.redirect.from == id
}

// hop returns a copy of op that is positioned in a redirect chain, with the given ID and ancestors.
func hop(op policy.Operation, id driver.ID, ancestors []driver.Entry) *policy.Operation {
	op.ID = id
	op.Ancestors = slices.Clone(ancestors)
	for i, e := range ancestors {
		if r, err := DecodeRecord(e.Data); err == nil && r.ttl > 0 {
			e.TTL = r.ttl // the entry's TTL may have been extended for a hop
		}
		op.RedirectTTL = max(op.RedirectTTL, e.TTL)
		op.Ancestors[i].Data = nil
	}
	return &op
}

// rootOf returns a copy of op that is positioned at the start of its redirect chain and has the
// key's ID.
func rootOf(op policy.Operation) policy.Operation {
	if op.IsHop() {
		op.ID = op.Ancestors[0].ID
		op.Ancestors = nil
	}
	return op
}

// ancestorTTL returns the TTL that a hop's ancestors need in order to outlive the hop. In the worst
// case, the hop's lease expires, its key is held for UnknownTTL, and an operator records a
// response at the last moment.
func (c *Claim) ancestorTTL() time.Duration {
	return chainMargin + c.rule.Lease + c.op.UnknownTTL + c.op.UndeliveredTTL
}

// extendAncestors raises the TTL of a hop's ancestors to ancestorTTL, unless this
// claim has done so recently.
func (c *Claim) extendAncestors(ctx context.Context) error {
	if !c.op.IsHop() || time.Since(c.extended) < chainMargin/2 {
		return nil
	}
	err := c.forceExtendAncestors(ctx)
	if err == nil {
		c.extended = time.Now()
	}
	return err
}

func (c *Claim) forceExtendAncestors(ctx context.Context) error {
	// extend the root last so that it expires last
	for _, e := range slices.Backward(c.op.Ancestors) {
		extended := withTTL(max(e.TTL, c.ancestorTTL()), driver.Success)
		_, swapped, err := c.ledger.store.Swap(ctx, e.ID, e.Version(), extended)
		if err != nil {
			return fmt.Errorf("extend redirect chain: %w", err)
		}
		if !swapped {
			return errChainChanged
		}
	}
	return nil
}

// shortenAncestors lowers the TTL of a completed hop's ancestors. extendAncestors had added
// UnknownTTL in case the hop's outcome became unknown, and that time is no longer needed. Store
// errors are ignored, because an ancestor that lives too long does no harm.
//
// Do not call shortenAncestors after a release: a retry may already have claimed the hop and
// extended the ancestors again.
func (c *Claim) shortenAncestors(ctx context.Context) {
	if !c.op.IsHop() || c.op.UnknownTTL == c.op.UndeliveredTTL || c.Lost() {
		return
	}
	ttl := chainMargin + c.rule.Lease + c.op.UndeliveredTTL + max(c.op.UndeliveredTTL, c.op.RedirectTTL)
	for _, e := range slices.Backward(c.op.Ancestors) {
		if _, _, err := c.ledger.store.Swap(ctx, e.ID, e.Version(), withTTL(ttl, driver.Success)); err != nil {
			return
		}
	}
}

// challengeID returns the ID of a challenge: a marker entry which records that the upstream
// rejected the credentials in scope on a hop of root's chain. See Claim.ReleaseUnauthenticated.
func challengeID(root driver.Entry, scope policy.ReplayScope) driver.ID {
	sum := sha256.Sum256(append([]byte(root.Token), scope[:]...))
	return driver.ID(".challenge." + base64.RawURLEncoding.EncodeToString(sum[:]))
}

// ReleaseUnauthenticated is like Release, for a request whose credentials the upstream rejected.
// Frameworks often redirect before they authenticate, so earlier redirects may have been recorded
// with the rejected credentials. ReleaseUnauthenticated allows those redirects to be replayed to
// requests with other credentials, so that the client can retry with a refreshed token.
func (c *Claim) ReleaseUnauthenticated(ctx context.Context) error {
	if c.op.IsHop() {
		root := c.op.Ancestors[0]
		challenge := driver.Entry{State: driver.Recorded, Token: root.Token, TTL: c.ancestorTTL(), Data: []byte("401")}
		if _, _, err := c.ledger.store.Swap(ctx, challengeID(root, c.op.ReplayScope),
			driver.Version{}, challenge); err != nil && !errors.Is(err, driver.ErrFull) {
			return fmt.Errorf("record authentication challenge: %w", err)
		}
	}
	return c.Release(ctx)
}

// requireChallenge checks whether a request may follow a redirect that was recorded for other
// credentials. It returns a rejection unless the upstream has since rejected those credentials.
func (l *Ledger) requireChallenge(
	ctx context.Context, root driver.Entry, redirect *Record, difference mismatch,
) *rejection.Rejection {
	challenge, err := l.store.Get(ctx, challengeID(root, redirect.ReplayScope))
	switch {
	case err != nil:
		return StoreFailure(driver.Exists(err)).Rejection
	case challenge.State == driver.Free:
		return difference.rejection()
	}
	return nil
}

// replayRedirect is like Ledger.replay, but for a recorded redirect. If the upstream has rejected
// the original credentials, the redirect is also replayed to requests with different credentials,
// with its cookies and body removed.
func (l *Ledger) replayRedirect(
	ctx context.Context, op *policy.Operation, found driver.Entry, record *Record,
) Decision {
	d := l.replay(op, found, record)
	difference := record.compareSender(op)
	if !d.Rejects(rejection.ReplayScope) || difference == otherHost || record.NotStored {
		return d
	}

	root := found
	if op.IsHop() {
		root = op.Ancestors[0]
	}
	if rej := l.requireChallenge(ctx, root, record, difference); rej != nil {
		return Decision{Rejection: rej}
	}

	bare := &Record{Time: record.Time, Status: record.Status, Header: Fields{}}
	for name, values := range record.Header {
		if name == "Location" || strings.HasPrefix(name, "Access-Control-") {
			bare.Header[name] = values
		}
	}
	return Decision{Replay: &Replay{Record: bare, TTL: found.TTL}}
}

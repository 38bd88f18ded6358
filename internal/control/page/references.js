// Finding the references that several keys share, across the listings of unfinished keys and of
// recorded errors.

const listings = new Map(); // name → {previous, current}, each a map from a reference to its first key
const shared = new Set(); // a reference stays here while any listed key has it

const allOwners = () => [...listings.values()].flatMap(({ previous, current }) => [previous, current]);

// trackReferences begins a scan of the named listing. The caller passes each key to see, and calls
// finish if the scan completes.
export function trackReferences(name) {
  const listing = { previous: listings.get(name)?.previous ?? new Map(), current: new Map() };
  listings.set(name, listing);

  return {
    see({ reference, key_hash: hash }) {
      if (!reference) return;
      if (!listing.current.has(reference)) listing.current.set(reference, hash);
      const hasTwin = (owners) => owners !== listing.previous && (owners.get(reference) ?? hash) !== hash;
      if (allOwners().some(hasTwin)) shared.add(reference);
    },
    finish() {
      listing.previous = listing.current;
      for (const reference of shared) {
        if (!allOwners().some((owners) => owners.has(reference))) shared.delete(reference);
      }
    },
  };
}

// sharedNote returns a warning if another key was seen with k's reference, or else "".
export const sharedNote = (k) => (shared.has(k.reference) ? "Another key has this reference" : "");

package sim

// LongClaims is the element of Options.Often in which cursors have leaves, and half of the claims last for 12 hours. A message that a
// release or an ack fails to make claimable then stays hidden until the drain, instead of returning when its claim expires.
const LongClaims = "long-claims"

// drawLongClaimsProfile gives every run leaves, and half of them chains.
func (w *world) drawLongClaimsProfile(s *profile) {
	s.keyed, s.cursorBytes = w.opts.Seed%2 == 0, 40
	if s.keyed {
		s.cursorBytes = 10
	}
}

// writesLeafIndex reports whether a request is a separate write of an index entry, by an op that settles messages.
func (w *world) writesLeafIndex(r *request) bool {
	kind := w.opKinds[r.label]
	return r.leafDue && (kind == "ack" || kind == "release" || kind == "extend")
}

package sim

import "slices"

// style is what kind of run it is: which faults and ops, and how often, drawn from the seed, so that
// runs differ more than their steps do.
type style struct {
	// faults are the weights of the faults of a request.
	faults [faultKinds]int
	// maxOps is how many ops are under way at most.
	maxOps int
	// serveChance is how often, in percent, a request is dealt with rather than time let pass.
	serveChance int
	// processFaults is how often, in 10,000, something happens to a process.
	processFaults int
	// longPauses is how often, in 1,000, time makes a long leap.
	longPauses int
	// lateRequests is how often, in 100, a stray request arrives.
	lateRequests int
	skew         bool
	// veryLongPauses: some leaps of time are as long as what the compactor waits for.
	veryLongPauses bool
	// oneSegment: all producers write to one segment, most ops are theirs, and many requests come late.
	oneSegment bool
	// producers is how many a roll leaves in a head; 0 is the default, more than there are. If it is set, all of them write to
	// one segment, with sequences, and rolls are frequent.
	producers int
	// cursorBytes is the size from which cursors are split; 0 is the default, more than they get.
	cursorBytes int
	// keyed: the subscriptions keep the order of keys.
	keyed bool
	// retention: topics have one, and the store removes records the moment that they expire.
	retention bool
}

// styles is after how many seeds those parts of a style repeat that are not drawn.
const styles = 16

func (w *world) off(name string) bool { return slices.Contains(w.opts.Without, name) }

func (w *world) often(name string) bool { return slices.Contains(w.opts.Often, name) && !w.off(name) }

func (w *world) drawStyle() {
	s := style{maxOps: 2 + w.rng.IntN(10), serveChance: 60 + w.rng.IntN(38), processFaults: w.rng.IntN(60), longPauses: w.rng.IntN(8), lateRequests: 1 + w.rng.IntN(10), skew: w.rng.IntN(3) > 0}
	level := []int{0, 1, 3, 10}[w.rng.IntN(4)]
	for k := range s.faults {
		// Each kind is absent from half of the runs.
		if n := w.rng.IntN(2 * (level + 1)); k != int(none) && n <= level && !w.off(faultNames[k]) {
			s.faults[k] = n
		}
	}
	s.faults[none] = 100
	if w.off("process") {
		s.processFaults = 0
	}
	s.skew = s.skew && !w.off("skew")
	s.veryLongPauses = w.rng.IntN(2) == 0 && !w.off("compact")
	if w.opts.Seed%8 == 0 { // not drawn, so that other runs stay as they were
		s.producers = 1
	}
	if w.opts.Seed%4 == 1 {
		s.cursorBytes = 40
		if s.keyed = w.opts.Seed%8 == 5; s.keyed {
			s.cursorBytes = 10 // a fourth of what it is in force
		}
	}
	if s.retention = w.opts.Seed%styles == 11; s.retention {
		s.veryLongPauses = !w.off("compact")
	}
	if s.oneSegment = w.rng.IntN(5) == 0 || s.producers > 0; s.oneSegment {
		for _, k := range []faultKind{late, echoed} {
			if !w.off(faultNames[k]) {
				s.faults[k] = 4 + w.rng.IntN(8)
			}
		}
	}
	for k, name := range faultNames {
		if w.often(name) {
			s.faults[k] = 15
		}
	}
	if w.often("process") {
		s.processFaults = 400
	}
	w.style = s
}

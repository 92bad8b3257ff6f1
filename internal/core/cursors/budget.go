package cursors

// Budget is the remaining capacity of a response. MessagesLeft and BytesLeft count down as messages are selected.
type Budget struct {
	MessagesLeft int
	// BytesLeft applies only if LimitsBytes is set and the response is NonEmpty: the first message is taken whatever
	// its size.
	BytesLeft   int64
	LimitsBytes bool
	NonEmpty    bool
	// IsolationState applies to the segment that the request is currently claiming from.
	IsolationState
	// Skipped is the cost of the messages that the filter has skipped, in the units of maxSkipped.
	Skipped int
}

// Satisfied reports whether the response can take no more.
func (b *Budget) Satisfied() bool {
	return b.MessagesLeft <= 0 || b.SkipLimitReached() || b.LimitsBytes && b.NonEmpty && b.BytesLeft <= 0
}

// SkipLimitReached reports whether the filter has skipped as many messages as one pass may.
func (b *Budget) SkipLimitReached() bool { return b.Skipped >= maxSkipped }

// IsolationState records which kinds of redelivery a response has from one segment, so that possible poison messages
// go to separate responses. The cursor does not record which run a piece came from, and extended messages of a first
// delivery may belong to a run that has been split since. A response therefore has at most one piece of a split run per
// segment, and never both kinds.
type IsolationState struct {
	// hasIsolated is set once the response has a piece of a run that was split after a failure, and hasExpiredFirst
	// once it has messages whose first delivery expired.
	hasIsolated, hasExpiredFirst bool
}

// Charge returns how much bodies with the given total size count towards the byte budget. The size is that of one
// message if perMessage is set, and otherwise that of count messages.
func (sc *Scanner) Charge(size int64, count int, perMessage bool) int64 {
	switch {
	case sc.MaxCharge == 0:
		return size
	case perMessage:
		return min(size, sc.MaxCharge)
	}
	return min(size, sc.MaxCharge*int64(count))
}

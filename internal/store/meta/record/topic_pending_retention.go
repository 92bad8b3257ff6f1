package record

import "encoding/json"

// PendingRetention returns the lower limits that a declaration asks for, and that the topic has not taken because they would have
// dropped unfinished messages. The other limits are 0. Only diagnosis acts on it.
func (t *Topic) PendingRetention() (r Retention) {
	stored := t.Advisory.Get(pendingRetentionTag)
	if stored == "" || json.Unmarshal([]byte(stored), &r) != nil {
		return Retention{}
	}
	return r.LowerThan(t.Config.Retention) // an older program may have applied them
}

// SetPendingRetention sets PendingRetention.
func (t *Topic) SetPendingRetention(r Retention) {
	var encoded []byte
	if r != (Retention{}) {
		encoded, _ = json.Marshal(r) // numbers always encode
	}
	t.Advisory, _ = t.Advisory.With(pendingRetentionTag, string(encoded)) // a full section must not fail a start
}

// LowerThan returns the limits of r that are lower than those of other. The rest are 0.
func (r Retention) LowerThan(other Retention) Retention {
	return Retention{Age: ifLower(r.Age, other.Age), Bytes: ifLower(r.Bytes, other.Bytes), Consumed: ifLower(r.Consumed, other.Consumed)}
}

func ifLower[T ~int64](limit, other T) T {
	if other != 0 && limit >= other {
		return 0
	}
	return limit
}

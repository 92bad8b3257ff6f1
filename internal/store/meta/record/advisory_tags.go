package record

// AdvisoryTag identifies an entry of the advisory section within one kind of record. Tags are stored: declare each one in
// this file, describe its value in docs/internals/formats.md, and never reuse it.
type AdvisoryTag uint16

// The entries of a Topic. Tags 3 and 4 are of type Monitored.
const (
	SubscriptionUsageTag AdvisoryTag = 1
	resumedTag           AdvisoryTag = 2
	MonitoredGroups      Monitored   = 3
	MonitoredSchedules   Monitored   = 4
	expiredDelayedTag    AdvisoryTag = 5
	pendingRetentionTag  AdvisoryTag = 6
	queueWideDedupTag    AdvisoryTag = 7
	settingHistoryTag    AdvisoryTag = 8
)

// The entries of a Subscription.
const (
	SubscriptionHistoryTag AdvisoryTag = 1
	CursorRepairTag        AdvisoryTag = 2
	maxLatencyTag          AdvisoryTag = 3
	skippedExpiryTag       AdvisoryTag = 4
	backoffJitterTag       AdvisoryTag = 5
	startedTag             AdvisoryTag = 6
	// HasOverdueTag is set once the subscription has had an overdue handler. Only then is its list of those read.
	HasOverdueTag    AdvisoryTag = 7
	outcomesSinceTag AdvisoryTag = 8
)

// timeMarksTag is the only entry of a Segment.
const timeMarksTag AdvisoryTag = 1

// The entries of a ReaderGroup. A ReaderMember has only passedExpiryTag.
const (
	GroupHistoryTag    AdvisoryTag = 1
	groupGapPassedTag  AdvisoryTag = 2
	groupMaxLatencyTag AdvisoryTag = 3
	groupTruncatedTag  AdvisoryTag = 4
	passedExpiryTag    AdvisoryTag = 5
)

// The entries of a TriggerState.
const (
	duplicatesTag  AdvisoryTag = 1
	ReplayPointTag AdvisoryTag = 2
	settleNoteTag  AdvisoryTag = 3
	startsTag      AdvisoryTag = 4
	startLimitTag  AdvisoryTag = 5
)

// TagDedupHash is the only entry of a Delayed: the Dedup.Hash of an uploaded body. A batch contains the dedup IDs of its
// messages, but such a body does not.
const TagDedupHash AdvisoryTag = 1

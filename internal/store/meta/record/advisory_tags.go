package record

// AdvisoryTag identifies an entry of the advisory section within one kind of record. Tags are stored: declare each one in
// this file, describe its value here, and never reuse it. Numbers are in decimal and times in Unix milliseconds, unless a
// comment says otherwise. Tag 65,535 is reserved for tests.
type AdvisoryTag uint16

// The entries of a Topic. Tags 3 and 4 are of type Monitored.
const (
	// SubscriptionUsageTag has a version token, and upper bounds of the subscriptions and of the bytes of their SNS filter
	// policies, separated by spaces. It is ignored unless the record has that version.
	SubscriptionUsageTag AdvisoryTag = 1
	// resumedTag is when the topic was last resumed.
	resumedTag AdvisoryTag = 2
	// MonitoredGroups and MonitoredSchedules are "1" once the topic has had a reader group, or has rejected an occurrence.
	MonitoredGroups    Monitored = 3
	MonitoredSchedules Monitored = 4
	// expiredDelayedTag is an ExpiredDelayed as JSON.
	expiredDelayedTag AdvisoryTag = 5
	// pendingRetentionTag is the result of Topic.PendingRetention as JSON.
	pendingRetentionTag AdvisoryTag = 6
	// queueWideDedupTag is when a job queue's dedup IDs from before format 12 end, or 1 if it has never had any.
	queueWideDedupTag AdvisoryTag = 7
	// settingHistoryTag has a job queue's past settings. Each is four varints: the CRC-32 of the setting's name, that of its
	// value as the API's JSON, the burst of a rate limit or 0, and when the value was replaced.
	settingHistoryTag AdvisoryTag = 8
	// truncationsTag is like movesTag, for the purges and truncations of a job queue's topic.
	truncationsTag AdvisoryTag = 9
)

// The entries of a Subscription.
const (
	// SubscriptionHistoryTag is the history of package diagnose, as JSON.
	SubscriptionHistoryTag AdvisoryTag = 1
	// CursorRepairTag is the report of the last cursor repair, as JSON.
	CursorRepairTag AdvisoryTag = 2
	// maxLatencyTag is max_latency in milliseconds. Without a positive number, the default applies.
	maxLatencyTag AdvisoryTag = 3
	// skippedExpiryTag is a SkippedExpiry as JSON.
	skippedExpiryTag AdvisoryTag = 4
	// backoffJitterTag is backoff_jitter as a decimal fraction. Anything but a number from 0 to 1 means no jitter.
	backoffJitterTag AdvisoryTag = 5
	// startedTag is the time of the creation or the last seek. The first other change writes it.
	startedTag AdvisoryTag = 6
	// HasOverdueTag is set once the subscription has had an overdue handler. Only then is its list of those read.
	HasOverdueTag AdvisoryTag = 7
	// outcomesSinceTag is the time from which on the outcomes of jobs are kept for the whole lookup time.
	outcomesSinceTag AdvisoryTag = 8
	// lastSeekTag is the time of a job queue's last seek.
	lastSeekTag AdvisoryTag = 9
	// movesTag has the times of a job queue's last two seeks or purges, in order and separated by a space. The first may be 0, or too late.
	movesTag AdvisoryTag = 10
)

// timeMarksTag is the only entry of a Segment. It lists pairs of an offset and a time, before which no message from that offset
// on was appended.
const timeMarksTag AdvisoryTag = 1

// The entries of a ReaderGroup. A ReaderMember has only passedExpiryTag.
const (
	// GroupHistoryTag is the history of package diagnose, as JSON.
	GroupHistoryTag AdvisoryTag = 1
	// groupGapPassedTag is when a checkpoint last passed messages that retention had dropped.
	groupGapPassedTag AdvisoryTag = 2
	// groupMaxLatencyTag is like maxLatencyTag.
	groupMaxLatencyTag AdvisoryTag = 3
	// groupTruncatedTag counts the truncated or purged messages that checkpoints have passed.
	groupTruncatedTag AdvisoryTag = 4
	// passedExpiryTag is a PassedExpiry as JSON.
	passedExpiryTag AdvisoryTag = 5
)

// The entries of a TriggerState.
const (
	// duplicatesTag counts the suppressed duplicates.
	duplicatesTag AdvisoryTag = 1
	// ReplayPointTag says where a seek recovers the recent drops: the subscription's ID, a space and a time.
	ReplayPointTag AdvisoryTag = 2
	// settleNoteTag is a SettleNote.
	settleNoteTag AdvisoryTag = 3
	// startsTag is a TriggerStarts as JSON.
	startsTag AdvisoryTag = 4
	// startLimitTag is a StartLimit as JSON.
	startLimitTag AdvisoryTag = 5
)

// TagDedupHash is the only entry of a Delayed: the Dedup.Hash of an uploaded body. A batch contains the dedup IDs of its
// messages, but such a body does not.
const TagDedupHash AdvisoryTag = 1

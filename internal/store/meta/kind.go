package meta

import (
	"fmt"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// Record is a pointer to one of the types of package record.
type Record interface {
	Key() Key
	Kind() Kind
}

// Expiring is a record that the store may remove by itself at any time after ExpiresAt, but not before. DynamoDB uses
// its TTL, and the other drivers sweep. Until the record is removed, reads and ops still find it. An ExpiresAt of 0
// means never. Only DynamoDB removes payload records and their releases (see record.PayloadExpiry).
type Expiring interface {
	Record
	ExpiresAt() queue.Millis
}

// Kind is the type of a stored record. The numbers are stored: never reuse one.
type Kind uint8

// The kinds of records.
const (
	// KindUnknown is never stored. It is the kind of a Damaged record.
	KindUnknown Kind = 0

	KindName             Kind = 1
	KindTopic            Kind = 2
	KindSegment          Kind = 3
	KindHead             Kind = 4
	KindPage             Kind = 5
	KindPayload          Kind = 6
	KindSubscription     Kind = 7
	KindCursor           Kind = 8
	KindDelayed          Kind = 9
	KindRedirect         Kind = 10
	KindAttempt          Kind = 11
	KindLease            Kind = 12
	KindWork             Kind = 13
	KindGarbage          Kind = 14
	KindObjectReference  Kind = 15
	KindObjectRelease    Kind = 16
	KindTombstone        Kind = 17
	KindProgress         Kind = 18
	KindRemoval          Kind = 19
	KindRebalanceRequest Kind = 24
	KindLoadSample       Kind = 25
	KindEvent            Kind = 26
	KindLeafDue          Kind = 28
	KindChainMark        Kind = 29
	KindProducer         Kind = 30
	KindRetentionWork    Kind = 31
	KindRetained         Kind = 32
	KindFiles            Kind = 33
	KindCleaner          Kind = 34
	KindArchivedSegment  Kind = 40
	KindArchive          Kind = 41
	KindFork             Kind = 42
	KindReaderGroup      Kind = 45
	KindReaderMember     Kind = 46
	KindTriggerState     Kind = 47
	KindRedrive          Kind = 52
	KindRedriveRequest   Kind = 53
	KindDedup            Kind = 54
	KindDedupOutcome     Kind = 60
	KindJobIndex         Kind = 80
	KindSchedule         Kind = 50
	KindOccurrence       Kind = 51
	KindFormat           Kind = 61
	KindServer           Kind = 62
	KindAssignments      Kind = 63
	KindPeerSecret       Kind = 64
	KindConsumers        Kind = 67
	KindSigningKey       Kind = 68
	KindOutboxCheckpoint Kind = 69
	KindRateBuckets      Kind = 70
	KindLossReport       Kind = 71
	KindRoster           Kind = 72
	KindRosterTimes      Kind = 73
	KindGroupPosition    Kind = 74
	KindGroupMembers     Kind = 75
	KindActivity         Kind = 76
	KindJobCounter       Kind = 77
	KindCancelMarks      Kind = 81
	KindJobProgress      Kind = 82
	KindUnlocatedJobs    Kind = 83
	KindKeyList          Kind = 84
)

// kindNames appear in errors and metric labels, so they must not change.
var kindNames = [...]string{
	KindName:             "name",
	KindTopic:            "topic",
	KindSegment:          "segment",
	KindHead:             "head",
	KindPage:             "page",
	KindPayload:          "payload",
	KindSubscription:     "subscription",
	KindCursor:           "cursor",
	KindDelayed:          "delayed",
	KindRedirect:         "forward",
	KindAttempt:          "attempt",
	KindLease:            "lease",
	KindWork:             "work",
	KindGarbage:          "drop",
	KindObjectReference:  "hold",
	KindObjectRelease:    "freed",
	KindTombstone:        "condemned",
	KindProgress:         "progress",
	KindRemoval:          "removal",
	KindRebalanceRequest: "watch",
	KindLoadSample:       "gauge",
	KindEvent:            "event",
	KindLeafDue:          "due",
	KindChainMark:        "chain",
	KindProducer:         "producer",
	KindRetentionWork:    "retention work",
	KindRetained:         "retained",
	KindFiles:            "files",
	KindCleaner:          "cleaner",
	KindArchivedSegment:  "archived segment",
	KindArchive:          "archive",
	KindFork:             "fork",
	KindReaderGroup:      "reader group",
	KindReaderMember:     "reader member",
	KindTriggerState:     "trigger state",
	KindDedup:            "dedup",
	KindDedupOutcome:     "dedup outcome",
	KindJobIndex:         "job index",
	KindSchedule:         "schedule",
	KindOccurrence:       "occurrence",
	KindRedrive:          "redrive",
	KindRedriveRequest:   "redrive request",
	KindFormat:           "format",
	KindServer:           "server",
	KindAssignments:      "assignments",
	KindPeerSecret:       "peer secret",
	KindConsumers:        "consumers",
	KindRoster:           "roster",
	KindRosterTimes:      "roster times",
	KindRateBuckets:      "rate_buckets",
	KindSigningKey:       "signing key",
	KindLossReport:       "loss report",
	KindOutboxCheckpoint: "outbox checkpoint",
	KindGroupPosition:    "group position",
	KindGroupMembers:     "group members",
	KindActivity:         "activity",
	KindJobCounter:       "job counter",
	KindCancelMarks:      "cancel marks",
	KindJobProgress:      "job progress",
	KindUnlocatedJobs:    "unlocated jobs",
	KindKeyList:          "key list",
}

// String returns the name of the kind.
func (k Kind) String() string {
	if int(k) < len(kindNames) && kindNames[k] != "" {
		return kindNames[k]
	}
	return fmt.Sprintf("kind %d", uint8(k))
}

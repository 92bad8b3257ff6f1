package record

import "github.com/spillway-mq/spillway/internal/store/meta"

// constructors has, for each kind, a function that returns an empty record to decode into.
var constructors = [...]func() meta.Record{
	meta.KindName:             newRecord[Name],
	meta.KindTopic:            newRecord[Topic],
	meta.KindSegment:          newRecord[Segment],
	meta.KindHead:             newRecord[Head],
	meta.KindPage:             newRecord[RefPage],
	meta.KindPayload:          newRecord[Payload],
	meta.KindSubscription:     newRecord[Subscription],
	meta.KindCursor:           newRecord[Cursor],
	meta.KindDelayed:          newRecord[Delayed],
	meta.KindForward:          newRecord[Forward],
	meta.KindAttempt:          newRecord[Attempt],
	meta.KindLease:            newRecord[Lease],
	meta.KindWork:             newRecord[Work],
	meta.KindGarbage:          newRecord[Garbage],
	meta.KindObjectReference:  newRecord[ObjectReference],
	meta.KindObjectRelease:    newRecord[ObjectRelease],
	meta.KindTombstone:        newRecord[Tombstone],
	meta.KindProgress:         newRecord[Progress],
	meta.KindRemoval:          newRecord[Removal],
	meta.KindRebalanceRequest: newRecord[RebalanceRequest],
	meta.KindLoadSample:       newRecord[LoadSample],
	meta.KindEvent:            newRecord[Event],
	meta.KindLeafDue:          newRecord[LeafDue],
	meta.KindChainMark:        newRecord[ChainMark],
	meta.KindProducer:         newRecord[ProducerRecord],
	meta.KindRetentionWork:    newRecord[RetentionWork],
	meta.KindRetained:         newRecord[Retained],
	meta.KindFiles:            newRecord[FilesCheckpoint],
	meta.KindCleaner:          newRecord[CleanerCheckpoint],
	meta.KindArchivedSegment:  newRecord[ArchivedSegment],
	meta.KindArchive:          newRecord[Archive],
	meta.KindFork:             newRecord[Fork],
	meta.KindReaderGroup:      newRecord[ReaderGroup],
	meta.KindReaderMember:     newRecord[ReaderMember],
	meta.KindTriggerState:     newRecord[TriggerState],
	meta.KindDedup:            newRecord[Dedup],
	meta.KindDedupOutcome:     newRecord[DedupOutcome],
	meta.KindSchedule:         newRecord[Schedule],
	meta.KindOccurrence:       newRecord[Occurrence],
	meta.KindRedrive:          newRecord[Redrive],
	meta.KindRedriveRequest:   newRecord[RedriveRequest],
}

func newRecord[T any, P interface {
	*T
	meta.Record
}]() meta.Record {
	return P(new(T))
}

// constructorOf returns nil for an unknown kind.
func constructorOf(k meta.Kind) func() meta.Record {
	if int(k) < len(constructors) {
		return constructors[k]
	}
	return nil
}

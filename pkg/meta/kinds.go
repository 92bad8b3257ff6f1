package meta

// constructors has, for each kind, a function that returns an empty record to decode into.
var constructors = [...]func() Record{
	KindName:             newRecord[Name],
	KindTopic:            newRecord[Topic],
	KindSegment:          newRecord[Segment],
	KindHead:             newRecord[Head],
	KindPage:             newRecord[RefPage],
	KindPayload:          newRecord[Payload],
	KindSubscription:     newRecord[Subscription],
	KindCursor:           newRecord[Cursor],
	KindDelayed:          newRecord[Delayed],
	KindForward:          newRecord[Forward],
	KindAttempt:          newRecord[Attempt],
	KindLease:            newRecord[Lease],
	KindWork:             newRecord[Work],
	KindGarbage:          newRecord[Garbage],
	KindObjectReference:  newRecord[ObjectReference],
	KindObjectRelease:    newRecord[ObjectRelease],
	KindTombstone:        newRecord[Tombstone],
	KindProgress:         newRecord[Progress],
	KindRemoval:          newRecord[Removal],
	KindRebalanceRequest: newRecord[RebalanceRequest],
	KindLoadSample:       newRecord[LoadSample],
	KindEvent:            newRecord[Event],
	KindLeafDue:          newRecord[LeafDue],
	KindChainMark:        newRecord[ChainMark],
	KindProducer:         newRecord[ProducerRecord],
	KindRetentionWork:    newRecord[RetentionWork],
	KindRetained:         newRecord[Retained],
	KindFiles:            newRecord[FilesCheckpoint],
	KindCleaner:          newRecord[CleanerCheckpoint],
	KindArchivedSegment:  newRecord[ArchivedSegment],
	KindArchive:          newRecord[Archive],
	KindFork:             newRecord[Fork],
	KindReaderGroup:      newRecord[ReaderGroup],
	KindReaderMember:     newRecord[ReaderMember],
	KindTriggerState:     newRecord[TriggerState],
	KindDedup:            newRecord[Dedup],
	KindDedupOutcome:     newRecord[DedupOutcome],
	KindSchedule:         newRecord[Schedule],
	KindOccurrence:       newRecord[Occurrence],
	KindRedrive:          newRecord[Redrive],
	KindRedriveRequest:   newRecord[RedriveRequest],
}

func newRecord[T any, P interface {
	*T
	Record
}]() Record {
	return P(new(T))
}

// constructorOf returns nil for an unknown kind.
func constructorOf(k Kind) func() Record {
	if int(k) < len(constructors) {
		return constructors[k]
	}
	return nil
}

package record

import (
	"strconv"
	"strings"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// keyPattern matches the keys of one kind of record. pk is the partition key up to its first slash, and sk is a prefix
// of the sort key.
type keyPattern struct {
	pk, sk string
	kind   meta.Kind
}

// keyPatterns is searched in order. The work index is not listed, because its sort keys start with a time.
var keyPatterns = [...]keyPattern{
	{NamespacePK, "", meta.KindName},
	{"t", topicSK, meta.KindTopic},
	{"t", SegmentPrefix, meta.KindSegment},
	{"t", SubscriptionPrefix, meta.KindSubscription},
	{"t", ForkPrefix, meta.KindFork},
	{"s", "head", meta.KindHead},
	{"s", pagePrefix, meta.KindPage},
	{"p", "", meta.KindPayload},
	{"c", "cursor", meta.KindCursor},
	{"c", leafPrefix, meta.KindCursor},
	{"c", duePrefix, meta.KindLeafDue},
	{"c", chainPrefix, meta.KindChainMark},
	{"c", keyListPrefix, meta.KindKeyList},
	{"c", groupPositionSK, meta.KindGroupPosition},
	{"c", groupMembersSK, meta.KindGroupMembers},
	{"d", "", meta.KindDelayed},
	{"f", "archive", meta.KindArchive},
	{"f", "cleaner", meta.KindCleaner},
	{"f", "files", meta.KindFiles},
	{"f", "", meta.KindRedirect},
	{"a", "", meta.KindArchivedSegment},
	{"r", "", meta.KindRetained},
	{"i", "", meta.KindAttempt},
	{"dd", "id", meta.KindDedup},
	{"dd", "outcome", meta.KindDedupOutcome},
	{unlocatedPK, "", meta.KindUnlocatedJobs},
	{cancelMarksPK, "", meta.KindCancelMarks},
	{jobIndexPK, jobProgressPrefix, meta.KindJobProgress},
	{jobIndexPK, "", meta.KindJobIndex},
	{"q", "", meta.KindProducer},
	{"round", jobCounterSK, meta.KindJobCounter},
	{"l", "", meta.KindLease},
	{"o", referencePrefix, meta.KindObjectReference},
	{"o", releasePrefix, meta.KindObjectRelease},
	{"o", tombstoneSK, meta.KindTombstone},
	{"rg", groupPrefix, meta.KindReaderGroup},
	{"rg", memberPrefix, meta.KindReaderMember},
	{"rg", "schedule/", meta.KindSchedule},
	{OccurrencesPK, "", meta.KindOccurrence},
	{RebalancePK, "schedules", meta.KindOccurrence},
	{RebalancePK, "redrive/", meta.KindRedriveRequest},
	{RebalancePK, "", meta.KindRebalanceRequest},
	{"g", "", meta.KindLoadSample},
	{EventPK, "", meta.KindEvent},
	{"redrive", "", meta.KindRedrive},
	{"trigger", "", meta.KindTriggerState},
	{"consumers", "", meta.KindConsumers},
	{RostersPK, "", meta.KindRoster},
	{"rate", "", meta.KindRateBuckets},
	{formatPK, "", meta.KindFormat},
	{ClusterPK, serverPrefix, meta.KindServer},
	{ClusterPK, assignmentsSK, meta.KindAssignments},
	{ClusterPK, peerSecretSK, meta.KindPeerSecret},
	{signingKeyPK, "", meta.KindSigningKey},
	{LossReportPK, "", meta.KindLossReport},
	{ActivityPK, "", meta.KindActivity},
	{outboxPK, "", meta.KindOutboxCheckpoint},
}

// KindAt returns the kind of record that belongs under a key, for a record that cannot be decoded. It returns
// meta.KindUnknown for a key of no known form, and meta.KindWork for both Work and Garbage, whose keys look alike.
func KindAt(key meta.Key) meta.Kind {
	pk, _, _ := strings.Cut(key.PK, "/")
	switch _, id, _ := strings.Cut(key.SK, "/"); {
	case key.PK == ProgressPK:
		return meta.KindProgress
	case key.PK == RostersPK && strings.HasSuffix(key.SK, rosterTimesSuffix):
		return meta.KindRosterTimes
	case pk == "w" && strings.HasPrefix(id, "retain/"):
		return meta.KindRetentionWork
	case pk == "w" && strings.HasPrefix(id, "remove/"):
		return meta.KindRemoval
	case pk == "w":
		return meta.KindWork
	}
	for _, p := range keyPatterns {
		if p.pk == pk && strings.HasPrefix(key.SK, p.sk) {
			return p.kind
		}
	}
	return meta.KindUnknown
}

// SplitTimedSK splits the sort key of a delayed entry, an occurrence or a record of the work index into its time and
// the rest.
func SplitTimedSK(sk string) (at queue.Millis, rest string, ok bool) {
	digits, rest, ok := strings.Cut(sk, "/")
	n, err := strconv.ParseInt(digits, 10, 64)
	return queue.Millis(n), rest, ok && err == nil
}

package record

import (
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Progress is the position of a sweep that takes several runs.
//
// Four unrelated singleton records are stored in the same form, under reserved names: the rename marker, the creation
// marker, the bucket ownership and the deletion gate. So are DanglingLinks, FormerTopics, the CloudFormation provider's records, and a server's records of its configuration file.
// Use their accessors below instead of the fields. The name "appended" must not be reused,
// because earlier versions store a marker under it.
type Progress struct {
	Name string `json:"name"`
	// After is where the sweep continues, and Again is when it starts over.
	After string       `json:"after,omitempty"`
	Again queue.Millis `json:"again,omitempty"`
}

// ProgressPK is the partition of all Progress records.
const ProgressPK = "w/progress"

// The reserved names of Progress records.
const (
	renameMarkerName    = "renames"
	creationMarkerName  = "topic-created"
	bucketOwnershipName = "bucket"
	deletionGateName    = "bucket-gate"
)

// ProgressKey returns the key of a sweep's progress.
func ProgressKey(name string) meta.Key { return meta.Key{PK: ProgressPK, SK: name} }

// Key implements meta.Record.
func (p *Progress) Key() meta.Key { return ProgressKey(p.Name) }

// Kind implements meta.Record.
func (p *Progress) Kind() meta.Kind { return meta.KindProgress }

// RenameMarker returns the record that every rename puts with a new version. A listing of all names can miss a topic
// that is renamed meanwhile, so it is complete only if the marker's version has not changed.
func RenameMarker() *Progress { return &Progress{Name: renameMarkerName} }

// RenameMarkerKey returns the key of the rename marker.
func RenameMarkerKey() meta.Key { return ProgressKey(renameMarkerName) }

// CreationMarker returns the record that a token with a limited number of topics replaces when it creates one. The token's
// count of its topics is valid while the marker's version has not changed.
func CreationMarker() *Progress { return &Progress{Name: creationMarkerName} }

// BucketOwnership identifies the bucket that belongs to the table.
type BucketOwnership struct {
	// ID is also stored in a marker object in the bucket.
	ID string
	// ClaimStarted is when the table began to claim the bucket, or 0 once the claim is complete.
	ClaimStarted queue.Millis
}

// BucketOwnershipKey returns the key of the bucket ownership record.
func BucketOwnershipKey() meta.Key { return ProgressKey(bucketOwnershipName) }

// Record returns the stored form of the ownership.
func (o BucketOwnership) Record() *Progress {
	return &Progress{Name: bucketOwnershipName, After: o.ID, Again: o.ClaimStarted}
}

// BucketOwnership interprets the record under BucketOwnershipKey.
func (p *Progress) BucketOwnership() BucketOwnership {
	return BucketOwnership{ID: p.After, ClaimStarted: p.Again}
}

// DeletionGateKey returns the key of the deletion gate's record.
func DeletionGateKey() meta.Key { return ProgressKey(deletionGateName) }

// DeletionGateRecord returns the stored form of the gate's state, which package bucketowner encodes.
func DeletionGateRecord(state string) *Progress {
	return &Progress{Name: deletionGateName, After: state}
}

// DeletionGate returns the state in the record under DeletionGateKey.
func (p *Progress) DeletionGate() string { return p.After }

// TopicRestoreKey returns the key of the checkpoint with which package topicrestore restores a topic from one copy.
func TopicRestoreKey(source string) meta.Key { return ProgressKey("copied-topic/" + source) }

// declarationPrefix begins the names of the records in which the CloudFormation provider notes who declares what.
const declarationPrefix = "declared/"

// DeclarationKey returns the key of the provider's record for one item, such as the trigger of a subscription.
func DeclarationKey(kind, name, part string) meta.Key {
	return ProgressKey(declarationPrefix + kind + "/" + name + "/" + part)
}

// DeclarationsRange selects all records of the provider.
func DeclarationsRange() meta.Range {
	return meta.Range{PK: ProgressPK, From: declarationPrefix, To: declarationPrefix + "~"}
}

// DeletionEntryKey returns the key of the record that says which instance of an item a declaration may delete.
func DeletionEntryKey(kind, name, part string) meta.Key {
	return ProgressKey("deleted/" + kind + "/" + name + "/" + part)
}

// SettingsPrefix begins the names of the records in which servers note the settings of their configuration file.
type SettingsPrefix string

const (
	// ConfiguredSettings are those that the file declared when it was last applied.
	ConfiguredSettings SettingsPrefix = "configured/"
	// LeftoverSettings are those that it no longer declares. Only earlier programs wrote them, which did not reset such settings.
	LeftoverSettings SettingsPrefix = "leftover/"
)

// Key returns the key of the record for one item, such as a subscription.
func (p SettingsPrefix) Key(kind, name, part string) meta.Key {
	return ProgressKey(string(p) + kind + "/" + name + "/" + part)
}

// Range selects the records of all items.
func (p SettingsPrefix) Range() meta.Range {
	return meta.Range{PK: ProgressPK, From: string(p), To: string(p) + "~"}
}

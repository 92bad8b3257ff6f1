package restore

import (
	"cmp"
	"context"
	"fmt"

	"github.com/spillway-mq/spillway/internal/aws/cloud"
	"github.com/spillway-mq/spillway/internal/server/topicrestore"
	"github.com/spillway-mq/spillway/internal/store/blob/s3blob"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// TopicResult describes the restore of one topic.
type TopicResult struct {
	// Report is nil until the topic has been restored, or a dry run has found it in an existing copy.
	Report *topicrestore.Report `json:"topic,omitempty"`
	Copy   TableCopy            `json:"copy"`
	// Command repeats or continues this restore, with an absolute time.
	Command string `json:"command"`
}

// TableCopy is the table from which a topic is restored. It expires no record, and can serve further topics.
type TableCopy struct {
	Table string `json:"table"`
	// Exists is false only after a dry run.
	Exists bool `json:"exists"`
	// Cost is in US dollars a month.
	Cost float64 `json:"monthly_usd"`
	// Restore is the command that restores a topic from it, without --topic. Delete is the command that deletes it.
	Restore string `json:"restore_command"`
	Delete  string `json:"delete_command"`
}

// RestoreTopic copies one topic as of o.Time into the stack's table, and changes neither the stack nor its deletion gate. It first
// restores a copy of the table, unless an earlier call has. Of o, it uses Stack, Time and Confirm.
//
// It returns a result together with an error if the copy may exist.
func (r *Restorer) RestoreTopic(ctx context.Context, o Options, req topicrestore.Request) (*TopicResult, error) {
	s, err := r.readStack(ctx, o.Stack)
	if err != nil {
		return nil, err
	}
	latest, err := r.readJournal(ctx, s.bucket)
	if err != nil {
		return nil, err
	}
	if latest.isPending(s) { // its switch would lose the topic again
		return nil, r.otherRestoreError(s, latest)
	}
	live, err := r.openReadable(ctx, s.table, s)
	if err != nil {
		return nil, err
	}
	result := &TopicResult{}
	if result.Copy, err = r.describeCopy(ctx, s, o, req.AllowMissing); err != nil {
		return nil, err
	}
	result.Command = result.Copy.Restore + " --topic " + req.Topic + flagIf(req.As != "", "--as "+req.As)
	if !result.Copy.Exists {
		if err := r.checkTopicRestore(ctx, s, live, o, req); err != nil {
			return nil, err
		}
		if req.DryRun {
			return result, nil
		}
		effect := fmt.Sprintf("restore table %s as of %s into table %s, which costs about $%.2f a month until you delete it, and copy topic %s from there",
			s.table, FormatTime(o.Time), result.Copy.Table, result.Copy.Cost, req.Topic)
		if err := o.Confirm(ctx, effect); err != nil {
			return nil, err
		}
		result.Copy.Exists = true
	}
	if !req.DryRun {
		r.Progress("if this is interrupted, continue it with: " + result.Command)
	}
	if err := r.restoreTable(ctx, s.table, result.Copy.Table, o.Time); err != nil {
		return result, err
	}
	result.Report, err = r.copyTopic(ctx, s, live, result.Copy.Table, o, req)
	return result, err
}

// describeCopy describes the copy of a stack's table as of o.Time, which need not exist.
func (r *Restorer) describeCopy(ctx context.Context, s *stack, o Options, allowMissing bool) (TableCopy, error) {
	name := tableName(s.name, "copy", o.Time)
	c := TableCopy{
		Table: name, Restore: r.command(s.name, "--time "+FormatTime(o.Time)+flagIf(allowMissing, "--allow-missing")),
		Delete: "aws dynamodb delete-table --region " + r.AWS.Region + " --table-name " + name,
	}
	if name == s.table {
		return c, conflict(s.name, "it uses table %s, which therefore no longer holds the state of that time; choose another second", name)
	}
	existing, err := r.describeTable(ctx, name)
	if err != nil {
		return c, err
	}
	c.Exists = existing != nil
	// DynamoDB takes hours to report the size of a new table.
	original, err := r.describeTable(ctx, s.table)
	if err != nil || original == nil {
		return c, cmp.Or(err, tableNotFound(s.table))
	}
	c.Cost = unusedTableCost(original, false)
	return c, nil
}

// checkTopicRestore checks what it can before the table is restored, which takes long and costs money.
func (r *Restorer) checkTopicRestore(ctx context.Context, s *stack, live *cloud.Stores, o Options, req topicrestore.Request) error {
	if err := req.Check(ctx, live.Meta); err != nil {
		return err
	}
	return r.checkWindows(ctx, s, o.Time, req.AllowMissing)
}

func (r *Restorer) copyTopic(
	ctx context.Context, s *stack, live *cloud.Stores, table string, o Options, req topicrestore.Request,
) (*topicrestore.Report, error) {
	copied, err := r.openReadable(ctx, table, s)
	if err != nil {
		return nil, err
	}
	if err := copied.BucketOwner().Check(ctx); err != nil { // an earlier stack of the same name may have left the table
		return nil, err
	}
	req.At = queue.MillisOf(o.Time)
	versions := s3blob.NewVersions(copied.Blob)
	from := topicrestore.Source{Records: copied.Meta, Objects: versions, ExplainMissing: versions.ExplainMissing}
	sys := system.New(system.Deps{Meta: live.Meta, Blob: live.Blob, Clock: r.Clock, Profile: system.AWSProcess()})
	return topicrestore.Restore(ctx, from, topicrestore.Target{System: sys, Blob: live.Blob}, req)
}

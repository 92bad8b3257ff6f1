package restore

import (
	"context"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb/types"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/aws/cost"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// tableName names a table that holds the state of a stack at a time, so that a second run finds the table of the first.
// purpose is a word such as "restored".
func tableName(stack, purpose string, at time.Time) string {
	const maxLength = 255
	end := "-" + purpose + "-" + at.UTC().Format("20060102T150405Z")
	return strings.ReplaceAll(stack[:min(len(stack), maxLength-len(end))], "/", "-") + end
}

// restoreTable restores source as of at into the table target, unless that exists, and waits until it is active. The new table
// has the capacity and the encryption of source, and none of its other settings. In particular, it expires no record.
func (r *Restorer) restoreTable(ctx context.Context, source, target string, at time.Time) error {
	existing, err := r.describeTable(ctx, target)
	if err == nil && existing == nil {
		err = r.startRestore(ctx, source, target, at)
	}
	if err != nil {
		return err
	}
	return r.waitActive(ctx, target, "DynamoDB to restore table "+target+", which takes minutes to hours")
}

func (r *Restorer) startRestore(ctx context.Context, source, target string, at time.Time) error {
	err := r.poll(ctx, "the backup of table "+source+", which is about five minutes behind, to reach "+FormatTime(at), func() (bool, error) {
		recovery, err := r.readRecovery(ctx, source)
		// If recovery was turned off in the meantime, DynamoDB's error says so.
		return recovery == nil || !aws.ToTime(recovery.LatestRestorableDateTime).Before(at), err
	})
	if err != nil {
		return err
	}
	r.Progress("restoring table " + source + " as of " + FormatTime(at) + " into table " + target)
	_, err = r.dynamodb.RestoreTableToPointInTime(ctx, &dynamodb.RestoreTableToPointInTimeInput{
		SourceTableName: &source, TargetTableName: &target, RestoreDateTime: &at,
	})
	if hasCode(err, "TableAlreadyExistsException") || hasCode(err, "TableInUseException") {
		// An earlier attempt may have lost its response.
		if existing, describeErr := r.describeTable(ctx, target); existing != nil || describeErr != nil {
			return describeErr
		}
	}
	return awsError("restore table", source, err)
}

// maxAbsentPolls is how often a table may be missing before it counts as deleted. DescribeTable is eventually consistent.
const maxAbsentPolls = 10

// waitActive waits without a time limit until a table can be used and updated.
func (r *Restorer) waitActive(ctx context.Context, name, what string) error {
	absent := 0
	return r.poll(ctx, what, func() (bool, error) {
		table, err := r.describeTable(ctx, name)
		if err != nil {
			return false, err
		}
		if table == nil {
			absent++
			if absent < maxAbsentPolls {
				return false, nil
			}
			return false, tableNotFound(name)
		}
		switch table.TableStatus {
		case types.TableStatusActive:
			return table.RestoreSummary == nil || !aws.ToBool(table.RestoreSummary.RestoreInProgress), nil
		case types.TableStatusCreating, types.TableStatusUpdating:
			return false, nil
		default:
			return false, &queue.Error{Op: "use table", Subject: name, Kind: queue.KindConflict, Message: "its status is " + string(table.TableStatus)}
		}
	})
}

// describeTable returns nil if the table does not exist.
func (r *Restorer) describeTable(ctx context.Context, name string) (*types.TableDescription, error) {
	out, err := r.dynamodb.DescribeTable(ctx, &dynamodb.DescribeTableInput{TableName: &name})
	if hasCode(err, "ResourceNotFoundException") {
		return nil, nil
	}
	if err != nil {
		return nil, awsError("describe table", name, err)
	}
	return out.Table, nil
}

// unusedTableCost returns the monthly cost, in US dollars, of keeping a table that serves no requests.
func unusedTableCost(table *types.TableDescription, hasRecovery bool) float64 {
	unused := cost.UnusedTable{Bytes: aws.ToInt64(table.TableSizeBytes), Recovery: hasRecovery}
	if capacity := table.ProvisionedThroughput; capacity != nil && !isOnDemand(table) {
		unused.ReadUnits, unused.WriteUnits = aws.ToInt64(capacity.ReadCapacityUnits), aws.ToInt64(capacity.WriteCapacityUnits)
	}
	return unused.Monthly()
}

func tableNotFound(name string) error {
	return &queue.Error{Op: "table", Subject: name, Kind: queue.KindNotFound, Message: "does not exist"}
}

package dynamometa

import (
	"context"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb/types"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

var _ meta.Scanner = (*Store)(nil)

// scanAPI is what *dynamodb.Client has beside the API that serves calls.
type scanAPI interface {
	Scan(ctx context.Context, in *dynamodb.ScanInput, opts ...func(*dynamodb.Options)) (*dynamodb.ScanOutput, error)
}

// Scan implements meta.Scanner: one strongly consistent Scan, a unit for each 4 KB of all items together. DynamoDB ends a page
// at 1 MB. It needs a right of its own, dynamodb:Scan.
func (s *Store) Scan(ctx context.Context, after meta.Key, limit int) (found []meta.Scanned, more bool, err error) {
	const op = "scan records"
	ctx, end := queue.StoreOperation(ctx, 0)
	defer end(&err)
	if err := meta.Canceled(ctx, op); err != nil {
		return nil, false, err
	}
	api, ok := s.api.(scanAPI)
	if !ok {
		return nil, false, &queue.Error{Op: op, Kind: queue.KindInternal, Message: "the client has no Scan"}
	}
	in := &dynamodb.ScanInput{
		TableName: &s.table, ConsistentRead: aws.Bool(true), Limit: aws.Int32(int32(limit)),
		ReturnConsumedCapacity: types.ReturnConsumedCapacityTotal,
	}
	if after != (meta.Key{}) {
		in.ExclusiveStartKey = keyAttrs(after)
	}
	for {
		c := &call{op: op, subject: s.table}
		s.stats.requests.Add(1)
		out, err := api.Scan(ctx, in, c.watch)
		if err != nil {
			return nil, false, c.fail(ctx, err)
		}
		s.read(out.ConsumedCapacity)
		for _, raw := range out.Items {
			r := meta.Scanned{Key: keyOf(raw)}
			cur, err := decodeItem(r.Key, raw)
			if r.Err = err; err == nil {
				r.Item = *cur.item
			}
			found = append(found, r)
		}
		if len(out.LastEvaluatedKey) == 0 || len(found) > 0 {
			return found, len(out.LastEvaluatedKey) > 0, nil
		}
		in.ExclusiveStartKey = out.LastEvaluatedKey
	}
}

// describeAPI is what *dynamodb.Client has, too.
type describeAPI interface {
	DescribeTable(ctx context.Context, in *dynamodb.DescribeTableInput, opts ...func(*dynamodb.Options)) (*dynamodb.DescribeTableOutput, error)
}

// Size is the table's size in bytes as DynamoDB last counted it, which it does every six hours. It needs a right of its own,
// dynamodb:DescribeTable.
func (s *Store) Size(ctx context.Context) (bytes int64, err error) {
	api, ok := s.api.(describeAPI)
	if !ok {
		return 0, &queue.Error{Op: "describe table", Kind: queue.KindInternal, Message: "the client has no DescribeTable"}
	}
	c := &call{op: "describe table", subject: s.table}
	out, err := api.DescribeTable(ctx, &dynamodb.DescribeTableInput{TableName: &s.table}, c.watch)
	if err != nil {
		return 0, c.fail(ctx, err)
	}
	return aws.ToInt64(out.Table.TableSizeBytes), nil
}

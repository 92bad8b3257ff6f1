package dynamometa_test

import (
	"context"
	"fmt"
	"testing"

	"github.com/aws/aws-sdk-go-v2/service/dynamodb"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb/types"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/dynamometa"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// partial processes only the first limit keys of a BatchGetItem, finds no items, and leaves the other keys unprocessed.
// DynamoDB does that when it throttles or the response is full.
type partial struct {
	dynamometa.API
	limit     int
	requested []int
}

func (p *partial) BatchGetItem(_ context.Context, in *dynamodb.BatchGetItemInput, _ ...func(*dynamodb.Options)) (*dynamodb.BatchGetItemOutput, error) {
	out := &dynamodb.BatchGetItemOutput{}
	for table, request := range in.RequestItems {
		p.requested = append(p.requested, len(request.Keys))
		if n := min(p.limit, len(request.Keys)); n < len(request.Keys) {
			out.UnprocessedKeys = map[string]types.KeysAndAttributes{table: {Keys: request.Keys[n:]}}
		}
		if request.ConsistentRead == nil || !*request.ConsistentRead {
			return nil, fmt.Errorf("request %d is not consistent", len(p.requested))
		}
	}
	return out, nil
}

// TestUnprocessedKeys checks that unprocessed keys are requested again, and that keys which stay unprocessed are
// reported as throttling, not as missing records.
func TestUnprocessedKeys(t *testing.T) {
	keys := make([]meta.Key, 100)
	for i := range keys {
		keys[i] = record.HeadKey(queue.SegmentID(fmt.Sprintf("s%d", i)))
	}
	faketime.Test(t, func(t *testing.T) {
		api := &partial{limit: 40}
		items, err := dynamometa.New(api, "t", dynamometa.Options{}).GetAll(t.Context(), keys)
		if err != nil || len(items) != len(keys) || fmt.Sprint(api.requested) != "[100 60 20]" {
			t.Errorf("%d items, %v; requested %v, want [100 60 20]", len(items), err, api.requested)
		}
		none := &partial{}
		_, err = dynamometa.New(none, "t", dynamometa.Options{}).GetAll(t.Context(), keys)
		if !queue.Is(err, queue.KindThrottled) || len(none.requested) != 10 {
			t.Errorf("got %v after %d requests, want KindThrottled after 10", err, len(none.requested))
		}
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		if _, err = dynamometa.New(none, "t", dynamometa.Options{}).GetAll(ctx, keys); !queue.Is(err, queue.KindCanceled) {
			t.Errorf("with a canceled context: %v, want KindCanceled", err)
		}
	})
}

// pager returns pages of at most two items, each preceded by an empty page, as DynamoDB may.
type pager struct {
	dynamometa.API
	empty bool
}

func (p *pager) Query(ctx context.Context, in *dynamodb.QueryInput, opts ...func(*dynamodb.Options)) (*dynamodb.QueryOutput, error) {
	start := map[string]types.AttributeValue{"pk": &types.AttributeValueMemberS{Value: "start"}}
	few := *in
	p.empty = !p.empty
	if p.empty {
		if in.ExclusiveStartKey != nil {
			start = in.ExclusiveStartKey
		}
		return &dynamodb.QueryOutput{LastEvaluatedKey: start}, nil
	}
	if len(in.ExclusiveStartKey) == len(start) {
		few.ExclusiveStartKey = nil
	}
	few.Limit = new(int32(2))
	return p.API.Query(ctx, &few, opts...)
}

func TestShortPages(t *testing.T) {
	c := client(endpoint(t), nil)
	s := dynamometa.New(&pager{API: c}, newTable(t, c), dynamometa.Options{})
	for _, name := range []string{"a", "b", "c", "d", "e"} {
		if _, err := s.Apply(t.Context(), meta.Put{Record: &record.Name{Name: name}, Version: 1}); err != nil {
			t.Fatal(err)
		}
	}
	q := meta.Range{PK: record.NamespacePK, Limit: 100}
	var got string
	for {
		page, err := s.Query(t.Context(), q)
		if err != nil || len(page.Items) > 2 || page.More && len(page.Items) == 0 {
			t.Fatalf("unexpected page: %+v, %v", page, err)
		}
		for _, item := range page.Items {
			got += item.Record.Key().SK
		}
		if !page.More {
			break
		}
		q.From = meta.After(page.Items[len(page.Items)-1].Record.Key().SK)
	}
	if got != "abcde" {
		t.Errorf("read %q, want abcde", got)
	}
}

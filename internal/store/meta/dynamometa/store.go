package dynamometa

import (
	"context"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb/types"

	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// API is the part of *dynamodb.Client that the store uses.
type API interface {
	GetItem(ctx context.Context, in *dynamodb.GetItemInput, opts ...func(*dynamodb.Options)) (*dynamodb.GetItemOutput, error)
	BatchGetItem(ctx context.Context, in *dynamodb.BatchGetItemInput, opts ...func(*dynamodb.Options)) (*dynamodb.BatchGetItemOutput, error)
	PutItem(ctx context.Context, in *dynamodb.PutItemInput, opts ...func(*dynamodb.Options)) (*dynamodb.PutItemOutput, error)
	DeleteItem(ctx context.Context, in *dynamodb.DeleteItemInput, opts ...func(*dynamodb.Options)) (*dynamodb.DeleteItemOutput, error)
	UpdateItem(ctx context.Context, in *dynamodb.UpdateItemInput, opts ...func(*dynamodb.Options)) (*dynamodb.UpdateItemOutput, error)
	Query(ctx context.Context, in *dynamodb.QueryInput, opts ...func(*dynamodb.Options)) (*dynamodb.QueryOutput, error)
	TransactWriteItems(ctx context.Context, in *dynamodb.TransactWriteItemsInput, opts ...func(*dynamodb.Options)) (*dynamodb.TransactWriteItemsOutput, error)
}

// Options configures a store. Production uses the zero value.
type Options struct {
	// MaxAttempts limits how often an op is attempted because of concurrent changes; 0 means 10.
	MaxAttempts int
	// CompactEvery is how many stale entries a cursor accumulates before an ack removes them; 0 means 16.
	CompactEvery int
}

// Store implements meta.Store. Its only state is its counters.
type Store struct {
	api   API
	table string
	opts  Options
	stats counters
}

var _ meta.Store = (*Store)(nil)

// New returns a store on a table with the layout of TableInput. It sends no request.
func New(api API, table string, opts Options) *Store {
	if opts.MaxAttempts <= 0 {
		opts.MaxAttempts = 10
	}
	if opts.CompactEvery <= 0 {
		opts.CompactEvery = 16
	}
	return &Store{api: api, table: table, opts: opts}
}

// Stats has the requests and capacity that a store has used since it was created.
type Stats struct {
	// Requests counts the calls of the SDK client, excluding its own retries.
	Requests int64
	// ReadUnits and WriteUnits are the capacity units that the responses reported. A failed condition reports none,
	// although it is charged for.
	ReadUnits, WriteUnits float64
}

// counters backs Stats. It counts half units, because a read can consume as little as that.
type counters struct {
	requests, readHalves, writeHalves atomic.Int64
}

// Stats returns the current counters.
func (s *Store) Stats() Stats {
	return Stats{
		Requests:   s.stats.requests.Load(),
		ReadUnits:  float64(s.stats.readHalves.Load()) / 2,
		WriteUnits: float64(s.stats.writeHalves.Load()) / 2,
	}
}

func (s *Store) countRead(c *types.ConsumedCapacity) {
	if c != nil {
		s.stats.readHalves.Add(int64(2 * aws.ToFloat64(c.CapacityUnits)))
	}
}

func (s *Store) countWrite(c ...types.ConsumedCapacity) {
	for i := range c {
		s.stats.writeHalves.Add(int64(2 * aws.ToFloat64(c[i].CapacityUnits)))
	}
}

// newRetry returns the retry loop of a request. A limit of 0 means none.
func newRetry(limit int) backoff.Retry {
	return backoff.Retry{Limit: limit, Delay: backoff.Contention, Jitter: jitter, WaitAfterLast: true}
}

// throttledDelay returns the backoff for a request that was throttled the given number of times. Each time skips two of the
// short waits.
func throttledDelay(times int) queue.Backoff {
	return queue.Backoff{First: backoff.Contention.First << (2 * times), Last: backoff.Contention.Last}
}

func jitter(d time.Duration) time.Duration {
	return d/2 + rand.N(d/2) // #nosec G404 -- jitter needs no secrecy
}

// contentionError returns the error for an op whose attempts all conflicted with concurrent changes. Nothing was
// changed.
func contentionError(op, subject string, err error) error {
	return &queue.Error{Op: op, Subject: subject, Kind: queue.KindThrottled, Message: "too much contention on the record", Err: err}
}

// Barrier implements meta.Store. DynamoDB shows only writes that a majority of its replicas has.
func (*Store) Barrier() meta.Barrier { return nil }
